//! A management API that speaks the protocol of Amazon RDS, so that AWS's own clients can manage a Sixfold
//! installation. A server keeps no state: everything is in the control store. `README.md` has the rules.
//!
//! Reading order: [`protocol`] (requests, signatures, XML), [`keys`], `backend` and `standard` (engines and backup),
//! `model` (resources and their records), `api` (one request), `actions`, `http`, `reconcile` (work that outlasts a request).

mod actions;
mod api;
mod backend;
mod http;
pub mod keys;
mod model;
pub mod protocol;
mod reconcile;
mod standard;
mod time;

pub use api::{Api, Caller, Config, REGION_DEFAULT};
pub use backend::{Backend, Point};
pub use http::{REQUEST_BYTES_MAX, serve_request};
pub use protocol::error::{Error, Result};
pub use protocol::params::Params;
pub use standard::StandardBackend;
pub use time::Time;
