//! One segment, on disk and in memory.
//!
//! Reading order: [`manifest`] (its page files), [`inventory`] (its record in the log), [`changes`], [`handle`].

pub(crate) mod changes;
pub(crate) mod handle;
pub(crate) mod inventory;
pub(crate) mod manifest;

pub(crate) use handle::{NewFiles, Segment};
pub(crate) use manifest::Manifest;
