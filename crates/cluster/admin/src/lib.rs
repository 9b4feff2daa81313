//! Administrative operations, for the command line and the RDS API alike. `README.md` has the rules.
//!
//! Reading order: [`Progress`] (what every long operation takes), [`engines`], then any module.

#[doc(hidden)]
pub mod abandoned;
mod api_records;
mod backup_deletion;
pub mod backups;
mod cluster_settings;
pub mod clusters;
pub mod engines;
pub mod global;
pub mod migration;
mod names;
pub mod nodes;
mod pace;
mod progress;
mod reminder;
pub mod replication;
pub mod restore;
mod scratch;
pub mod settings;
pub mod snapshots;
pub mod status;
mod switchover;
pub mod volumes;

pub use progress::{Progress, Terminal, wait_for};
pub use switchover::{Switchover, switch_over, switch_over_with};
