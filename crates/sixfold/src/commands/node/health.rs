//! Whether a storage node is really up: the control plane has heard it with an open store, and it answers here.

use anyhow::{Context as _, bail, ensure};
use registry::{Client, ControlStatus, Health};

use crate::commands::status::{Answers, ask_nodes};

/// The nodes as the control plane and they themselves describe them, at one moment.
pub(crate) struct Survey {
    pub status: ControlStatus,
    pub health: Health,
    pub answers: Answers,
}

impl Survey {
    /// Asks the control plane, then all nodes at once.
    pub fn take(control: &Client) -> Result<Survey, registry::Error> {
        let (status, health) = (control.status()?, control.health()?);
        let answers = ask_nodes(&status);
        Ok(Survey { status, health, answers })
    }

    /// Succeeds if this node takes writes; otherwise the error says why not.
    ///
    /// The node's own answer matters, too: the control plane believes a heartbeat for some seconds, and one of 0.2.0
    /// even from a node whose store is not open.
    pub fn check_up(&self, name: &str) -> anyhow::Result<()> {
        let node = self.health.node(name);
        let node = node.with_context(|| format!("node {name} has not registered"))?;
        if let Some(problem) = node.problem().filter(|_| !node.state.takes_writes()) {
            bail!(problem);
        }
        let info = self.status.nodes.iter().find(|node| node.name.as_str() == name);
        let address = info.map_or("its address", |node| &node.address);
        ensure!(self.answers.contains_key(name), "node {name} does not answer at {address}");
        Ok(())
    }
}
