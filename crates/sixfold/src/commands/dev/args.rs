//! Options and help of `sixfold dev`.

use std::time::Duration;

use backup::Location;
use clap::{Args, Subcommand, ValueEnum};
use input::duration;

use crate::cli::backup::{Destination, destination, retention};
use crate::cli::{DirArg, name_value};
use crate::commands::compute::args::Tuning;
use crate::commands::global::args::region;
use crate::commands::restore::args::TargetArgs;
use admin::engines::EngineRef;

#[derive(Debug, Subcommand)]
pub(crate) enum DevCommand {
    /// Start six storage nodes, the control plane and an agent with the cluster `main`, or resume them.
    Up(Box<UpArgs>),
    /// Print the shell commands that set the RDS API's address, region and access key for AWS's clients.
    Env(EnvArgs),
    /// Serve another volume, such as a restored one, on 127.0.0.1; short for `cluster create --existing-volume`.
    Serve(ServeArgs),
    /// Kill or signal a process; for an instance, both its daemon and its server. The agent leaves it down.
    Kill(KillArgs),
    /// Restart a process that is down, and wait until it is ready.
    Start(StartArgs),
    /// Delete a stopped node's data or a stopped instance's cache.
    Wipe(NameArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold dev up                                      in ./sixfold-dev, PostgreSQL on port 5432
  sixfold dev up --dir /tmp/demo --port 6000 --az-latency 2ms
  sixfold dev up --engine mysql                       MariaDB on port 3306
  sixfold dev up --engine mysql --engine-version 8.4  MySQL 8.4 on port 3306
  sixfold dev up --replicas 2                         with two read replicas
  sixfold dev up --replicas 1 --write-forwarding      the reader endpoint accepts writes too
  sixfold dev up --regions east,west                  a global database; west is on ports 5532 and 5533
  sixfold dev up --secure                             no plaintext HTTP, and encryption at rest
  sixfold dev up --group-size 8MB --cache-size 32MB   small sizes, to watch growth and eviction
  sixfold dev up --backup s3://backups/demo           with AWS_* variables for endpoint and keys
  sixfold dev up --dir new --restore-from s3://backups/demo --to-time 2026-03-01T14:02:30Z
  sixfold dev up --set shared_buffers=1GB --set max_connections=300

Prints `ready: URL` once the cluster accepts writes and its replicas are ready, and stops everything on Ctrl-C or
SIGTERM. Options that you leave out keep their values from the last run in the same directory.")]
pub(crate) struct UpArgs {
    #[command(flatten)]
    pub dir: DirArg,
    /// Database engine; fixed when the cluster is created [default: postgresql].
    #[arg(long, value_parser = crate::cli::engine::parser(), ignore_case = true)]
    pub engine: Option<EngineRef>,
    /// Port of the writer endpoint; the reader endpoint uses the next port [default: 5432, or 3306 for MySQL].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..i64::from(u16::MAX)))]
    pub port: Option<u16>,
    /// Number of read replicas, at most 15 [default: 0].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=15))]
    pub replicas: Option<u8>,
    /// Serve the RDS API and the console [default: on].
    #[arg(long, value_enum, ignore_case = true, env = "SIXFOLD_DEV_API")]
    pub api: Option<Switch>,
    #[command(flatten)]
    pub nodes: DevNodes,
    #[command(flatten)]
    pub regions: RegionArgs,
    /// Encrypt data at rest with the master key in this file; it stays on for this directory [default: with
    /// --secure, a new key in DIR/master.key].
    #[arg(long, value_name = "FILE")]
    pub master_key_file: Option<std::path::PathBuf>,
    #[command(flatten)]
    pub tuning: Tuning,
    #[command(flatten)]
    pub backup: DevBackup,
    #[command(flatten)]
    pub security: DevSecurity,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  eval \"$(sixfold dev env)\"
  aws rds describe-db-clusters --endpoint-url \"${AWS_ENDPOINT_URL:?}\"

Always name the endpoint: some AWS clients ignore AWS_ENDPOINT_URL and would send the request to Amazon. Those that
read it use it for every service, S3 included.")]
pub(crate) struct EnvArgs {
    #[command(flatten)]
    pub dir: DirArg,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// The regions of a development cluster.
#[derive(Debug, Args)]
pub(crate) struct RegionArgs {
    /// Run a global database with these regions, such as east,west. The first begins as the primary. Region k, from
    /// 0, has its endpoints at PORT+100k and PORT+100k+1; every writer endpoint leads to the primary.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = region)]
    pub regions: Vec<String>,
    /// Simulated round-trip time between regions; a bare number is milliseconds [default: 0].
    #[arg(long, value_name = "DURATION", value_parser = duration::milliseconds)]
    pub region_latency: Option<Duration>,
    /// Stop when this `dev up`, which runs the first region, exits.
    #[arg(long, hide = true, value_name = "PID")]
    pub first_region: Option<u32>,
}

/// How well a development cluster is protected.
#[derive(Debug, Args)]
pub(crate) struct DevSecurity {
    /// Require TLS for HTTP from this machine too, and encrypt data at rest; it stays on for this directory.
    #[arg(long)]
    pub secure: bool,
    /// Mutual TLS between the processes [default: on for a new cluster].
    #[arg(long, value_enum, ignore_case = true, env = "SIXFOLD_DEV_TLS")]
    pub tls: Option<Switch>,
}

/// On or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    #[value(alias = "true", alias = "yes")]
    On,
    #[value(alias = "false", alias = "no")]
    Off,
}

/// Where a development cluster's backups go, and the backup that it starts from.
#[derive(Debug, Args)]
#[command(mut_group("TargetArgs", |group| group.requires("restore_from")))]
pub(crate) struct DevBackup {
    /// Back up to s3://BUCKET/PREFIX or file:///PATH, or `off` [default: the folder `backup` in --dir].
    #[arg(long, value_name = "URL", env = "SIXFOLD_BACKUP", value_parser = destination)]
    pub backup: Option<Destination>,
    /// How far back any moment can be restored [default: 7d].
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    pub backup_retention: Option<Duration>,
    /// Create the database from this backup: its latest point, or --to-time, --to-lsn or --snapshot.
    #[arg(long, value_name = "URL")]
    pub restore_from: Option<Location>,
    /// Name or id of the volume in that backup [default: main].
    #[arg(long, value_name = "VOLUME", requires = "restore_from")]
    pub restore_volume: Option<String>,
    #[command(flatten)]
    pub target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold dev serve before-drop --port 6000
  sixfold dev serve before-drop --stop

The cluster lasts until it is stopped or `dev up` ends; the volume stays.")]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    pub dir: DirArg,
    /// The volume.
    pub volume: String,
    /// Port of the writer endpoint.
    #[arg(long, required_unless_present = "stop", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Delete the cluster and keep the volume.
    #[arg(long, conflicts_with = "port")]
    pub stop: bool,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// A development cluster's storage nodes, and when they are replaced.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct DevNodes {
    /// Add a spare node to each zone (a3, b3, c3) to replace failed or drained nodes.
    #[arg(long)]
    pub spares: bool,
    /// Rebuild an unresponsive node's segments on other nodes of its zone after this long; a bare number is
    /// seconds [default: 5m].
    #[arg(long, value_name = "DURATION", value_parser = duration::seconds)]
    pub replace_after: Option<Duration>,
    /// Replace a node that is much slower than its peers after this long; a bare number is seconds
    /// [default: 15m].
    #[arg(long, value_name = "DURATION", value_parser = duration::seconds)]
    pub replace_slow_after: Option<Duration>,
    /// For tests: reach this node, or the control plane, through a proxy at this address.
    #[arg(long, hide = true, value_name = "NAME=ADDRESS", value_parser = name_value)]
    pub through: Vec<(String, String)>,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold dev kill c1                  simulate a crash
  sixfold dev kill primary             kill the current writer
  sixfold dev kill east                kill a whole region; east/c1 is one of its nodes
  sixfold dev kill b2 --signal STOP    simulate a hang; --signal CONT resumes it")]
pub(crate) struct KillArgs {
    #[command(flatten)]
    pub dir: DirArg,
    /// A node (a1 a2 b1 b2 c1 c2), an instance (local-1, local-2...), `router`, `control`, `agent`, `api`, or `primary`
    /// for the instance that is the writer now.
    pub name: String,
    /// Signal to send.
    #[arg(long, value_enum, ignore_case = true, default_value_t = SignalName::Kill)]
    pub signal: SignalName,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold dev start c1
  sixfold dev start east               every process of that region that is down
  sixfold dev start local-1 --no-wait

It does not wait while the process needs others that are down, or for a region's instances.")]
pub(crate) struct StartArgs {
    #[command(flatten)]
    pub dir: DirArg,
    /// A node (a1 a2 b1 b2 c1 c2), an instance (local-1, local-2...), `router`, `control`, `agent` or `api`.
    pub name: String,
    /// Return as soon as the process exists.
    #[arg(long)]
    pub no_wait: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:
  sixfold dev kill local-1 && sixfold dev wipe local-1 && sixfold dev start local-1")]
pub(crate) struct NameArgs {
    #[command(flatten)]
    pub dir: DirArg,
    /// A node (a1 a2 b1 b2 c1 c2) or an instance (local-1, local-2...).
    pub name: String,
}

/// Signals that `dev kill` sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "UPPER")]
pub(crate) enum SignalName {
    /// Kill immediately.
    #[value(alias = "SIGKILL", alias = "9")]
    Kill,
    /// Suspend.
    #[value(alias = "SIGSTOP")]
    Stop,
    /// Resume.
    #[value(alias = "SIGCONT")]
    Cont,
    /// Shut down cleanly.
    #[value(alias = "SIGTERM", alias = "15")]
    Term,
}
