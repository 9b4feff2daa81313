//! A writer's work that may block, each kind on a thread of its own: following the volume's members and growth, health
//! checks, and chores in SQL.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use compute::server::health::Vitals;
use compute::writer::ship::Order;
use mio::Waker;
use mysql_seam::Board;
use registry::{AddGroup, GroupInfo, VolumeInfo};
use volume::VolumeState;

use crate::catalog::lock;
use crate::heartbeat::Heartbeats;
use crate::host::Host;
use crate::server::Reconnecting;
use crate::storage::Storage;
use crate::verify;

const LOOK_EVERY: Duration = Duration::from_millis(25);
const FOLLOW_EVERY: Duration = Duration::from_millis(100);
const CHECK_EVERY: Duration = Duration::from_secs(1);
const PURGE_EVERY: Duration = Duration::from_secs(2);
/// Binary log kept for replicas that reconnect, and the most files for that.
const BINLOG_BYTES_KEPT: u64 = 8 << 20;
const BINLOG_FILES_MAX: usize = 8;

pub struct Maintenance<'a> {
    pub host: &'a Host<'a>,
    pub heartbeats: &'a Heartbeats,
    pub state: &'a VolumeState,
    pub storage: &'a Storage,
    pub board: &'a Board,
    /// To the shipping thread.
    pub orders: Sender<Order>,
    pub waker: Arc<Waker>,
    pub stop: &'a AtomicBool,
}

impl Maintenance<'_> {
    fn every(&self, pause: Duration, mut work: impl FnMut()) {
        let mut due = Instant::now();
        while !self.stop.load(Relaxed) {
            if Instant::now() >= due {
                work();
                due = Instant::now() + pause;
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// Wakes the shipping thread. Without this it would notice at its next timeout.
    pub fn wake(&self) {
        self.waker.wake().ok();
    }

    /// Passes on changes of groups and members, adds groups in time, and enforces the size limit.
    pub fn follow_volume(&self, opened: &VolumeInfo) {
        let (control, mut volume, mut news) = (&self.host.control, opened.clone(), None);
        self.every(FOLLOW_EVERY, || {
            let catalog = lock(&self.storage.catalog);
            let (live, groups) = (catalog.live_bytes(), catalog.groups().len());
            let wants_group = catalog.wants_group() && groups == volume.groups.len();
            drop(catalog);
            self.heartbeats.set(|beat| beat.live_bytes = Some(live));
            self.board
                .is_full
                .store(volume.limit_bytes.is_some_and(|limit| live >= limit), Relaxed);
            if wants_group {
                let request =
                    AddGroup { epoch: opened.epoch, expected_geometry: volume.geometry_epoch };
                if let Err(error) = control.add_group(volume.id, &request) {
                    tracing::warn!(%error, "cannot add a group yet");
                }
            }
            let latest = Some(self.heartbeats.answer().news);
            if (wants_group || latest != news)
                && let Ok(now) = control.volume(volume.id)
            {
                self.pass_on(&now);
                (volume, news) = (now, latest);
            }
        });
    }

    /// The log ignores what it knows already.
    fn pass_on(&self, volume: &VolumeInfo) {
        let members = volume.groups.iter().flat_map(GroupInfo::holders);
        let moved = members.filter(|member| self.state.set_address(member.node, &member.address));
        let addresses = moved.map(|member| Order::Address(member.node, member.address.clone()));
        let groups = volume.groups.iter().cloned();
        let groups =
            groups.flat_map(|group| [Order::AddGroup(group.clone()), Order::Members(group)]);
        for order in addresses.chain(groups) {
            self.orders.send(order).ok(); // a shipping thread that has ended stops the writer
        }
        self.wake();
    }

    /// Any answer counts, an error too: a server that hangs gives none.
    pub fn check_health(&self, vitals: &Mutex<Vitals>) {
        let mut session = Reconnecting::new(&self.host.config.dir);
        self.every(CHECK_EVERY, || {
            lock(vitals).asked();
            session.query("DO 0").ok();
            lock(vitals).answered();
        });
    }

    /// Purges binary logs, and answers `sixfold verify-volume`.
    pub fn do_chores(&self) {
        let dir = &self.host.config.dir;
        let listener = verify::listen(dir)
            .inspect_err(|error| tracing::warn!(%error, "verify-volume is not available"));
        let (mut session, mut purged) = (Reconnecting::new(dir), Instant::now());
        self.every(FOLLOW_EVERY, || {
            if let Ok(listener) = &listener {
                verify::answer(listener, dir, self.storage, &|| self.stop.load(Relaxed));
            }
            if purged.elapsed() > PURGE_EVERY && !self.host.settings.expires_binlogs() {
                purged = Instant::now();
                if let Err(error) = purge_binlogs(&mut session) {
                    tracing::debug!(%error, "cannot purge binary logs");
                }
            }
        });
    }
}

/// The server keeps a file that recovery or a connected replica still needs.
fn purge_binlogs(session: &mut Reconnecting<'_>) -> Result<(), mywire::Error> {
    let files = session.query("SHOW BINARY LOGS")?.rows;
    let mut bytes = 0;
    for (index, file) in files.iter().enumerate().skip(1).rev() {
        let [Some(name), Some(size), ..] = &file[..] else { break };
        bytes += size.parse().unwrap_or(0u64);
        if bytes >= BINLOG_BYTES_KEPT || files.len() - index >= BINLOG_FILES_MAX {
            return session
                .query(&format!("PURGE BINARY LOGS TO {}", mywire::quote(name)))
                .map(drop);
        }
    }
    Ok(())
}
