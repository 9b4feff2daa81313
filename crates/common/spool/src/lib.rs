//! Writes log lines on a thread of their own, so that a hung disk or a full pipe stops nothing else.
//!
//! Only Sixfold's own crates use this one.

mod queue;

#[doc(hidden)]
pub use queue::Spool;
