//! Options and help of `sixfold control`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use input::{address, duration};
use types::VolumeId;

use crate::cli::backup::{Destination, destination, retention};
use crate::cli::security::{EtcdTls, ServiceTls};
use crate::cli::{FileArg, Supervised, group_size};

/// Where the control plane listens by default.
pub(crate) const LISTEN_DEFAULT: &str = "127.0.0.1:7300";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_help = "Examples:
  sixfold control --listen 10.0.0.1:7300 --dir /var/lib/sixfold-control    one process, embedded store
  sixfold control --listen 10.0.0.1:7300 --dir /var/lib/sixfold-control \\
      --etcd http://10.0.0.1:2379,http://10.0.0.2:2379,http://10.0.0.3:2379
  sixfold control --config /etc/sixfold/control.toml
  sixfold control recover --help    rebuild a lost or outdated store

For high availability, use etcd and run one process on each of several hosts; they elect a leader. List all of
them in other commands: --control 10.0.0.1:7300,10.0.0.2:7300,10.0.0.3:7300.")]
pub(crate) struct ControlArgs {
    #[command(subcommand)]
    pub command: Option<ControlCommand>,
    /// Data directory; holds the store unless --etcd is given.
    #[arg(long, required = true)]
    pub dir: Option<PathBuf>,
    /// Keep the store in etcd 3.4 or newer: http://HOST:PORT or https://HOST:PORT of each member, separated by
    /// commas.
    #[arg(long, value_name = "MEMBERS", value_parser = etcd_members)]
    pub etcd: Option<String>,
    /// Key prefix in etcd; each Sixfold cluster needs its own.
    #[arg(long, value_name = "PREFIX", default_value = "/sixfold", requires = "etcd")]
    pub etcd_prefix: String,
    #[command(flatten)]
    pub etcd_access: EtcdTls,
    /// Address to listen on.
    #[arg(long, value_name = "ADDRESS", default_value = LISTEN_DEFAULT, value_parser = address::parse)]
    pub listen: String,
    /// Address that other hosts connect to [default: same as --listen].
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse)]
    pub advertise: Option<String>,
    /// Rebuild an unresponsive node's segments on other nodes of its zone after this long; a bare number is
    /// seconds [default: 5m].
    #[arg(long, value_name = "DURATION", value_parser = duration::seconds)]
    pub replace_after: Option<Duration>,
    /// Replace a node that is much slower than its peers after this long; a bare number is seconds
    /// [default: 15m].
    #[arg(long, value_name = "DURATION", value_parser = duration::seconds)]
    pub replace_slow_after: Option<Duration>,
    /// Have the storage nodes back up every volume to s3://BUCKET/PREFIX or file:///PATH; they take S3's
    /// endpoint and credentials from their AWS_* variables [default: off].
    #[arg(long, value_name = "URL", value_parser = destination)]
    pub backup: Option<Destination>,
    /// How far back any moment can be restored [default: 7d].
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    pub backup_retention: Option<Duration>,
    #[command(flatten)]
    pub security: ServiceTls,
    #[command(flatten)]
    pub file: FileArg,
    #[command(flatten)]
    pub supervised: Supervised,
}

/// Parses etcd's members, which `etcdctl` takes with or without `http://`.
pub(crate) fn etcd_members(text: &str) -> Result<String, String> {
    if text.contains('@') {
        return Err("an etcd endpoint takes no user or password; use --etcd-user".to_owned());
    }
    let member = |given: &str| {
        let (scheme, host) = match given.split_at_checked("https://".len()) {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https://") => ("https", rest),
            _ => ("http", given),
        };
        let host = address::without_http(host);
        address::split(host)
            .ok_or_else(|| format!("`{host}` has no port; etcd's default is 2379"))?;
        Ok(format!("{scheme}://{}", address::parse(host)?))
    };
    let given = text.split([',', ' ']).filter(|given| !address::without_http(given).is_empty());
    match given.map(member).collect::<Result<Vec<_>, String>>()? {
        members if members.is_empty() => Err("no address is given; use HOST:PORT".to_owned()),
        members => Ok(members.join(",")),
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum ControlCommand {
    /// Rebuild a lost or outdated control store from the storage nodes.
    Recover(RecoverArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold control recover --config /etc/sixfold/control.toml --nodes 10.0.0.1:7401,10.0.0.2:7401 --dry-run
  sixfold control recover --config /etc/sixfold/control.toml --nodes 10.0.0.1:7401,10.0.0.2:7401
  sixfold control recover --dry-run      show what would be written, for the development cluster in ./sixfold-dev
  sixfold control recover --dir /tmp/demo

In an installation, each host has storage nodes on ports 7401 and 7402; name all of them if you can.
Stop every control process first, and leave the storage nodes running; those of a stopped development cluster are
started for you. Four of the six members of every protection group must answer, so a zone may be down. The command
changes nothing on the nodes and is safe to repeat. Running writers restart once the control plane is back.")]
pub(crate) struct RecoverArgs {
    /// A development cluster's directory, or the control plane's own [default: ./sixfold-dev, unless --nodes or
    /// --etcd is given].
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Storage nodes to ask, as HOST:PORT, separated by commas. Nodes that share a group with them are asked too.
    #[arg(long, visible_alias = "node", value_name = "ADDRESSES", value_delimiter = ',', value_parser = address::parse)]
    pub nodes: Vec<String>,
    /// The store is in etcd: http://HOST:PORT of each member, separated by commas.
    #[arg(long, value_name = "MEMBERS")]
    pub etcd: Option<String>,
    /// Key prefix in etcd [default: /sixfold].
    #[arg(long, value_name = "PREFIX")]
    pub etcd_prefix: Option<String>,
    #[command(flatten)]
    pub etcd_access: EtcdTls,
    /// Directory of an administrator's or a control process's identity.
    #[arg(long, value_name = "DIR", env = "SIXFOLD_TLS")]
    pub tls: Option<PathBuf>,
    /// Take --dir, --tls and the etcd options from the control plane's configuration file.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Show what would be written, and write nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Accept three members per group instead of four, when a zone and one more node are lost for good.
    #[arg(long)]
    pub read_quorum: bool,
    /// Give a volume this name; may be repeated.
    #[arg(long, value_name = "ID=NAME", value_parser = volume_name)]
    pub name: Vec<(VolumeId, String)>,
    /// Group size of volumes for which no node knows it [default: 10GB].
    #[arg(long, value_name = "SIZE", value_parser = group_size)]
    pub group_size: Option<u64>,
    /// Give up a volume: it is recorded as deleted, and its nodes erase what is left of it; may be repeated.
    #[arg(long, value_name = "ID")]
    pub delete_volume: Vec<VolumeId>,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

fn volume_name(text: &str) -> Result<(VolumeId, String), String> {
    let (id, name) =
        text.split_once('=').ok_or("expected ID=NAME, with an id as --dry-run prints it")?;
    let id = id.trim().parse().map_err(|error: types::NameError| error.to_string())?;
    Ok((id, name.trim().to_owned()))
}
