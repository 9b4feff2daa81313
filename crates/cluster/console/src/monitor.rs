//! Measures the clusters that someone is watching, once a second. Nothing runs while no console is open.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rds::Time;
use registry::{Client, ControlStatus, DbCluster, InstanceHeartbeat, InstanceRole, VolumeInfo};
use serde::Serialize;

use crate::commits::{Rates, Reading, Scraper};
use crate::storage::{Node, Nodes, Storage};

const PERIOD: Duration = Duration::from_secs(1);
const SAMPLES_MAX: usize = 600;
/// A cluster is measured for so long after it was last shown.
const WATCHED_FOR: Duration = Duration::from_secs(600);
/// Longest wait for a cluster's first measurement.
const FIRST_WITHIN: Duration = Duration::from_secs(5);
/// An instance that is silent for longer has no figures.
const SILENT_MS: u64 = 5_000;

#[derive(Clone, Serialize)]
pub(crate) struct Sample {
    /// Seconds since 1970.
    time: f64,
    #[serde(flatten)]
    rates: Rates,
    lag_ms: BTreeMap<String, u64>,
}

/// What is known of one cluster.
#[derive(Clone, Default)]
pub(crate) struct Seen {
    pub nodes: Vec<Node>,
    pub storage: Option<Storage>,
    pub samples: VecDeque<Sample>,
}

#[derive(Default)]
struct Shared {
    /// By cluster, with when it was last shown.
    watched: BTreeMap<String, (Instant, Seen)>,
    is_running: bool,
}

pub(crate) struct Monitor {
    control: Client,
    shared: Mutex<Shared>,
    measured: Condvar,
}

impl Monitor {
    pub fn new(control: Client) -> Monitor {
        Monitor { control, shared: Mutex::default(), measured: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The measurements of a cluster, which go on for a while.
    pub fn watch(self: &Arc<Self>, cluster: &str) -> Seen {
        let (mut shared, now) = (self.lock(), Instant::now());
        shared.watched.entry(cluster.to_owned()).or_insert_with(|| (now, Seen::default())).0 = now;
        if !shared.is_running {
            let (own, thread) =
                (Arc::clone(self), std::thread::Builder::new().name("monitor".into()));
            shared.is_running = thread.spawn(move || own.run()).is_ok();
        }
        let is_new = |shared: &mut Shared| {
            shared.watched.get(cluster).is_some_and(|of| of.1.samples.is_empty())
        };
        let waited = self.measured.wait_timeout_while(shared, FIRST_WITHIN, is_new);
        let (shared, _) = waited.unwrap_or_else(PoisonError::into_inner);
        shared.watched.get(cluster).map(|(_, seen)| seen.clone()).unwrap_or_default()
    }

    fn run(&self) {
        let (mut nodes, scraper, mut readings) =
            (Nodes::default(), Scraper::new(), BTreeMap::new());
        loop {
            let (begun, mut shared) = (Instant::now(), self.lock());
            shared.watched.retain(|_, (shown, _)| shown.elapsed() < WATCHED_FOR);
            shared.is_running = !shared.watched.is_empty();
            if !shared.is_running {
                return;
            }
            let names: Vec<String> = shared.watched.keys().cloned().collect();
            drop(shared);
            readings.retain(|name, _| names.contains(name));
            if let Err(error) = self.measure(&names, &mut nodes, &scraper, &mut readings) {
                tracing::debug!(%error, "cannot measure");
            }
            std::thread::sleep(PERIOD.saturating_sub(begun.elapsed()));
        }
    }

    fn measure(
        &self,
        names: &[String],
        nodes: &mut Nodes,
        scraper: &Scraper,
        readings: &mut BTreeMap<String, Reading>,
    ) -> Result<(), registry::Error> {
        let (status, clusters) = (self.control.status_in_brief()?, self.control.clusters()?);
        let (health, answers) = (self.control.health()?, nodes.answers(&status));
        for name in names {
            let volume = status.volumes.iter().find(|volume| volume.name == *name);
            let beats = volume.map(|volume| heartbeats(&status, volume)).unwrap_or_default();
            let writer = beats.iter().copied().find(|beat| beat.role == InstanceRole::Writer);
            let reading = writer.and_then(|writer| scraper.read(writer));
            let rates =
                reading.as_ref().zip(readings.remove(name)).map(|(now, before)| now.since(&before));
            readings.extend(reading.map(|reading| (name.clone(), reading)));
            let cluster = clusters.iter().map(|status| &status.cluster).find(|of| of.name == *name);
            let time = Time::now().0 as f64 / 1e6;
            let sample =
                Sample { time, rates: rates.unwrap_or_default(), lag_ms: lags(cluster, &beats) };
            let whole = volume.map(|volume| self.control.volume(volume.id)).transpose()?;
            let storage = whole.map(|volume| Storage::new(&volume, writer, &health, answers));
            if let Some((_, seen)) = self.lock().watched.get_mut(name) {
                (seen.nodes, seen.storage) = (Node::all(&status, &health, answers), storage);
                seen.samples.push_back(sample);
                seen.samples.drain(..seen.samples.len().saturating_sub(SAMPLES_MAX));
            }
            self.measured.notify_all();
        }
        Ok(())
    }
}

/// The last heartbeats of a volume's running replicas, and of the writer of its epoch.
fn heartbeats<'a>(status: &'a ControlStatus, volume: &VolumeInfo) -> Vec<&'a InstanceHeartbeat> {
    let running = status.instances.iter().filter(|instance| instance.seen_ms_ago < SILENT_MS);
    let is_current = |beat: &&InstanceHeartbeat| {
        beat.volume == volume.id
            && (beat.role == InstanceRole::Replica || beat.epoch == volume.epoch)
    };
    running.map(|instance| &instance.heartbeat).filter(is_current).collect()
}

fn lags(cluster: Option<&DbCluster>, beats: &[&InstanceHeartbeat]) -> BTreeMap<String, u64> {
    let replicas = beats.iter().filter(|beat| beat.role == InstanceRole::Replica);
    let lag = |beat: &&InstanceHeartbeat| {
        let instance = cluster?.instances.iter().find(|instance| instance.process == beat.name);
        Some((instance.map_or(&beat.name, |of| &of.name).clone(), beat.lag_ms?))
    };
    replicas.filter_map(lag).collect()
}
