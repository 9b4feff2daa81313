//! What the front ends keep in the control store, with its types. Field names and keys are those of the releases.

pub mod backtracks;
pub mod deployments;
pub mod events;
pub mod group_copies;
pub mod groups;
mod ignored;
pub(crate) mod imports;
pub mod login;
pub mod operations;
pub mod proxies;
pub mod snapshots;
pub mod store;
