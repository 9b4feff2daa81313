//! Options that say where backups go, and where a command finds them.

use std::path::PathBuf;
use std::time::Duration;

use admin::backups::{OFF, Retention};
use anyhow::Context as _;
use backup::Location;
use clap::Args;
use input::duration;
use installation::host::{BackupOptions, use_settings_beside};
use local::Layout;
use registry::Client;

use super::ClusterArgs;
use super::master_key::MasterKeyArgs;
use crate::output::say;

const RETENTION_MIN: Duration = Duration::from_secs(60);
/// An installation's backup settings, apart from the location.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// How far back any moment can be restored [default: as before, or 7d].
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    backup_retention: Option<Duration>,
    /// File with S3's credentials, region and endpoint, as lines such as AWS_ACCESS_KEY_ID=...; - is standard input
    /// [default: this command's AWS_* variables].
    #[arg(long, value_name = "FILE")]
    s3_settings: Option<PathBuf>,
}

impl BackupArgs {
    pub fn options(&self) -> BackupOptions {
        let mut options = BackupOptions::default();
        options.retention = self.backup_retention;
        options.s3_settings.clone_from(&self.s3_settings);
        options
    }
}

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

/// Parses the retention of one cluster or volume.
pub(crate) fn own_retention(text: &str) -> Result<Retention, String> {
    if text.eq_ignore_ascii_case("default") {
        Ok(Retention::Default)
    } else {
        retention(text).map(Retention::Own)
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
    /// Gives this process the master keys that were named, or else the cluster's, and this host's S3 settings.
    pub fn install_master_keys(&self) -> anyhow::Result<()> {
        self.master_key.install();
        self.cluster.prepare_for_backup()
    }

    /// The location given, or else the cluster's. From here on the process has the master keys for it.
    pub fn location(&self) -> anyhow::Result<Location> {
        self.install_master_keys()?;
        self.from.clone().map_or_else(|| self.cluster.backup_location(), Ok)
    }
}

impl ClusterArgs {
    fn use_s3_settings(&self) {
        self.config_file().iter().for_each(|file| use_settings_beside(file));
    }

    /// Gives this process the cluster's master keys and this host's S3 settings.
    pub fn prepare_for_backup(&self) -> anyhow::Result<()> {
        self.use_s3_settings();
        self.install_master_keys()
    }

    /// The installation's join file, if the command runs on one of its hosts.
    pub fn join_file(&self) -> Option<PathBuf> {
        self.config_file().map(|file| file.with_file_name("join.json")).filter(|file| file.exists())
    }

    /// Says that backup is off, and how to turn it on in this kind of cluster.
    pub fn backup_is_off(&self) -> String {
        match (self.join_file(), self.config_file().is_some() || self.named_control().is_some()) {
            (Some(_), _) => OFF.to_owned(),
            (None, true) => format!(
                "{OFF}, or without `sixfold init`, start `sixfold control` with --backup URL"
            ),
            (None, false) => {
                "backup is off in this cluster; start `sixfold dev up` with --backup URL".to_owned()
            }
        }
    }

    /// Warns if the cluster has no backup.
    pub fn warn_if_backup_is_off(&self, control: &Client) {
        if control.backup().is_ok_and(|state| state.config.is_none()) {
            say(&format!("warning: {}", self.backup_is_off()));
        }
    }

    /// Where the cluster's backups go. A development cluster need not be running.
    pub fn backup_location(&self) -> anyhow::Result<Location> {
        self.use_s3_settings();
        let url = match self.deployment()? {
            Some(address) => Client::new(&address).backup()?.config.map(|config| config.url),
            None => {
                let layout = Layout::new(&self.dir.dir)?;
                layout.require()?.backup_url(&layout)
            }
        };
        url.with_context(|| self.backup_is_off())?.parse().map_err(anyhow::Error::msg)
    }
}
