//! A writer's dealings with the control plane, for any engine: heartbeats, which renew its lease and may fence it; changes
//! of members; growth of the volume; and its size limit. Each has a thread, so that a control plane that is busy making
//! segments does not silence the heartbeat.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use registry::{AddGroup, Client, GroupInfo, HeartbeatAnswer, InstanceHeartbeat};
use types::{GroupId, Lsn, NodeId, REPLICA_BEHIND_BYTES_MAX};
use volume::{VolumeLog, VolumeState};

use crate::roles::{green, region};
use crate::writer::watchdog::Watchdog;

const BEAT_EVERY: Duration = Duration::from_millis(250);
const LOOK_EVERY: Duration = Duration::from_millis(50);
const GROW_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// Why a server must stop although nothing in the daemon has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fenced {
    /// Its epoch is over.
    #[error("fenced: {0}")]
    Succeeded(String),
    /// It broke a promise.
    #[error("fenced: {0}")]
    Broken(String),
}

/// What other threads ask of the one that ships the log.
#[derive(Debug)]
pub enum Command {
    /// The volume has one more group.
    AddGroup(GroupInfo),
    /// A group's member set has changed.
    Members(GroupInfo),
    /// A node is somewhere else now.
    Address(NodeId, String),
}

impl Command {
    /// Carries it out, on the thread that ships the log.
    pub fn apply(self, log: &mut VolumeLog) {
        match self {
            Command::Address(node, address) => log.set_address(node, &address),
            Command::AddGroup(info) => log.add_group(&info),
            Command::Members(info) => log.set_members(&info),
        }
    }
}

/// What a [`Writer`] keeps for these threads.
#[derive(Clone, Copy)]
pub struct Parts<'a> {
    /// The control plane.
    pub control: &'a Client,
    /// The volume's positions and the lease.
    pub state: &'a VolumeState,
    /// The newest geometry that was passed on; at first, the one with which the volume was opened.
    pub geometry_epoch: &'a AtomicU64,
    /// The number of the control plane's news that was read last.
    pub news: &'a AtomicU64,
    /// The groups' membership epochs that were passed on.
    pub memberships: &'a Mutex<BTreeMap<u32, u64>>,
    /// Set here while another instance is to write.
    pub retire: &'a AtomicBool,
    /// Ends the threads.
    pub stop: &'a AtomicBool,
}

/// An engine's writer in one epoch.
pub trait Writer: Sync {
    /// See [`Parts`].
    fn parts(&self) -> Parts<'_>;
    /// A heartbeat, without what [`Parts::state`] knows.
    fn describe(&self) -> InstanceHeartbeat;
    /// Called after each heartbeat, answered or not.
    fn after_heartbeat(&self) {}
    /// Whether its replicas learn of commits from the storage nodes.
    fn is_tailed(&self) -> bool {
        false
    }
    /// Passes a command to the thread that ships the log.
    fn order(&self, command: Command);
    /// Stops the server.
    fn fence(&self, reason: Fenced);
    /// Bytes of pages in the volume.
    fn live_bytes(&self) -> u64;
    /// The size beyond which the volume may not grow.
    fn limit(&self) -> u64;
    /// Notes that size.
    fn set_limit(&self, bytes: Option<u64>);
    /// Makes the server refuse, or allow again, whatever would make the volume larger.
    fn set_full(&self, is_full: bool);
    /// Notes on how many nodes the volume is.
    #[doc(hidden)]
    fn set_nodes(&self, _count: usize) {}
    /// Whether the groups are filling up.
    fn wants_group(&self) -> bool;
    /// Whether pages can be placed in this group yet.
    fn has_group(&self, group: GroupId) -> bool;
}

/// Runs until [`Parts::stop`] is set. The caller may then send a last [`heartbeat`].
pub fn run(writer: &impl Writer) {
    let Parts { control, stop, .. } = writer.parts();
    runtime::thread::scope(|scope| {
        let growing = scope.spawn("grow", || every(stop, LOOK_EVERY, || grow(writer)));
        if let Err(error) = growing.and(scope.spawn("limit", || enforce_limit(writer))) {
            writer.fence(Fenced::Broken(format!("cannot start a thread: {error}")));
        }
        let watchdog = Watchdog::start(control);
        // Green's clients wait at a switchover until a heartbeat's answer says that it has the name.
        let pause = || if green::awaits_name() { Duration::ZERO } else { BEAT_EVERY };
        repeat(stop, pause, || {
            if !watchdog.has_killed() {
                watched_heartbeat(writer, Some(&watchdog));
            }
        });
    });
}

/// Repeats `work` until `stop` is set, which is noticed soon.
pub fn every(stop: &AtomicBool, pause: Duration, work: impl FnMut()) {
    repeat(stop, || pause, work);
}

/// [`every`] with a pause that may change. It is never shorter than [`LOOK_EVERY`].
fn repeat(stop: &AtomicBool, pause: impl Fn() -> Duration, mut work: impl FnMut()) {
    let mut due = runtime::now();
    while !stop.load(Ordering::Relaxed) {
        if runtime::now() >= due {
            work();
            due = runtime::now() + pause();
        }
        runtime::sleep(LOOK_EVERY);
    }
}

/// Sends one heartbeat and acts on its answer.
pub fn heartbeat(writer: &impl Writer) {
    watched_heartbeat(writer, None);
}

