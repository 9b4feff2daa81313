//! The state of backups, their retention and deletion, and restore drills.

mod current;
mod drill;
mod location;
mod restart;
mod retention;
mod status;

pub use current::{extend_to_reported_time, restorable};
pub use drill::{Verified, Verifier, check_programs};
pub use location::{OFF, own_bucket};
#[doc(hidden)]
pub use location::{own_location, wait_for_directory};
pub use restart::restart;
pub(crate) use retention::wait_until_applied;
pub use retention::{Retention, RetentionReport, retention, set_retention};
pub use status::{Drill, Interval, Name, Period, Report, Volume, status};

pub use crate::backup_deletion::{
    ClusterBackup, DeleteOptions, DeletedBackup, Snapshots, delete, free_unused,
};
pub use crate::scratch::ScratchOptions;
