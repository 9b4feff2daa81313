//! The first content of cloned and lazily restored volumes (rules N20 and N21).
//!
//! Reading order: [`state`] (kept by the log loop), [`worker`] (flushing and linking, beside it), [`download`] (pages that
//! are still in an object store).

pub(crate) mod download;
pub(crate) mod state;
pub(crate) mod worker;
