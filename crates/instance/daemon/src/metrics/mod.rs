//! What the daemon counts: `cache` has the page cache's counters, `disk` a full disk, `exported` what `/metrics` shows.

pub(crate) mod cache;
pub(crate) mod disk;
pub(crate) mod exported;
