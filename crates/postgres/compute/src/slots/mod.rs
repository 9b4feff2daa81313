//! Replication slots that survive the loss of their host (rules D60 to D63, D65).
//!
//! Each slot is a log hold (`protocol::holds`) whose state is the slot's file and the snapshot that decoding restarts
//! from. Rewrite mappings are attachments of the held log.
//!
//! Reading order: `stored` (a slot as a hold), `files`, `track` (data directory to volume), `wal` (segments from the
//! held log), `restore` (volume to data directory), `requests`, `backlog` (what a slot has yet to send).

mod backlog;
mod files;
mod requests;
mod restore;
mod stored;
mod track;
mod wal;

pub(crate) use backlog::undelivered;
pub(crate) use requests::Slots;
pub(crate) use restore::{await_loaded, invalidate_overtaken, restore, settings, stage};
pub(crate) use stored::{persistent_files, starting_at};
