//! Reads a live volume from its storage nodes, without its writer and without changing it.
//!
//! Reading order: `cluster` (the requests), `reader` (whom to ask, and what to believe), `tailer` (parts to records).

mod cluster;
mod reader;
mod tailer;

pub use cluster::{Cluster, LiveCluster};
pub use reader::{Pulled, Reader, Survey};
pub use tailer::{HOLD_KEYS, Tailer, weight};
