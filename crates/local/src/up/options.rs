//! What `dev up` is told; its `--help` has the details.

use std::path::PathBuf;
use std::time::Duration;

use admin::engines::EngineRef;
use backup::{Location, Target};
use engine::LaunchOptions;

/// What is left out keeps its value from the last run in the same directory.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct UpOptions {
    /// The database engine; fixed when the cluster is created.
    pub engine: Option<EngineRef>,
    /// The options that depend on the engine.
    pub launch: LaunchOptions,
    /// The writer endpoint's port; the reader endpoint's is the next.
    pub port: Option<u16>,
    /// The number of read replicas.
    pub replicas: Option<u8>,
    /// Whether they forward writes.
    pub write_forwarding: Option<bool>,
    /// The target size of each instance's page cache.
    pub cache_size: Option<u64>,
    /// Whether to serve the RDS API and the console.
    pub api: Option<bool>,

    /// The size of a protection group; fixed when the cluster is created.
    pub group_size: Option<u64>,
    /// The simulated round-trip time between zones.
    pub az_latency: Option<Duration>,
    /// Whether to add a third node to each zone.
    pub spares: bool,
    /// When an unresponsive node is replaced.
    pub replace_after: Option<Duration>,
    /// When a slow node is replaced.
    pub replace_slow_after: Option<Duration>,
    /// For tests: the proxies through which processes are reached, by name.
    pub through: Vec<(String, String)>,

    /// The regions of a global database.
    pub regions: Vec<String>,
    /// The simulated round-trip time between them.
    pub region_latency: Option<Duration>,
    /// In a later region: the process that runs the first.
    pub first_region: Option<u32>,

    /// Where backups go; `Some(None)` turns them off.
    pub backup: Option<Option<Location>>,
    /// How far back any moment can be restored.
    pub backup_retention: Option<Duration>,
    /// The backup to create the database from.
    pub restore_from: Option<Location>,
    /// The volume in that backup; otherwise `main`.
    pub restore_volume: Option<String>,
    /// The point to restore; otherwise the latest.
    pub restore_target: Option<Target>,

    /// Whether to require TLS from this machine too, and to encrypt data at rest.
    pub secure: bool,
    /// Whether the processes use mutual TLS.
    pub tls: Option<bool>,
    /// The master key of encryption at rest.
    pub master_key_file: Option<PathBuf>,
}
