//! Operations: work on a cluster or a volume that is recorded before it begins, so that any front end can see it, resume
//! it or cancel it (rules O41 to O45).
//!
//! Reading order: `kind` (what an operation is), one file for each of them (`copy`, `rewind`, `upgrade`, `rename`, `join`,
//! `delete`, `blue_green`) and their list in `kinds`; `record` and `claim` (what is stored); `job` and `run` (carrying one out);
//! `requests`, `conflicts` and `worker` (what front ends call); `import` and `reimport`.

pub mod blue_green;
mod claim;
mod conflicts;
mod copy;
mod delete;
mod import;
mod job;
mod join;
mod kind;
mod kinds;
mod record;
mod reimport;
mod rename;
mod requests;
mod rewind;
mod run;
mod summary;
mod upgrade;
mod worker;

pub use claim::Claims;
pub(crate) use conflicts::check_not_reserved;
pub use conflicts::{check_finished, check_not_deployed, warn_if_unfinished};
pub use copy::Restored;
pub use delete::{check_deletion, how_to_unprotect};
pub use import::import;
pub use kind::Kind;
pub use record::{Record, Records};
pub use requests::{Checked, cancel, check, perform, request_cancellation, resume, submit};
pub use rewind::{Rewinding, rehearse_rewind};
pub use run::is_passing;
pub use summary::{State, Summary};
pub use worker::Worker;

pub use crate::records::backtracks::Backtrack;
pub use crate::records::operations::{
    CloneVolume, CreateGreen, Delete, IgnoredCheck, Join, Operation, Point, RemoveGreen, Rename,
    Restore, Rewind, SwitchToGreen, Undo, Upgrade,
};
