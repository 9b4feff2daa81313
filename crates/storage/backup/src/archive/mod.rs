//! Writes backups. Each storage node runs an [`agent`], which runs one archiver for each volume that the control plane
//! assigns to it.
//!
//! Reading order: `tail` (following the log), `coverage` (which moments are complete), `incremental` (the archiver),
//! `turns`, `exchange`, `worker` and `jobs` (its threads, here and on other nodes),
//! `claims` (what a location must hold), `watch` (its hazards), `names`, `retentions`, [`agent`].
//! [`archiver`], `collector` and `lull` write format 1.

pub mod agent;
pub mod archiver;
mod claims;
mod collector;
mod coverage;
mod exchange;
#[doc(hidden)]
pub mod incremental;
mod jobs;
mod lull;
mod names;
mod retentions;
mod tail;
mod turns;
mod watch;
mod worker;

pub use incremental::delete::{Users, break_pins, delete_backup};
