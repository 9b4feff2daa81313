//! A replica's connections: `heartbeat` to the control plane, and `relay` to its writer's daemon.

pub(crate) mod heartbeat;
pub mod relay;
