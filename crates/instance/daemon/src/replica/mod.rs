//! A replica's connections: `heartbeat` to the control plane, and `relay` to its writer's daemon. `hold` measures
//! what its heartbeats hold back.

pub(crate) mod heartbeat;
pub(crate) mod hold;
pub mod relay;
