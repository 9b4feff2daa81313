//! Storage nodes: whether they are up, waiting until they have caught up, draining them, and checking their disks.

mod catch_up;
mod drain;
mod list;
mod scrub;
mod survey;

use std::time::Duration;

pub use catch_up::until_caught_up;
pub use drain::evacuate;
pub use list::Node;
pub use scrub::{ScrubOptions, Scrubbed, scrub};
pub use survey::{Answers, Survey};
pub(crate) use survey::{ask_at, ask_nodes};

/// Between two polls while waiting for the nodes.
const POLL_EVERY: Duration = Duration::from_millis(200);
/// Between two progress lines.
const REPORT_EVERY: Duration = Duration::from_secs(2);
