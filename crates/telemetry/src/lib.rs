//! Logs, metrics and the HTTP side of every process.
//!
//! Nothing here is on a data path: HTTP runs on a current-thread runtime in a thread of its own.
//!
//! Reading order: [`logging`], [`metrics`], [`http`], [`requests`], [`limits`].

mod http;
mod limits;
mod logging;
mod metrics;
mod requests;

pub use http::{HttpServer, serve_http};
pub use limits::raise_open_files;
pub use logging::{init_logging, stop_on_panic};
pub use metrics::Metrics;
pub use requests::JsonBody;
