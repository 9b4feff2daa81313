//! Operations on all hosts of a running installation. Each can be interrupted and repeated.
//!
//! Reading order: `lock`, `rolling` (restarts that keep every quorum), `handover` (moving writers) and `secrets` (changing
//! them everywhere); each other file is one operation.

mod domain;
mod drain;
mod enable_backup;
pub(crate) mod handover;
mod list;
mod lock;
mod remove;
mod rolling;
mod rotate_ca;
mod rotate_client_ca;
pub(crate) mod secrets;
mod upgrade;

pub use domain::enable_domain;
pub use drain::{drain_host, undrain_host};
pub use enable_backup::{BackupEnabled, enable_backup};
pub use list::{HostSummary, list_hosts};
pub use remove::remove_host;
pub use rotate_ca::{RotationOptions, rotate_cas};
#[doc(hidden)]
pub use rotate_client_ca::{ClientCaStep, rotate_client_ca};
pub use upgrade::{Upgrade, upgrade};
