//! What the daemon counts: `cache` has the page cache's counters, `exported` what `/metrics` shows.

pub(crate) mod cache;
pub(crate) mod exported;
