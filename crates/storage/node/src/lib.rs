//! The storage node: protocol, segment store and redo behind sockets.
//!
//! One thread owns the segments and the hot log; a few serve pages; the rest is in the background.
//! Rules N1 and on: `README.md`.
//!
//! Reading order: [`config`], [`node`] (threads), [`start`] (opening the store), [`log`] (the commit
//! path), [`read`] (page reads), [`net`] (connections), [`repair`], [`seed`], [`maintenance`], [`heartbeat`],
//! [`idle_volumes`], [`metadata`].

#[cfg(target_env = "gnu")]
mod allocator;
mod config;
mod engines;
mod heartbeat;
mod idle_volumes;
mod keys;
mod log;
mod maintenance;
mod metadata;
mod metrics;
mod net;
mod node;
mod read;
mod repair;
mod reported;
mod requester;
mod run;
mod seed;
mod shared;
mod start;

pub use config::{NodeConfig, SCRUB_INTERVAL_DEFAULT};
pub use engines::redo;
pub use node::{Node, Stopper};
pub use run::{run, run_with};
pub use segstore::MEMORY_BYTES_MIN;
