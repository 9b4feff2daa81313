//! Administrative operations, for the command line and the RDS API alike. `README.md` has the rules.
//!
//! Reading order: [`Progress`] (what every long operation takes), [`engines`], then any module.

pub mod backups;
pub mod clusters;
pub mod engines;
pub mod global;
pub mod migration;
pub mod nodes;
mod progress;
pub mod restore;
pub mod settings;
pub mod snapshots;
pub mod status;
mod switchover;
pub mod volumes;

pub use progress::{Progress, Terminal, wait_for};
pub use switchover::{Switchover, switch_over};
