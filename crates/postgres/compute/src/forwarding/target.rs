//! Where writes go, by the control plane: to the volume's writer, or in a secondary region to the primary region's.
//!
//! The last answer stays in use while the control plane is down.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forward::Writer;
use registry::{Client, Forwarder, GlobalView, RegionState};
use types::VolumeId;

/// After a failed request, and while the daemon has no volume.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// A process runs one daemon, whose volume changes only by a rewind or a reseeding.
static VOLUME: Mutex<Option<VolumeId>> = Mutex::new(None);
/// The relay of the writer that this replica follows.
static RELAY: Mutex<Option<String>> = Mutex::new(None);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Names the daemon's volume.
pub(crate) fn follow(volume: VolumeId) {
    *lock(&VOLUME) = Some(volume);
}

/// Names the relay of the writer that this replica follows.
pub(crate) fn follow_relay(address: Option<String>) {
    *lock(&RELAY) = address;
}

/// A writer's relay.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Relay {
    pub address: String,
    /// The name of its volume, if it is in another region.
    pub volume: Option<String>,
}

/// The primary region, as a secondary knows it.
struct Remote {
    term: u64,
    writer: Option<Writer>,
    relay: Option<Relay>,
}

impl Remote {
    fn of(view: &GlobalView) -> Remote {
        // In any other state this region's log may differ from the primary's, so positions cannot be compared.
        let follows = view.state() == RegionState::Secondary;
        let added_latency = Duration::from_millis(view.config.simulated_latency_ms);
        let writer = view.primary_writer().filter(|writer| follows && writer.ready);
        let volume = view.config.region(view.config.primary()).map(|region| region.volume.clone());
        let relay = writer.map(|writer| Relay { address: writer.relay.clone(), volume });
        let writer =
            writer.map(|writer| Writer { address: writer.endpoint.clone(), added_latency });
        Remote { term: view.config.term().saturating_add(1), writer, relay }
    }
}

#[derive(Default)]
pub(super) struct Target {
    local: Mutex<Option<Writer>>,
    remote: Mutex<Option<Remote>>,
}

impl Target {
    pub fn writer(&self) -> Option<Writer> {
        lock(&self.remote)
            .as_ref()
            .map_or_else(|| lock(&self.local).clone(), |it| it.writer.clone())
    }

    pub fn relay(&self) -> Option<Relay> {
        let local = || lock(&RELAY).clone().map(|address| Relay { address, volume: None });
        lock(&self.remote).as_ref().map_or_else(local, |remote| remote.relay.clone())
    }

    /// Zero while this region writes, because a failover within a region loses nothing.
    pub fn term(&self) -> u64 {
        lock(&self.remote).as_ref().map_or(0, |remote| remote.term)
    }
}

/// Keeps a target up to date as long as this process lives.
pub(super) fn watch(control: &Client) -> io::Result<Arc<Target>> {
    let target = Arc::new(Target::default());
    let (client, known) = (control.clone(), Arc::clone(&target));
    repeat(move |volume, after| {
        let endpoints = client.endpoints(volume, after)?;
        // A control plane that has just started may not have heard of the writer yet.
        if endpoints.settled || endpoints.writer.is_some() {
            let ready = endpoints.writer.filter(|writer| writer.ready);
            *lock(&known.local) =
                ready.map(|it| Writer { address: it.address, added_latency: Duration::ZERO });
        }
        Ok(endpoints.number)
    })?;
    let (client, known) = (control.clone(), Arc::clone(&target));
    repeat(move |volume, after| {
        let view = client.follow_global(Forwarder::Replica(volume), after)?;
        *lock(&known.remote) = view.as_ref().filter(|view| !view.is_primary()).map(Remote::of);
        Ok(view.map_or(0, |view| view.number))
    })?;
    Ok(target)
}

/// Repeats a long poll, which takes and returns the number of its last answer.
fn repeat(
    poll: impl Fn(VolumeId, Option<u64>) -> Result<u64, registry::Error> + Send + 'static,
) -> io::Result<()> {
    let run = move || {
        let mut last = None;
        loop {
            let volume = *lock(&VOLUME);
            let polled = volume.map(|volume| poll(volume, last));
            last = polled.and_then(|it| {
                it.inspect_err(|error| tracing::debug!(%error, "cannot look up the writer")).ok()
            });
            // Zero stands for no record, which the control plane may answer at once.
            if last.unwrap_or(0) == 0 {
                std::thread::sleep(RETRY_AFTER);
            }
        }
    };
    std::thread::Builder::new().name("forward-target".to_owned()).spawn(run).map(drop)
}
