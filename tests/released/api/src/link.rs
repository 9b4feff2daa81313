//! The released public items of `link`.

use link::LinkError::{
    Address as _, Closed as _, Io as _, Refused as _, Stranger as _, TurnedAway as _,
    Unexpected as _, Wire as _,
};
use link::Peer::{Guest as _, Node as _};
use link::Received::{Drained as _, More as _};
use link::Sent::{All as _, Blocked as _, Greeting as _, Held as _};
use link::{
    Client as _, Connection as _, DueTimer as _, Host as _, LinkError as _, Party as _, Peer as _,
    READS_MAX as _, Received as _, Sent as _, configure as _, letter as _, resolve as _,
};

fields!(link::Host: cluster welcome az_latency);
fields!(link::Party: cluster from az az_latency);

members!(link::Client: connect welcome set_timeout call answer_to send receive);
members!(link::Connection: connect accept source peer describe queued_bytes send send_batch
    send_bytes receive flush);
members!(link::DueTimer: new arm);
members!(link::Host: admit delay_to);
members!(link::LinkError: refusal is_timeout);
members!(link::Party: hello delay_to);
