//! The clusters that host agents run: checking a request's settings, making the request, and waiting for its effect.

mod compat;
mod delete;
mod describe;
mod effect;
mod endpoints;
mod instance_parameters;
mod overtaken;
mod requests;
mod unreadable;
mod wait;

pub use crate::cluster_settings::{Unchecked, check_parameters, installed_engines, master_user};
pub use compat::{describe, master_name, wait, wait_for_effect};
#[doc(hidden)]
pub use delete::delete;
pub use delete::delete_with_backup;
#[doc(hidden)]
pub use describe::{to_json, with_failure};
#[doc(hidden)]
pub use effect::wait_until_in_force;
#[doc(hidden)]
pub use endpoints::{endpoint_members, endpoint_warnings};
pub use instance_parameters::{InstanceChange, checked_parameters};
pub use requests::{
    CreateOptions, ModifyOptions, Requested, Settings, create, free_names, instance_spec, modify,
};
pub(crate) use wait::wait_for_agents;
pub use wait::{Reasons, wait_until_settled};
