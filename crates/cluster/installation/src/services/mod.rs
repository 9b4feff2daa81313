//! Starts and stops a host's services: under `systemd`, or under our own `supervisor`. `manager` hides which of the two it
//! is, and `instances` stops what the agent runs.

mod instances;
pub(crate) mod manager;
pub(crate) mod supervisor;
pub(crate) mod systemd;

pub use instances::{allow_instances, stop_instances};
pub use supervisor::{stop_supervisor, supervise};
