//! The API's resources, and where they are stored.
//!
//! Clusters, instances and endpoints are the control plane's own records; what only this API knows of them is in
//! their annotations (`notes`). Snapshots, parameter groups, backtracks and events are documents (`store`).

pub(crate) mod backtracks;
mod comparison;
pub(crate) mod defaults;
pub(crate) mod discovery;
pub(crate) mod engines;
pub(crate) mod events;
pub(crate) mod group_copies;
pub(crate) mod groups;
pub(crate) mod login;
pub(crate) mod names;
pub(crate) mod notes;
pub(crate) mod periods;
pub(crate) mod regions;
pub(crate) mod snapshots;
pub(crate) mod state;
pub(crate) mod store;
pub(crate) mod subnets;
pub(crate) mod timelines;
