//! The records that later versions of PostgreSQL replay differently from 15.
//!
//! Each version's module handles what that version changed, and passes the rest to the version before it.

use pgwal::Version;

use crate::fault::Res;
use crate::page::Page;
use crate::step::Step;

mod v16;
mod v17;
mod v18;

/// Applies the record if its version replays it differently from PostgreSQL 15; otherwise `None`.
#[inline]
pub(super) fn redo(step: &Step<'_>, page: &mut Page<'_>) -> Option<Res<()>> {
    match step.record.version() {
        Version::V15 => None,
        Version::V16 => v16::redo(step, page),
        Version::V17 => v17::redo(step, page),
        _ => v18::redo(step, page),
    }
}
