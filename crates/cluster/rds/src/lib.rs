//! A management API that speaks the protocol of Amazon RDS, so that AWS's own clients can manage a Sixfold
//! installation. A server keeps no state: everything is in the control store. `README.md` has the rules.
//!
//! Reading order: [`protocol`] (requests, signatures, XML), [`keys`], `backend` and `standard` (engines and backup),
//! `model` (resources and their records), `server`, `state` (what one request sees), `actions`, `trail` (a request's audit
//! entries), `api` (one request), `http`, `reconcile` (work that outlasts a request).

mod actions;
mod api;
mod backend;
mod errors;
mod front_end;
mod http;
pub mod keys;
mod model;
mod periods;
pub mod protocol;
mod reconcile;
mod server;
mod standard;
mod state;
mod trail;
mod wakeup;

#[doc(hidden)]
pub use actions::inside::instance_report;
pub use api::Caller;
pub use backend::{Backend, Point};
pub use backup::Time;
pub use http::{REQUEST_BYTES_MAX, serve_request};
#[doc(hidden)]
pub use keys::{KeyOverview, access_keys_overview};
pub use protocol::error::{Error, Result};
pub use protocol::params::Params;
pub use server::{Api, Config, REGION_DEFAULT};
pub use standard::StandardBackend;
