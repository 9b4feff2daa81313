//! Sets up hosts: the first with [`init()`], the others with [`join()`].
//!
//! The first three hosts are named at the start, so every host's configuration is complete when it is written, and etcd
//! needs no change of members. Both go through `steps`, with `secrets`, `rejoin` (a replaced machine) and `ready`.

mod init;
mod join;
mod options;
mod ready;
mod rejoin;
mod secrets;
mod steps;

pub use init::init;
pub use join::join;
pub use options::{InitOptions, SetupOptions};
