//! Everything that may be slow: heartbeats, growth of the volume and its limit, addresses, free space
//! maps, and the check that nothing was flushed behind the driver's back. Five threads, so that neither a control
//! plane that is making segments nor a server that does not answer silences the heartbeat.
//!
//! - R3: PostgreSQL's flush position is compared with what the driver has published; when it is
//!   ahead, some write went round the preload library, and the server is fenced.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mio::Waker;
use registry::{AddGroup, Client, GroupInfo, HeartbeatAnswer, InstanceHeartbeat, InstanceRole};
use seam::{NoRoom, SharedBoard};
use types::{Lsn, REPLICA_BEHIND_BYTES_MAX, Timeline};

use crate::auxiliary::free_space::FreeSpace;
use crate::daemon::config::ComputeConfig;
use crate::daemon::region;
use crate::ingest::state::Shared;
use crate::server::health::Vitals;
use crate::server::process::ServerConfig;
use crate::writer::ship::Order;

const BEAT_EVERY: Duration = Duration::from_millis(250);
const LOOK_EVERY: Duration = Duration::from_millis(50);
const GROW_AGAIN_AFTER: Duration = Duration::from_millis(250);
const FLUSH_CHECK_EVERY: Duration = Duration::from_secs(1);

/// Why a server must stop although nothing of the driver's has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fenced {
    /// Its epoch is over.
    #[error("fenced: {0}")]
    Succeeded(String),
    /// It broke a promise.
    #[error("fenced: {0}")]
    Broken(String),
}

/// What the tending threads note for the server's supervisor.
#[derive(Debug)]
pub struct Notes {
    /// Of life.
    pub vitals: Mutex<Vitals>,
    /// Whether another instance is to write.
    pub retire: AtomicBool,
}

impl Notes {
    fn vitals(&self) -> MutexGuard<'_, Vitals> {
        self.vitals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the server hangs, its log being flushed to there now (rule D36).
    pub fn hangs(&self, flushed: Lsn) -> bool {
        self.vitals().hangs(flushed, Instant::now())
    }

    /// What the server may not answer is not held against it.
    pub fn excuse(&self) {
        self.vitals().excuse(Instant::now());
    }
}

/// What the supervisor tells about itself, for heartbeats.
#[derive(Debug, Clone)]
pub struct Account {
    /// `opening`, `starting`, `ready`, `fenced`, `stopping`, `stopped`.
    pub state: &'static str,
    /// The postmaster.
    pub pid: Option<u32>,
    /// Where metrics are.
    pub http: Option<String>,
    /// Where replicas reach the server.
    pub relay: String,
}

/// The tending thread's parts.
pub struct Tender {
    /// The daemon's configuration.
    pub config: ComputeConfig,
    /// How to reach the server.
    pub server: ServerConfig,
    /// The control plane.
    pub control: Client,
    /// The volume as the driver moves it.
    pub shared: Arc<Shared>,
    /// The epoch's timeline.
    pub timeline: Timeline,
    /// The geometry known.
    pub geometry_epoch: AtomicU64,
    /// Number of the control plane's news that have been read.
    pub news: AtomicU64,
    /// The groups' membership epochs that the driver was told.
    pub memberships: Mutex<BTreeMap<u32, u64>>,
    /// To the driver's thread.
    pub orders: Sender<Order>,
    /// Wakes it.
    pub waker: Arc<Waker>,
    /// The supervisor's account.
    pub account: Arc<Mutex<Account>>,
    /// The board, to be fenced at once when a newer epoch is heard of.
    pub board: SharedBoard,
    /// Set when the server must stop.
    pub fenced: Arc<Mutex<Option<Fenced>>>,
    /// What is found out about it.
    pub notes: Arc<Notes>,
    /// Set when the daemon stops.
    pub stop: Arc<AtomicBool>,
    /// Set when PostgreSQL is about to be stopped; cleared when all is in the volume that should be.
    pub leave: Arc<AtomicBool>,
}

