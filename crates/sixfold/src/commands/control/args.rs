//! Options and help of `sixfold control`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use input::{address, duration};

use crate::cli::{FileArg, Supervised};

/// Where the control plane listens by default.
pub(crate) const LISTEN_DEFAULT: &str = "127.0.0.1:7300";

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold control --listen 10.0.0.1:7300 --dir /var/lib/sixfold-control    one process, embedded store
  sixfold control --listen 10.0.0.1:7300 --dir /var/lib/sixfold-control \\
      --etcd http://10.0.0.1:2379,http://10.0.0.2:2379,http://10.0.0.3:2379
  sixfold control --config /etc/sixfold/control.toml

For high availability, use etcd and run one process on each of several hosts; they elect a leader. List all of
them in other commands: --control 10.0.0.1:7300,10.0.0.2:7300,10.0.0.3:7300.")]
pub(crate) struct ControlArgs {
    /// Data directory; holds the store unless --etcd is given.
    #[arg(long)]
    pub dir: PathBuf,
    /// Keep the store in etcd 3.4 or newer: http://HOST:PORT of each member, separated by commas.
    #[arg(long, value_name = "MEMBERS", value_parser = etcd_members)]
    pub etcd: Option<String>,
    /// Key prefix in etcd; each Sixfold cluster needs its own.
    #[arg(long, value_name = "PREFIX", default_value = "/sixfold", requires = "etcd")]
    pub etcd_prefix: String,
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
    #[command(flatten)]
    pub file: FileArg,
    #[command(flatten)]
    pub supervised: Supervised,
}

/// Parses etcd's members, which `etcdctl` takes with or without `http://`.
pub(crate) fn etcd_members(text: &str) -> Result<String, String> {
    let members = address::parse_servers(text)?;
    if let Some(host) = text
        .split(',')
        .map(address::without_http)
        .find(|member| !member.is_empty() && address::split(member).is_none())
    {
        return Err(format!("`{host}` has no port; etcd's default is 2379"));
    }
    Ok(members.split(',').map(|member| format!("http://{member}")).collect::<Vec<_>>().join(","))
}
