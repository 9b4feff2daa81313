//! What an archiver needs of its surroundings: the volume's description, its nodes and a clock.

use std::time::Duration;

use link::Party;
use registry::changes::VolumeChanges;
use registry::{GroupInfo, Member, VolumeInfo, WithEngine};
use types::{GroupId, VolumeId};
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

    /// A clock that is never set. Only differences between its readings mean anything.
    #[doc(hidden)]
    fn uptime(&self) -> Time {
        Time::uptime()
    }

    /// Brings a description up to date, and returns the groups whose members may have changed.
    #[doc(hidden)]
    fn refresh(&mut self, known: &mut WithEngine<VolumeInfo>) -> anyhow::Result<Vec<GroupId>> {
        let volume = self.describe()?;
        Ok(apply(VolumeChanges { volume, news: None, is_partial: false }, known))
    }

    /// Asks different nodes what has changed.
    #[doc(hidden)]
    fn ask_all(&mut self, requests: &[(Member, Message)]) -> Vec<anyhow::Result<Message>> {
        requests.iter().map(|(member, message)| self.ask(member, message)).collect()
    }
}

fn apply(changes: VolumeChanges, known: &mut WithEngine<VolumeInfo>) -> Vec<GroupId> {
    let is_new = |group: &&GroupInfo| known.volume.groups.get(group.id as usize) != Some(*group);
    let new = changes.volume.volume.groups.iter().filter(is_new);
    let groups = new.map(|group| GroupId(group.id)).collect();
    changes.apply(known);
    groups
}

/// A volume of a running cluster.
#[derive(Debug)]
pub struct LiveCluster {
    control: registry::Client,
    volume: VolumeId,
    clients: NodeClients,
    /// Of the last refresh.
    pub(super) news: Option<u64>,
}

impl LiveCluster {
    /// Connects as `party` when first used.
    #[must_use]
    pub fn new(control: registry::Client, party: Party, volume: VolumeId) -> LiveCluster {
        LiveCluster { control, volume, clients: NodeClients::new(party), news: None }
    }

    pub(super) fn take(
        &mut self,
        changes: VolumeChanges,
        known: &mut WithEngine<VolumeInfo>,
    ) -> Vec<GroupId> {
        self.news = changes.news;
        apply(changes, known)
    }
}

impl Cluster for LiveCluster {
    fn describe(&mut self) -> anyhow::Result<WithEngine<VolumeInfo>> {
        let VolumeChanges { volume, news, .. } = self.control.volume_changes(self.volume, None)?;
        // What changes after it is also after any later description.
        self.news = self.news.or(news);
        Ok(volume)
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

    fn refresh(&mut self, known: &mut WithEngine<VolumeInfo>) -> anyhow::Result<Vec<GroupId>> {
        let changes = self.control.volume_changes(self.volume, self.news)?;
        Ok(self.take(changes, known))
    }

    fn ask_all(&mut self, requests: &[(Member, Message)]) -> Vec<anyhow::Result<Message>> {
        let requests = requests.iter().map(|(of, message)| (of.node, &*of.address, message));
        self.clients.ask_all(&requests.collect::<Vec<_>>(), PROMPT_TIMEOUT)
    }
}
