//! Sets up hosts: the first with [`init()`], the others with [`join()`].
//!
//! The first three hosts are named at the start, so every host's configuration is complete when it is written, and etcd
//! begins with all its members. Both go through `steps`, with `admission` (asking the installation), `secrets`, `rejoin` (a replaced machine) and `ready`.

mod address;
mod admission;
mod init;
mod join;
mod options;
mod ready;
mod rejoin;
mod secrets;
mod steps;

#[doc(hidden)]
pub use address::set_address;
pub use init::init;
pub use join::join;
pub use options::{InitOptions, SetupOptions};
#[doc(hidden)]
pub use ready::missing_joins;
