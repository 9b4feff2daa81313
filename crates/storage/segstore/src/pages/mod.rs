//! Immutable page files: versions sorted by key, then place.
//!
//! Reading order: [`block`] (entries), [`compress`], [`mod@format`] (blocks as stored), [`writer`],
//! [`mod@file`] (lookups), [`ranges`] (many blocks at once), [`bad`] (what is damaged),
//! [`check`] (scrubbing), [`cursor`] (reading in order), `downgrade` (for older nodes).

pub(crate) mod bad;
pub(crate) mod block;
pub(crate) mod check;
pub(crate) mod compress;
pub(crate) mod cursor;
mod downgrade;
pub(crate) mod file;
pub(crate) mod format;
pub(crate) mod ranges;
pub(crate) mod writer;

pub(crate) use check::FileCheck;
pub(crate) use cursor::Cursor;
pub(crate) use file::{FileMeta, PageFile};
pub(crate) use writer::PageWriter;