impl std::fmt::Debug for Tender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tender")
    }
}

impl Tender {
    /// Runs until the daemon stops.
    pub fn run(self, free_space: FreeSpace) {
        std::thread::scope(|scope| {
            scope.spawn(|| free_space.run(&self.stop, &self.leave));
            scope.spawn(|| self.every(LOOK_EVERY, || self.grow()));
            scope.spawn(|| self.bound());
            scope.spawn(|| self.every(FLUSH_CHECK_EVERY, || self.check_flush()));
            self.every(BEAT_EVERY, || self.heartbeat());
        });
        self.heartbeat();
    }

    /// Repeats `work` until the daemon stops, which is noticed soon.
    fn every(&self, pause: Duration, mut work: impl FnMut()) {
        let mut due = Instant::now();
        while !self.stop.load(Ordering::Relaxed) {
            if Instant::now() >= due {
                work();
                due = Instant::now() + pause;
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    fn account(&self) -> Account {
        self.account.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn fence(&self, reason: Fenced) {
        let mut fenced = self.fenced.lock().unwrap_or_else(PoisonError::into_inner);
        fenced.get_or_insert(reason);
        self.board.fence();
    }

    fn order(&self, order: Order) {
        // A driver's thread that is gone has ended the daemon already.
        if self.orders.send(order).is_ok()
            && let Err(error) = self.waker.wake()
        {
            tracing::warn!(%error, "cannot wake the WAL shipping thread");
        }
    }

    fn heartbeat(&self) {
        let account = self.account();
        let positions = self.shared.positions();
        let beat = InstanceHeartbeat {
            name: self.config.name.to_string(),
            role: InstanceRole::Writer,
            az: self.config.az,
            volume: self.shared.volume(),
            epoch: self.shared.epoch().0,
            timeline: self.timeline.0,
            state: account.state.to_owned(),
            endpoint: self.config.endpoint(),
            relay: account.relay,
            http: account.http,
            pid: account.pid,
            daemon_pid: std::process::id(),
            data_dir: self.server.pgdata().to_string_lossy().into_owned(),
            vcl: Some(positions.vcl),
            vdl: Some(positions.vdl.end),
            low_water_mark: Some(positions.low_water),
            replay_lsn: None,
            reads_from: None,
            lag_ms: None,
            shipped_bytes_per_copy: Some(self.shared.shipped()),
            live_bytes: Some(self.shared.live_bytes()),
            filled: self.shared.filled(),
            seen: self.shared.seen(),
            unanswered: self.shared.is_unanswered(),
            tier: self.config.tier,
            wait_ms: 0,
        };
        let asked = Instant::now();
        let answer = region::heartbeat(&self.control, &beat);
        region::limit_commits(self.board);
        self.shared.announce_promptly(region::is_global());
        self.hold_back(answer.as_ref().ok());
        match answer {
            Ok(answer) if answer.epoch > self.shared.epoch().0 => {
                let reason = format!("the control plane says that epoch {} is open", answer.epoch);
                self.fence(Fenced::Succeeded(reason));
            }
            Ok(answer) => {
                self.shared.confirm(asked);
                let epoch = self.shared.epoch().0;
                let retire = answer.order == Some(registry::Order::Retire { epoch });
                self.notes.retire.store(retire, Ordering::SeqCst);
                let news = answer.news != self.news.load(Ordering::SeqCst);
                if news && self.refresh(answer.geometry_epoch) {
                    self.news.store(answer.news, Ordering::SeqCst);
                }
            }
            Err(error) if error.is_fenced() => self.fence(Fenced::Succeeded(error.to_string())),
            Err(error) => tracing::debug!(%error, "no heartbeat"),
        }
    }

    /// Takes what replicas still read as of. A control plane that is silent would not let them hold back more
    /// than this.
    fn hold_back(&self, answer: Option<&HeartbeatAnswer>) {
        let behind = self.shared.vdl().end.0.saturating_sub(self.shared.hold().0);
        match answer {
            Some(answer) => self.shared.set_hold(answer.hold),
            None if behind > REPLICA_BEHIND_BYTES_MAX => self.shared.set_hold(None),
            None => {}
        }
    }

    /// Learns new groups, new members, and where nodes are now.
    fn refresh(&self, geometry_epoch: u64) -> bool {
        let info = match self.control.volume(self.shared.volume()) {
            Ok(info) => info,
            Err(error) => {
                tracing::debug!(%error, "cannot refresh the volume's members");
                return false;
            }
        };
        self.shared.set_limit(info.limit_bytes);
        for member in info.groups.iter().flat_map(GroupInfo::holders) {
            if self.shared.set_address(member.node, &member.address) {
                self.order(Order::Address(member.node, member.address.clone()));
            }
        }
        if geometry_epoch > self.geometry_epoch.load(Ordering::SeqCst) {
            self.geometry_epoch.fetch_max(info.geometry_epoch, Ordering::SeqCst);
            for group in &info.groups {
                self.order(Order::AddGroup(group.clone()));
            }
        }
        // Only news are told; those that the driver began with it hears once again.
        let mut known = self.memberships.lock().unwrap_or_else(PoisonError::into_inner);
        for group in info.groups {
            let before = known.insert(group.id, group.membership_epoch);
            if before.unwrap_or(registry::first_members()) != group.membership_epoch {
                self.order(Order::Members(group));
            }
        }
        true
    }

    /// Keeps the volume within its limit: at it, PostgreSQL's own out-of-space error ends whatever
    /// would make a relation larger (D25).
    fn bound(&self) {
        let mut was_full = false;
        self.every(LOOK_EVERY, || {
            let (live, limit) = (self.shared.live_bytes(), self.shared.limit());
            let full = live >= limit;
            self.board.set_no_room(NoRoom::Volume, full);
            if full && !was_full {
                tracing::warn!(
                    live,
                    limit,
                    "the volume has reached its size limit; relations cannot grow"
                );
            }
            was_full = full;
        });
    }

    /// Asks for the next group in good time.
    fn grow(&self) {
        if !self.shared.router().catalog.wants_group() {
            return;
        }
        let wish = AddGroup {
            epoch: self.shared.epoch().0,
            expected_geometry: self.geometry_epoch.load(Ordering::SeqCst),
        };
        match self.control.add_group(self.shared.volume(), &wish) {
            Ok(added) => {
                self.geometry_epoch.fetch_max(added.geometry_epoch, Ordering::SeqCst);
                let group = added.group.id;
                for member in &added.group.members {
                    self.shared.set_address(member.node, &member.address);
                }
                self.order(Order::AddGroup(added.group));
                // Until the driver has taken it in, the newest group still looks full.
                let known = |shared: &Shared| {
                    shared.router().catalog.filled().contains_key(&types::GroupId(group))
                };
                for _ in 0..40 {
                    if known(&self.shared) {
                        break;
                    }
                    std::thread::sleep(LOOK_EVERY);
                }
            }
            Err(error) if error.is_fenced() => self.fence(Fenced::Succeeded(error.to_string())),
            Err(error) => {
                tracing::warn!(%error, "cannot add a group yet");
                self.refresh(u64::MAX);
                std::thread::sleep(GROW_AGAIN_AFTER);
            }
        }
    }

    /// The health check; it also compares PostgreSQL's flush position with ours.
    fn check_flush(&self) {
        if self.account().state != "ready" {
            return;
        }
        self.notes.vitals().asked();
        let status = self.server.worker().writer_status();
        self.notes.vitals().answered(); // a refusal is an answer, too: one that hangs gives none
        let Ok(flushed) = status.map(|status| Lsn(status.flushed)) else { return };
        let published = self.shared.published();
        if flushed > published {
            self.fence(Fenced::Broken(format!(
                "PostgreSQL has flushed up to {flushed}, but only {published} is durable: \
                 a write bypassed the preload library"
            )));
        }
    }
}
