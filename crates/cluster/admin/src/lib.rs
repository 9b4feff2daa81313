//! Administrative operations, for the command line and the RDS API alike. `README.md` has the rules.

pub mod engines;
pub mod nodes;
mod progress;
pub mod restore;
pub mod status;
mod switchover;

pub use progress::{Progress, Terminal, wait_for};
pub use switchover::{Switchover, switch_over};
