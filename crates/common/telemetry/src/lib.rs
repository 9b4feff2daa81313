//! Logs, metrics and the HTTP side of every process.
//!
//! Nothing here is on a data path: HTTP runs on a current-thread runtime in a thread of its own.
//!
//! Reading order: [`logging`] and `log_writer`, `jobs` and `panics`, [`metrics`], [`http`] (with `listener` and `access`), [`requests`], `public`,
//! `certificates`, [`limits`].

mod access;
mod certificates;
mod http;
#[doc(hidden)]
pub mod jobs;
mod limits;
mod listener;
mod log_writer;
mod logging;
mod metrics;
mod panics;
mod public;
mod requests;

pub use access::{Caller, Rule, forbidden};
pub use certificates::report_expiry;
pub use http::{HttpServer, serve_http, serve_http_as_job, serve_http_with};
pub use limits::raise_open_files;
#[doc(hidden)]
pub use log_writer::say_last;
pub use logging::init_logging;
pub use metrics::Metrics;
pub use panics::{panic_point, stop_on_panic};
pub use public::{ClientAddress, serve_public};
pub use requests::{JsonBody, read_body, request_body};
