//! The host agent: it keeps the instances that the control plane assigns to its host running or stopped, and reports on
//! them. It is on no data path, and may be killed at any moment.
//!
//! Reading order: [`Machine`] (what the agent needs from its host), [`Files`] (what it remembers), [`Supervisor`] (one
//! instance), `declarations` (its roles, databases and rules), `fitness` (what the host lacks), [`start`] (the threads), [`master_user`].

mod compat;
mod declarations;
mod files;
mod fitness;
mod machine;
mod password;
#[doc(hidden)]
pub mod pod;
mod sha_crypt;
mod supervisor;
mod threads;

pub use compat::LOCALE_ANNOTATIONS;
pub use files::{Files, Started};
#[doc(hidden)]
pub use machine::{Comparison, LOCALE_OPTIONS};
pub use machine::{Instance, Machine, NotInForce};
#[doc(hidden)]
pub use password::stable_verifier;
pub use password::{master_user, password_verifier};
pub use supervisor::Supervisor;
pub use threads::{is_forgotten, start};
