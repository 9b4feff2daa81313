//! A cluster's status as an operator sees it, also with parts of it down.

mod collect;
mod lazy_restore;
mod report;
mod supervised;

pub use collect::of_deployment;
#[doc(hidden)]
pub use collect::{NOT_CREATED, of_each_volume};
pub use lazy_restore::lazy_restore;
pub use report::{Endpoints, Group, GroupMember, Instance, ProcessLine, Report, Volume};
pub use supervised::{Member, Supervised, of_supervised};
