//! Operations on all hosts of a running installation. Each can be interrupted and repeated.
//!
//! Reading order: `lock`, `rolling` (restarts that keep every quorum), `handover` (moving writers), `succession` (moving the control plane) and `secrets` (changing
//! them everywhere); each other file is one operation.

pub(crate) mod address;
mod convergence;
pub(crate) mod disks;
mod domain;
mod drain;
mod enable_backup;
pub(crate) mod handover;
pub(crate) mod invite;
mod list;
mod lock;
mod remove;
mod rolling;
mod rotate_ca;
mod rotate_client_ca;
pub(crate) mod secrets;
mod succession;
mod upgrade;

#[doc(hidden)]
pub use convergence::wait_for_shared_rules;
pub(crate) use convergence::{catch_up, wait_for_rules};
#[doc(hidden)]
pub use disks::{add_disk, release_disk, remove_disk};
pub use domain::enable_domain;
pub(crate) use drain::is_up;
pub use drain::{drain_host, undrain_host};
pub use enable_backup::{BackupEnabled, enable_backup};
#[doc(hidden)]
pub use invite::invite_host;
pub use list::{HostSummary, list_hosts};
pub use remove::remove_host;
#[doc(hidden)]
pub use remove::{Removal, Removed, retire_host};
pub use rotate_ca::{RotationOptions, rotate_cas};
#[doc(hidden)]
pub use rotate_client_ca::{ClientCaStep, rotate_client_ca};
#[doc(hidden)]
pub use upgrade::outdated_hosts;
pub use upgrade::{Upgrade, upgrade};
