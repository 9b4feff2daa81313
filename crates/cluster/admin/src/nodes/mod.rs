//! Storage nodes: whether they are up, waiting until they have caught up, draining them, and checking their disks.

mod catch_up;
mod closed;
mod drain;
mod list;
mod scrub;
mod survey;

pub use catch_up::{CatchUp, until_caught_up};
pub use drain::evacuate;
pub use list::Node;
pub use scrub::{ScrubOptions, Scrubbed, scrub};
pub use survey::{Answers, Survey};
pub(crate) use survey::{ask_at, ask_nodes, report_of};
