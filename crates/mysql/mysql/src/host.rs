//! What every part of the daemon shares, whichever role the instance has.

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};

use daemon::{CacheStats, ComputeConfig, DaemonMetrics, DiskSpace, role};
use innodb::Flavor;
use innodb::page::PAGE_BYTES;
use mysql_seam::{Board, SharedBoard};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use registry::{Client, InstanceHeartbeat, InstanceRole};
use types::VolumeId;

use crate::create::FirstAccount;
use crate::layout::DATA;
use crate::programs::Programs;
use crate::progress::Progress;
use crate::settings::Settings;

/// The file in an instance's directory that holds the id of its volume.
pub const SERVED: &str = "volume";

pub fn served_volume(dir: &Path) -> Option<VolumeId> {
    std::fs::read_to_string(dir.join(SERVED)).ok()?.parse().ok()
}

/// What the daemon needs beyond a [`ComputeConfig`], whose fields for PostgreSQL it ignores.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The server's programs. Others are looked for if the volume exists and has another series.
    pub programs: Programs,
    /// For a new volume.
    pub account: FirstAccount,
}

impl Options {
    /// The defaults for these programs.
    #[must_use]
    pub fn new(programs: Programs) -> Options {
        Options { programs, account: FirstAccount::default() }
    }
}

/// The progress and the number of a replica's current server.
type Current = (Weak<Mutex<Progress>>, Option<u64>);

/// What other threads need of the current role.
#[derive(Default)]
pub struct Shared {
    /// That of the instance's programs.
    pub flavor: Mutex<Flavor>,
    pub replica: Mutex<Option<Current>>,
    /// The process id and the board of each server that may still run.
    pub servers: Mutex<Vec<(u32, Weak<SharedBoard>)>>,
    /// From the manifest, while the instance writes.
    pub replica_password: Mutex<Option<String>>,
}

/// What a replica's comparisons with the writer have found.
#[derive(Clone)]
pub struct AuditCounters {
    pub chunks: Counter,
    pub differences: Counter,
}

impl AuditCounters {
    pub fn new(metrics: &telemetry::Metrics) -> AuditCounters {
        let (equal, unequal) = (
            "Chunks of tables that a MySQL replica has found equal to the writer's",
            "Times that a MySQL replica has found other rows than the writer has",
        );
        AuditCounters {
            chunks: metrics.counter("replica_compared_chunks", equal),
            differences: metrics.counter("replica_differences", unequal),
        }
    }
}

/// What one start of a writer leaves to the next (rule M18).
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Repair {
    #[default]
    None,
    Needed,
    Tried,
    Upgraded,
    /// A server has recovered, and has emptied the binary log.
    Recovered,
}

pub struct Host<'a> {
    pub config: &'a ComputeConfig,
    pub account: &'a FirstAccount,
    /// Those of the volume's series.
    pub programs: Programs,
    pub settings: Settings,
    pub control: Client,
    /// Where metrics are served.
    pub http: String,
    /// Where replicas reach the server.
    pub relay: String,
    pub metrics: DaemonMetrics,
    pub lag: Gauge,
    pub audit: AuditCounters,
    pub stats: Arc<CacheStats>,
    pub shared: Arc<Shared>,
    pub repair: Mutex<Repair>,
    /// Numbers the servers of a replica.
    pub servers_started: AtomicU64,
}

impl Host<'_> {
    /// Updates the cache's metrics, and tells it how much space the disk lacks.
    pub fn show(&self, board: &Board) {
        let resident = board.resident_pages.load(Relaxed) * PAGE_BYTES as u64;
        self.stats.resident_bytes.store(resident, Relaxed);
        self.stats.evicted.store(board.evicted_pages.load(Relaxed), Relaxed);
        self.metrics.show(&self.stats);
        let shortfall = DiskSpace::of(&self.config.dir).map_or(0, |disk| disk.shortfall());
        board.surplus_pages.store(shortfall.div_ceil(PAGE_BYTES as u64), Relaxed);
        let is_full = board.was_disk_full.swap(false, Relaxed) || shortfall > 0;
        let overflow = board.overflow_pages.load(Relaxed) * PAGE_BYTES as u64;
        self.metrics.show_disk(&self.config.dir, is_full, overflow);
    }
}

impl role::Candidate for Host<'_> {
    fn config(&self) -> &ComputeConfig {
        self.config
    }

    fn control(&self) -> &Client {
        &self.control
    }

    fn introduction(&self, role: InstanceRole, volume: VolumeId) -> InstanceHeartbeat {
        InstanceHeartbeat {
            relay: self.relay.clone(),
            http: Some(self.http.clone()),
            data_dir: self.config.dir.join(DATA).to_string_lossy().into_owned(),
            ..self.config.introduction(role, volume)
        }
    }
}
