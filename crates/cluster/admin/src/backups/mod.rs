//! The state of backups, and restore drills.

mod drill;
mod scratch;
mod status;

pub use drill::{Verified, Verifier, check_programs};
pub use scratch::ScratchOptions;
pub use status::{Drill, Interval, Report, Volume, status};

/// What an operation says while backup is off.
pub const OFF: &str =
    "backup is off, so nothing can be restored; turn it on with `sixfold backup enable LOCATION`";
