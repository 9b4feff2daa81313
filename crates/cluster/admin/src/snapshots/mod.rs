//! Snapshots: named points of a volume's backup. The backup is the only list of them (rule O3).

mod choice;
mod identifiers;
mod list;
mod names;
mod requests;
mod snapshot;
mod usage;

pub use identifiers::resolve_identifier;
pub(crate) use list::find;
pub use list::{Backup, all, list};
pub use names::{API_RECORDS, unique_key};
pub use requests::{create, delete};
pub use snapshot::Snapshot;
pub use usage::{API_OPERATION, is_needed_by};