fn watched_heartbeat(writer: &impl Writer, watchdog: Option<&Watchdog>) {
    let Parts { control, state, news, retire, .. } = writer.parts();
    let (described, positions, epoch) =
        (writer.describe(), state.volume_positions(), state.epoch().0);
    let beat = InstanceHeartbeat {
        epoch,
        vcl: Some(positions.vcl),
        vdl: Some(positions.vdl.end),
        low_water_mark: Some(positions.low_water),
        shipped_bytes_per_copy: Some(state.shipped()),
        live_bytes: Some(writer.live_bytes()),
        filled: state.filled(),
        seen: state.seen(),
        unanswered: state.is_unanswered(),
        ..described
    };
    if let Some(watchdog) = watchdog {
        watchdog.note_heartbeat(&beat);
    }
    let asked = runtime::now();
    let answer = region::heartbeat(control, &beat);
    writer.after_heartbeat();
    state.announce_promptly(region::is_global() || writer.is_tailed());
    hold_back(state, answer.as_ref().ok(), positions.vdl.end);
    match answer {
        Ok(answer) if answer.epoch > epoch => {
            let reason = format!("the control plane says that epoch {} is open", answer.epoch);
            writer.fence(Fenced::Succeeded(reason));
        }
        Ok(answer) => {
            state.confirm(asked);
            if let Some(watchdog) = watchdog {
                watchdog.note_confirmed();
            }
            retire.store(answer.order == Some(registry::Order::Retire { epoch }), Ordering::SeqCst);
            if answer.news != news.load(Ordering::SeqCst) && refresh(writer, answer.geometry_epoch)
            {
                news.store(answer.news, Ordering::SeqCst);
            }
        }
        Err(error) if error.is_fenced() => writer.fence(Fenced::Succeeded(error.to_string())),
        Err(error) => tracing::debug!(%error, "no heartbeat"),
    }
}

/// Keeps the page versions that replicas still read. Without answers, it keeps them for a bounded amount of
/// further log (D226). `durable` is the durable point from before the heartbeat was sent.
fn hold_back(state: &VolumeState, answer: Option<&HeartbeatAnswer>, durable: Lsn) {
    match answer {
        Some(answer) => {
            state.set_hold(answer.hold);
            state.confirm_hold(durable);
        }
        None if state.log_since_hold_was_set() > REPLICA_BEHIND_BYTES_MAX => state.set_hold(None),
        None => {}
    }
}

/// Learns new groups, new members, and where nodes are now.
fn refresh(writer: &impl Writer, newest_geometry: u64) -> bool {
    let Parts { control, state, geometry_epoch, memberships, news, .. } = writer.parts();
    // Only the groups that have changed since the news that were last acted on.
    let info = match control.volume_changes(state.volume(), Some(news.load(Ordering::SeqCst))) {
        Ok(changes) => changes.volume.volume,
        Err(error) => {
            tracing::debug!(%error, "cannot refresh the volume's members");
            return false;
        }
    };
    writer.set_limit(Some(types::size_limit(info.limit_bytes, info.group_bytes)));
    for member in info.groups.iter().flat_map(GroupInfo::holders) {
        if state.set_address(member.node, &member.address) {
            writer.order(Command::Address(member.node, member.address.clone()));
        }
    }
    if newest_geometry > geometry_epoch.load(Ordering::SeqCst) {
        geometry_epoch.fetch_max(info.geometry_epoch, Ordering::SeqCst);
        for group in &info.groups {
            writer.order(Command::AddGroup(group.clone()));
        }
    }
    // Only changes are passed on. The log ignores a member set that it began with.
    let mut known = runtime::lock(memberships);
    for group in info.groups {
        let before = known.insert(group.id, group.membership_epoch);
        if before.unwrap_or(registry::first_members()) != group.membership_epoch {
            writer.order(Command::Members(group));
        }
    }
    true
}

/// At the limit, the server's own out-of-space error ends whatever would make a table larger (D25).
fn enforce_limit(writer: &impl Writer) {
    let mut was_full = false;
    every(writer.parts().stop, LOOK_EVERY, || {
        let (live, limit) = (writer.live_bytes(), writer.limit());
        let is_full = live >= limit;
        writer.set_full(is_full);
        if is_full && !was_full {
            tracing::warn!(
                live,
                limit,
                "the volume has reached its size limit; relations cannot grow"
            );
        }
        was_full = is_full;
    });
}

/// Asks for the next group in good time.
fn grow(writer: &impl Writer) {
    writer.set_nodes(writer.parts().state.node_count());
    if !writer.wants_group() {
        return;
    }
    let Parts { control, state, geometry_epoch, .. } = writer.parts();
    let expected_geometry = geometry_epoch.load(Ordering::SeqCst);
    let request = AddGroup { epoch: state.epoch().0, expected_geometry };
    match control.add_group(state.volume(), &request) {
        Ok(added) => {
            geometry_epoch.fetch_max(added.geometry_epoch, Ordering::SeqCst);
            let group = GroupId(added.group.id);
            for member in &added.group.members {
                state.set_address(member.node, &member.address);
            }
            writer.order(Command::AddGroup(added.group));
            // Until the shipping thread has added it, the newest group still looks full.
            for _ in 0..40 {
                if writer.has_group(group) {
                    break;
                }
                runtime::sleep(LOOK_EVERY);
            }
        }
        Err(error) if error.is_fenced() => writer.fence(Fenced::Succeeded(error.to_string())),
        Err(error) => {
            tracing::warn!(%error, "cannot add a group yet");
            refresh(writer, u64::MAX);
            runtime::sleep(GROW_AGAIN_AFTER);
        }
    }
}
