//! Options that say where backups go, and where a command finds them.

use std::time::Duration;

use anyhow::Context as _;
use backup::Location;
use clap::Args;
use input::duration;
use registry::Client;

use super::ClusterArgs;
use super::master_key::MasterKeyArgs;
use crate::commands::dev::layout::Layout;

/// Default of `--backup-retention`.
pub(crate) const RETENTION_DEFAULT: Duration = Duration::from_secs(7 * 24 * 3600);
const RETENTION_MIN: Duration = Duration::from_secs(60);

/// The value of `--backup`: a location, or `off`.
#[derive(Clone, Debug)]
pub(crate) struct Destination(pub Option<Location>);

/// Parses `--backup`.
pub(crate) fn destination(text: &str) -> Result<Destination, String> {
    match ["off", "none", "false", "no"].contains(&text.to_ascii_lowercase().as_str()) {
        true => Ok(Destination(None)),
        false => text.parse().map(|location| Destination(Some(location))),
    }
}

/// Parses `--backup-retention`.
pub(crate) fn retention(text: &str) -> Result<Duration, String> {
    match duration::seconds(text)? {
        given if given < RETENTION_MIN => {
            Err(format!("`{text}` is less than a minute; give a unit, such as 7d"))
        }
        given => Ok(given),
    }
}

/// Selects a backup location and a cluster.
#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// Backup location, s3://BUCKET/PREFIX or file:///PATH [default: the cluster's own].
    #[arg(long, value_name = "URL")]
    pub from: Option<Location>,
    #[command(flatten)]
    pub cluster: ClusterArgs,
    #[command(flatten)]
    master_key: MasterKeyArgs,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

impl SourceArgs {
    /// Gives this process the master keys that were named, or else the cluster's.
    pub fn install_master_keys(&self) -> anyhow::Result<()> {
        self.master_key.install();
        self.cluster.install_master_keys()
    }

    /// The location given, or else the cluster's. From here on the process has the master keys for it.
    pub fn location(&self) -> anyhow::Result<Location> {
        self.install_master_keys()?;
        self.from.clone().map_or_else(|| self.cluster.backup_location(), Ok)
    }
}

impl ClusterArgs {
    /// Where the cluster's backups go. A development cluster need not be running.
    pub fn backup_location(&self) -> anyhow::Result<Location> {
        let url = match self.deployment()? {
            Some(address) => Client::new(&address).backup()?.config.map(|config| config.url),
            None => {
                let layout = Layout::new(&self.dir.dir)?;
                layout.require()?.backup_url(&layout)
            }
        };
        let off = "backup is off in this cluster; start `sixfold control` or `sixfold dev up` with --backup URL";
        url.context(off)?.parse().map_err(anyhow::Error::msg)
    }
}
