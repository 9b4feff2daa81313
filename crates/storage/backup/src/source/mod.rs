//! Reads a live volume from its storage nodes, without its writer and without changing it.
//!
//! Reading order: `cluster` and `prompt` (the requests), `reader` (in which order to ask, and what is final). The log reader and the
//! choice of complete members are `volume`'s.

mod cluster;
mod prompt;
mod reader;

pub use cluster::{Cluster, LiveCluster};
pub(crate) use prompt::PromptCluster;
pub use reader::{Pulled, Reader, Survey};
pub use volume::read::log::{HOLD_KEYS, Tailer, weight};
