//! Immutable page files: versions sorted by key, then by position in the log.
//!
//! Reading order: [`version`] and [`deletes`] (what a file holds); [`block`], [`compress`], `file_key` and
//! [`mod@format`] (how it is stored); [`meta`], `encryption`; [`bad`] (what is damaged), [`ranges`] (many
//! blocks at once), `indexes`, [`descriptors`], [`remote`], [`medium`], [`mod@file`] (lookups), `stored`;
//! [`original`], [`writer`], [`cursor`] (reading in order), [`check`] (scrubbing),
//! `downgrade` (for older nodes); [`stub`] (lazy restores) and [`layers`] (all files of a segment).

pub(crate) mod bad;
pub(crate) mod block;
pub(crate) mod check;
pub(crate) mod compress;
pub(crate) mod cursor;
pub(crate) mod deletes;
pub(crate) mod descriptors;
mod downgrade;
mod encryption;
pub(crate) mod file;
mod file_key;
pub(crate) mod format;
mod indexes;
pub(crate) mod layers;
pub(crate) mod medium;
pub(crate) mod meta;
pub(crate) mod original;
pub(crate) mod ranges;
pub(crate) mod remote;
mod stored;
pub(crate) mod stub;
pub(crate) mod version;
pub(crate) mod writer;

pub(crate) use check::FileCheck;
pub(crate) use cursor::Cursor;
pub(crate) use file::PageFile;
pub(crate) use layers::Layers;
pub(crate) use meta::FileMeta;
pub(crate) use writer::PageWriter;
