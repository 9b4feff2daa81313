//! The three operations of a blue/green deployment (rules O46 to O48). Each is recorded in blue's
//! record. `migrate` does the work in the databases.
//!
//! Reading order: `lookup`, `create` with `green_cluster`, `switch`, `remove` with `dismantle`, `way_back`; `report` is what front ends show.

mod create;
mod dismantle;
mod green_cluster;
mod lookup;
mod remove;
mod report;
mod switch;
mod waits;
mod way_back;

pub use remove::{forget, remove_leftovers};
pub use report::{Report, State};
pub use switch::TIMEOUT_DEFAULT;
