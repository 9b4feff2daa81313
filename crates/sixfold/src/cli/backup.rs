//! Options that say where backups go, and where a command finds them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use backup::Location;
use backup::bucket::{S3Settings, use_host_file};
use clap::Args;
use input::duration;
use registry::Client;

use super::master_key::MasterKeyArgs;
use super::{ClusterArgs, config_file};
use crate::commands::dev::layout::Layout;
use crate::commands::host::secrets::Backup;
use crate::output::say;

/// Default of `--backup-retention`.
pub(crate) const RETENTION_DEFAULT: Duration = Duration::from_secs(7 * 24 * 3600);
const RETENTION_MIN: Duration = Duration::from_secs(60);
/// An installation's S3 settings, beside its configuration files.
pub(crate) const S3_FILE: &str = "s3.json";
/// What commands say while backup is off.
pub(crate) const OFF: &str =
    "backup is off, so nothing can be restored; turn it on with `sixfold backup enable LOCATION`";

/// Has this process use the S3 settings beside a configuration file, whenever there are any.
pub(crate) fn use_settings_beside(config: &Path) {
    let config = std::path::absolute(config).unwrap_or_else(|_| config.to_owned());
    use_host_file(config.with_file_name(S3_FILE));
}

/// An installation's backup settings, apart from the location.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// How far back any moment can be restored [default: as before, or 7d].
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    pub backup_retention: Option<Duration>,
    /// File with S3's credentials, region and endpoint, as lines such as AWS_ACCESS_KEY_ID=...; - is standard input
    /// [default: this command's AWS_* variables].
    #[arg(long, value_name = "FILE")]
    s3_settings: Option<PathBuf>,
}

impl BackupArgs {
    pub fn is_empty(&self) -> bool {
        self.backup_retention.is_none() && self.s3_settings.is_none()
    }

    /// The settings in the file, or else in the environment. Of the same bucket, what they leave out stays as `known`.
    pub fn s3(&self, location: &Location, known: Option<&Backup>) -> anyhow::Result<S3Settings> {
        let Location::S3 { bucket, .. } = location else {
            ensure!(self.s3_settings.is_none(), "--s3-settings is only for an s3:// location");
            return Ok(S3Settings::default());
        };
        let is_same = |known: &&Backup| matches!(&known.location, Location::S3 { bucket: old, .. } if old == bucket);
        let (known, environment) =
            (known.filter(is_same).map(|known| &known.s3), S3Settings::from_environment());
        let settings = match (&self.s3_settings, known) {
            (Some(file), Some(known)) => read_settings(file)?.or(known),
            (Some(file), None) => {
                let given = read_settings(file)?;
                ensure!(
                    given.endpoint().is_some() || environment.endpoint().is_none(),
                    "AWS_ENDPOINT_URL is set, but not in {}; add it there, or unset it to use Amazon S3",
                    file.display()
                );
                given
            }
            // The shell may hold the operator's own key, or the RDS API's.
            (None, Some(known)) if self.backup_retention.is_some() => known.clone(),
            (None, Some(known)) => environment.or(known),
            (None, None) => environment,
        };
        settings.check().context(
            "S3's settings come from --s3-settings FILE, or from AWS_* variables, which sudo drops",
        )?;
        if self.s3_settings.is_none() && known.is_some_and(|known| *known != settings) {
            say("taking new S3 settings from this shell's AWS_* variables");
        }
        if settings.is_temporary() {
            say(
                "warning: credentials with AWS_SESSION_TOKEN expire; replace them in time with `sixfold backup enable`",
            );
        }
        settings.with_certificates_read()
    }
}

fn read_settings(file: &Path) -> anyhow::Result<S3Settings> {
    let path = if file == Path::new("-") { Path::new("/dev/stdin") } else { file };
    let text = config_file::read_text(path).map_err(anyhow::Error::msg)?;
    S3Settings::parse(&text).map_err(anyhow::Error::msg).with_context(|| file.display().to_string())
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
        self.cluster.use_s3_settings();
        self.cluster.install_master_keys()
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

    /// The installation's join file, if the command runs on one of its hosts.
    pub fn join_file(&self) -> Option<PathBuf> {
        self.config_file().map(|file| file.with_file_name("join.json")).filter(|file| file.exists())
    }

    /// Says that backup is off, and how to turn it on in this kind of cluster.
    fn backup_is_off(&self) -> String {
        match (self.join_file(), self.config_file().is_some() || self.control.is_some()) {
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
