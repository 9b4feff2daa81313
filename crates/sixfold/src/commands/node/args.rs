//! Options and help of `sixfold node` and its subcommands.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use input::{address, duration, size};
use types::{Az, NodeId};

use crate::cli::master_key::MasterKeyArgs;
use crate::cli::security::ServiceTls;
use crate::cli::{ClusterArgs, FileArg, ListArgs, Supervised};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_help = "Examples:
  sixfold node list
  sixfold node --config /etc/sixfold/node-host1-1.toml
  sixfold node --name host1-1 --az us-east-1a --listen 10.0.0.11:7401 --control 10.0.0.1:7300 --dir /var/lib/sixfold")]
// Required options are `Option`s because a subcommand needs none of them.
pub(crate) struct NodeArgs {
    #[command(subcommand)]
    pub command: Option<NodeCommand>,
    /// Node name, unique in the cluster.
    #[arg(long, required = true)]
    pub name: Option<NodeId>,
    /// Availability zone, such as a or us-east-1a.
    #[arg(long, required = true)]
    pub az: Option<Az>,
    /// Address to listen on.
    #[arg(long, value_name = "ADDRESS", required = true, value_parser = address::parse)]
    pub listen: Option<String>,
    /// Address that other hosts connect to [default: same as --listen].
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse)]
    pub advertise: Option<String>,
    /// Control plane, as HOST:PORT or http://HOST:PORT; separate several with commas.
    #[arg(long, value_name = "ADDRESS", required = true, value_parser = address::parse_servers)]
    pub control: Option<String>,
    /// Data directory.
    #[arg(long, required = true)]
    pub dir: Option<PathBuf>,
    #[command(flatten)]
    pub master_key: MasterKeyArgs,
    /// Address for /metrics, /healthz and `sixfold segment verify`.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0", value_parser = address::parse)]
    pub http: String,
    /// Simulated round-trip time between zones; a bare number is milliseconds.
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = duration::milliseconds)]
    pub az_latency: Duration,
    /// Log to keep after it has been flushed to page files, for peers that need to catch up; eight times as much while one is away or behind [default: 128MB].
    #[arg(long, value_name = "SIZE", env = "SIXFOLD_LOG_RETAIN", value_parser = size::parse)]
    pub log_retain: Option<u64>,
    /// Budget for resident memory, at least 256MB; writers are throttled while unflushed log fills its share [default: 400MB].
    #[arg(long, value_name = "SIZE", env = "SIXFOLD_NODE_MEMORY", value_parser = size::parse)]
    pub memory: Option<u64>,
    /// Address on which it serves other regions, once a global database needs that [default: any free port of
    /// the host in --listen].
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse)]
    pub replication_listen: Option<String>,
    /// Address that other regions connect to [default: that port, on the host that other nodes connect to].
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse)]
    pub replication_advertise: Option<String>,
    /// Disk space for log that a secondary region has not confirmed; beyond it, that region is seeded again
    /// [default: 10GB].
    #[arg(long, value_name = "SIZE", env = "SIXFOLD_REPLICATION_HOLD", value_parser = size::parse)]
    pub replication_hold: Option<u64>,
    /// Disk space for log that waits for the backup's bucket; beyond it, the backup has a gap [default: 10GB].
    #[arg(long, value_name = "SIZE", env = "SIXFOLD_BACKUP_HOLD", value_parser = size::parse)]
    pub backup_hold: Option<u64>,
    /// For benchmarks: disable flushing, compaction and garbage collection.
    #[arg(long, hide = true, env = "SIXFOLD_HOLD_BACKGROUND")]
    pub hold_background: bool,
    /// Verify all stored data once per interval; a bare number is seconds [default: 7d].
    #[arg(long, value_name = "DURATION", value_parser = duration::seconds)]
    #[arg(env = "SIXFOLD_SCRUB_INTERVAL", hide_env = true)]
    pub scrub_interval: Option<Duration>,
    /// For tests: flush a segment to a page file when it holds this much in memory.
    #[arg(long, hide = true, env = "SIXFOLD_FLUSH_SIZE", value_parser = size::parse)]
    pub flush_size: Option<u64>,
    /// For tests: size of a log file.
    #[arg(long, hide = true, env = "SIXFOLD_LOG_FILE_SIZE", value_parser = size::parse)]
    pub log_file_size: Option<u64>,
    #[command(flatten)]
    pub security: ServiceTls,
    #[command(flatten)]
    pub file: FileArg,
    #[command(flatten)]
    pub supervised: Supervised,
}

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the storage nodes with their state and segment counts.
    #[command(after_help = "Examples:
  sixfold node list                          the development cluster in ./sixfold-dev
  sixfold node list --json | jq '.nodes[] | select(.state != \"up\")'
  sixfold node list --control 10.0.0.1:7300  a deployment

state    up (its store is open), starting, failing (it has ended with an error or keeps restarting),
         full (no free disk space), suspect (much slower than its peers) or silent (no heartbeat)
duty     serving, draining or lost (being replaced)
filling  segments that the node is still copying from its peers")]
    List(ListArgs),
    /// Wait until every copy has caught up, so that a zone can be restarted safely.
    #[command(after_help = "Examples:
  sixfold node wait && systemctl restart 'sixfold-node@*'   rolling restart, one zone at a time
  sixfold node wait --timeout 1m                            exit status 1 if a copy still lags by then

A copy has caught up when its node is up, answers the writer, and has everything that any copy had when the wait began.
Once all have, writes continue while one zone is down.")]
    Wait(WaitArgs),
    /// Move all segments off a running node to other nodes of its zone.
    #[command(after_help = "Examples:
  sixfold node drain b1                move its segments and assign it no new ones
  sixfold node drain b1 --cancel       stop moving and return the node to service

Reads and writes continue. The command returns when the node is empty; interrupting it does not stop the drain.")]
    Drain(DrainArgs),
    /// Rebuild a failed node's segments on other nodes of its zone now.
    #[command(after_help = "Examples:
  sixfold node replace c2              its disk is lost: rebuild its segments
  sixfold node drain c2 --cancel       return it to service

An unresponsive node is replaced automatically after `sixfold control --replace-after`. If a replaced node
comes back, it deletes the segments that have moved.")]
    Replace(ReplaceArgs),
    /// Show how full and busy the nodes are and which segments move, or pause the balancer.
    #[command(after_help = "Examples:
  sixfold node balance                 the disks, the moves under way and those that come next
  sixfold node balance --pause         begin no more moves; repairs and drains go on
  sixfold node balance --resume
  sixfold node balance --json | jq '.moving | length'

The balancer moves segments within a zone: off a disk that is nearly full (full) or much fuller than the others (space),
off a node that stays much busier (load), and onto new nodes (spread). It waits while any copy is being repaired.
It is on in a new installation, and paused in one that was upgraded from 0.3.0 or earlier.")]
    Balance(BalanceArgs),
}

#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Give up after this long; a bare number is seconds.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration::seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Node name.
    pub name: NodeId,
    /// Cancel a drain or a replacement.
    #[arg(long)]
    pub cancel: bool,
    #[command(flatten)]
    pub to: ListArgs,
}

#[derive(Debug, Args)]
pub(crate) struct BalanceArgs {
    /// Begin no more moves. Those under way are finished.
    #[arg(long, conflicts_with = "resume")]
    pub pause: bool,
    /// Begin moves again.
    #[arg(long)]
    pub resume: bool,
    #[command(flatten)]
    pub to: ListArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ReplaceArgs {
    /// Node name.
    pub name: NodeId,
    #[command(flatten)]
    pub to: ListArgs,
}
