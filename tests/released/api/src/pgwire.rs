//! The released public items of `pgwire`.

use pgwire::messages::First::{Answer as _, Incomplete as _, NotNow as _};
use pgwire::messages::{First as _, Messages as _, fatal as _, first as _};
use pgwire::startup::Malformed::{Layout as _, Length as _, Order as _, Version as _};
use pgwire::startup::Packet::{Cancel as _, Gss as _, Start as _, Tls as _};
use pgwire::startup::{
    Asked as _, CancelKey as _, Malformed as _, PACKET_BYTES_MAX as _, Packet as _, options as _,
    parse as _, start as _,
};
use pgwire::{messages as _, startup as _};

fields!(pgwire::startup::CancelKey: process secret);

members!(pgwire::messages::Messages: follow key may_end_with_error);
members!(pgwire::startup::Malformed: sqlstate);
