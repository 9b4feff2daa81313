//! What an archiver needs of its surroundings: the volume's description, its nodes and a clock.

use std::time::Duration;

use link::Party;
use registry::{Member, VolumeInfo, WithEngine};
use types::VolumeId;
use volume::read::NodeClients;
use wire::Message;

use crate::time::Time;

/// Longest wait for a report.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for log. Another member has it too, and none keeps it for long.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for pages.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// See the module's description.
pub trait Cluster {
    /// The volume as it is now.
    ///
    /// # Errors
    /// When the control plane does not answer.
    fn describe(&mut self) -> anyhow::Result<WithEngine<VolumeInfo>>;

    /// A member's answer, which may be a refusal.
    ///
    /// # Errors
    /// When the member does not answer.
    fn ask(&mut self, member: &Member, message: &Message) -> anyhow::Result<Message>;

    /// The clock.
    fn now(&self) -> Time;
}

/// A volume of a running cluster.
#[derive(Debug)]
pub struct LiveCluster {
    control: registry::Client,
    volume: VolumeId,
    clients: NodeClients,
}

impl LiveCluster {
    /// Connects as `party` when first used.
    #[must_use]
    pub fn new(control: registry::Client, party: Party, volume: VolumeId) -> LiveCluster {
        LiveCluster { control, volume, clients: NodeClients::new(party) }
    }
}

impl Cluster for LiveCluster {
    fn describe(&mut self) -> anyhow::Result<WithEngine<VolumeInfo>> {
        Ok(self.control.volume_with_engine(self.volume)?)
    }

    fn ask(&mut self, member: &Member, message: &Message) -> anyhow::Result<Message> {
        let timeout = match message {
            Message::AskStanding { .. } => PROMPT_TIMEOUT,
            Message::Pull { .. } | Message::Chunk(_) => LOG_TIMEOUT,
            _ => READ_TIMEOUT,
        };
        self.clients.ask(member.node, &member.address, message, timeout)
    }

    fn now(&self) -> Time {
        Time::now()
    }
}
