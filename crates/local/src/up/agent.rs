//! Starts a development cluster's agent.

use registry::Client;

use super::ready;
use crate::directory::names::{AGENT, CONTROL, NODES};
use crate::supervisor::parent::Supervisor;

/// Waits until the agent has registered. False when asked to stop meanwhile.
pub(crate) fn wait_until_registered(supervisor: &mut Supervisor) -> anyhow::Result<bool> {
    let control = Client::new(supervisor.saved.control());
    ready::wait_for(supervisor, "the agent", &[CONTROL, AGENT], NODES.len(), || {
        Ok(control.hosts().is_ok_and(|all| all.iter().any(|host| host.seen_ms_ago.is_some())))
    })
}
