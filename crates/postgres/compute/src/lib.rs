//! The daemon beside PostgreSQL: it ships the WAL to a volume, serves page misses and supervises the server.
//! The README has the numbered rules (D1 and on) that comments cite.
//!
//! Reading order, each part using only those before it: [`catalog`], [`ingest`], [`server`], [`cache`],
//! [`daemon`], [`auxiliary`], `functions`, [`bootstrap`], `slots`, [`prewarm`], [`writer`], [`relay`], [`replica`], `forwarding`,
//! [`mod@run`]; and [`mod@verify`]. The storage client is the `volume` crate.

pub mod auxiliary;
pub mod bootstrap;
pub mod cache;
pub mod catalog;
mod compat;
pub mod daemon;
mod forwarding;
mod functions;
pub mod ingest;
pub mod prewarm;
pub mod relay;
pub mod replica;
pub mod run;
pub mod server;
mod slots;
pub mod verify;
pub mod writer;

#[doc(hidden)]
pub use compat::*;
pub use daemon::config::ComputeConfig;
pub use daemon::options::ComputeOptions;
pub use run::{run, run_with};
