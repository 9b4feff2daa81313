//! A live volume for the thread that follows its log. That must not wait for a control plane that is down or electing
//! a leader: the nodes would drop the log meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use link::Party;
use registry::{Client, Member, VolumeInfo, WithEngine};
use telemetry::jobs::BACKUP;
use types::{GroupId, VolumeId};
use wire::Message;

use super::cluster::{Cluster, LiveCluster};
use crate::time::Time;

/// The wait for a description, besides twice what the last one took; and the longest.
const PATIENCE: Duration = Duration::from_millis(500);
const PATIENCE_MAX: Duration = Duration::from_secs(2);
const IS_LATE: &str = "the control plane does not answer in time";

#[derive(Default)]
struct Request {
    is_running: AtomicBool,
    /// How long the last one that was answered took.
    millis: AtomicU64,
}

/// See the module's description.
pub(crate) struct PromptCluster {
    live: LiveCluster,
    control: Client,
    volume: VolumeId,
    request: Arc<Request>,
}

impl PromptCluster {
    pub fn new(control: Client, party: Party, volume: VolumeId) -> PromptCluster {
        let live = LiveCluster::new(control.clone(), party, volume);
        PromptCluster { live, control, volume, request: Arc::default() }
    }
}

impl Cluster for PromptCluster {
    fn describe(&mut self) -> anyhow::Result<WithEngine<VolumeInfo>> {
        self.live.describe()
    }

    /// A late answer is dropped: it may lack a group that was added before the next call (rule B5).
    fn refresh(&mut self, known: &mut WithEngine<VolumeInfo>) -> anyhow::Result<Vec<GroupId>> {
        ensure!(!self.request.is_running.swap(true, Relaxed), IS_LATE);
        let (control, volume, news, request) =
            (self.control.clone(), self.volume, self.live.news, Arc::clone(&self.request));
        let (sender, answer) = channel();
        let ask = move || {
            let begun = Instant::now();
            let described = BACKUP.attempt(|| Ok(control.volume_changes(volume, news)?));
            if described.is_ok() {
                request.millis.store(begun.elapsed().as_millis() as u64, Relaxed);
            }
            request.is_running.store(false, Relaxed);
            sender.send(described).ok(); // unless it is late
        };
        let spawned = BACKUP.spawn("backup-describe", ask);
        spawned.inspect_err(|_| self.request.is_running.store(false, Relaxed))?;
        let patience = PATIENCE + 2 * Duration::from_millis(self.request.millis.load(Relaxed));
        let changes = answer.recv_timeout(patience.min(PATIENCE_MAX)).ok().context(IS_LATE)??;
        Ok(self.live.take(changes, known))
    }

    fn ask(&mut self, member: &Member, message: &Message) -> anyhow::Result<Message> {
        self.live.ask(member, message)
    }

    fn ask_all(&mut self, requests: &[(Member, Message)]) -> Vec<anyhow::Result<Message>> {
        self.live.ask_all(requests)
    }

    fn now(&self) -> Time {
        Time::now()
    }
}
