//! Administrative operations, for the command line, the RDS API and the operator alike. `README.md` has the rules.
//!
//! Reading order: [`Progress`] (what every long operation takes), [`engines`], `front_end`, `request` and `operation` (the
//! one path of every change to a cluster), then any module.

#[doc(hidden)]
pub mod abandoned;
mod backup_deletion;
pub mod backups;
mod cluster_settings;
pub mod clusters;
mod copied_rules;
#[doc(hidden)]
pub mod declarations;
pub mod engines;
#[doc(hidden)]
mod front_end;
pub mod global;
#[doc(hidden)]
pub mod limited;
pub mod migration;
mod names;
pub mod nodes;
#[doc(hidden)]
pub mod operation;
mod pace;
#[doc(hidden)]
pub mod policy;
#[doc(hidden)]
pub mod pooler;
mod progress;
#[doc(hidden)]
pub mod records;
#[doc(hidden)]
pub mod refusal;
mod reminder;
mod replaced;
pub mod replication;
#[doc(hidden)]
pub mod request;
pub mod restore;
#[doc(hidden)]
pub mod restore_all;
mod scratch;
pub mod settings;
pub mod snapshots;
pub mod status;
mod switchover;
pub mod volumes;

#[doc(hidden)]
pub use front_end::{FrontEnd, Limits, Overrides, aws_identifier_rule, is_aws_identifier};
#[doc(hidden)]
pub use progress::Log;
pub use progress::{Progress, Terminal, wait_for};
#[doc(hidden)]
pub use replaced::allow_writes;
#[doc(hidden)]
pub use switchover::begin_switchover;
pub use switchover::{Switchover, switch_over, switch_over_with};
