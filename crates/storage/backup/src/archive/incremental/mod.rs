//! The archiver of format 2. It is public only for the crate's simulation.
//!
//! A [`Coordinator`] follows the log and makes every decision, but never waits for the bucket. It hands out [`Task`]s,
//! which share nothing with it and may run at once, and takes their results in any order.
//!
//! Reading order: `tuning`, `coordinator` (the log, and what is restorable), `start`, `space` and `hold` (log that
//! waits), `standby`, `schedule` (which task is due, and its result), `task` and `job`; then the tasks `cut` (with `dense`), `compact` and `collect` (with `staged`).

mod collect;
mod compact;
mod coordinator;
mod cut;
pub(super) mod delete;
mod dense;
mod hold;
mod job;
mod schedule;
mod space;
mod staged;
mod standby;
mod start;
mod task;
mod tuning;

pub use coordinator::{Coordinator, Counters};
pub use job::{Job, Receipt};
pub(super) use space::HeldLogLost;
pub use space::Space;
pub use standby::Standby;
pub use start::{Start, check_location};
pub use task::{Done, Lane, Task};
pub use tuning::Tuning;
