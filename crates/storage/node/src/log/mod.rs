//! The commit path: the one thread that owns the segments and appends to the hot log.
//!
//! Reading order: [`event_loop`], [`dispatch`], [`write_buffer`] (entries not yet durable),
//! [`fairness`] (between volumes), [`pacing`] (slowing bulk writers), [`throttle`] (stopping them),
//! [`seeding`] (requests of clones and restores), [`tombstones`] (dropped segments).

mod dispatch;
pub(crate) mod event_loop;
mod fairness;
mod gossip;
mod held;
mod pacing;
mod seeding;
mod throttle;
mod tombstones;
mod write_buffer;
