//! Reads a live volume from its storage nodes, without its writer and without changing it.
//!
//! Reading order: `cluster` and `prompt` (the requests), `surveys` (how far the groups are), `reader` (in which order to ask, and what is final). The log reader and the
//! choice of complete members are `volume`'s.

mod cluster;
mod prompt;
mod reader;
mod surveys;

pub use cluster::{Cluster, LiveCluster};
pub(crate) use prompt::PromptCluster;
pub use reader::{Pulled, Reader};
pub use surveys::Survey;
#[doc(hidden)]
pub use surveys::Surveys;
pub use volume::read::log::{HOLD_KEYS, Tailer, weight};
