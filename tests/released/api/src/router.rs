//! The released public items of `router`.

use router::Wish::{Named as _, Readers as _, Writer as _};
use router::routes::{Wish as _, choose as _, learn as _};
use router::{Known as _, Router as _, RouterConfig as _, Wish as _, routes as _, run as _};

fields!(router::RouterConfig: control volume http endpoints hold_for hold_max);

members!(router::Known: tell);
members!(router::Router: start addresses known);
