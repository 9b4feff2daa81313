//! What an operator says about backup, and the S3 settings that follow from that.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use backup::Location;
use backup::bucket::{S3Settings, use_host_file};
use system::say;

use super::values::Backup;
use crate::host::config_file;

/// Default of `--backup-retention`.
pub const RETENTION_DEFAULT: Duration = Duration::from_secs(7 * 24 * 3600);
/// An installation's S3 settings, beside its configuration files.
pub(crate) const S3_FILE: &str = "s3.json";

/// Has this process use the S3 settings beside a configuration file, whenever there are any.
pub fn use_settings_beside(config: &Path) {
    let config = std::path::absolute(config).unwrap_or_else(|_| config.to_owned());
    use_host_file(config.with_file_name(S3_FILE));
}

/// An installation's backup settings, apart from the location.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BackupOptions {
    /// How far back any moment can be restored; otherwise as before, or [`RETENTION_DEFAULT`].
    pub retention: Option<Duration>,
    /// The file with S3's settings, or `-` for standard input; otherwise they come from the environment.
    pub s3_settings: Option<PathBuf>,
}

impl BackupOptions {
    pub(crate) fn is_empty(&self) -> bool {
        self.retention.is_none() && self.s3_settings.is_none()
    }

    /// The settings in the file, or else in the environment. Of the same bucket, what they leave out stays as `known`.
    pub(crate) fn s3(
        &self,
        location: &Location,
        known: Option<&Backup>,
    ) -> anyhow::Result<S3Settings> {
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
            (None, Some(known)) if self.retention.is_some() => known.clone(),
            (None, Some(known)) => environment.or(known),
            (None, None) => environment,
        };
        settings.check().context(
            "S3's settings come from --s3-settings FILE, or from AWS_* variables, which sudo drops",
        )?;
        if self.s3_settings.is_none() && known.is_some_and(|known| *known != settings) {
            say("taking new S3 settings from this shell's AWS_* variables");
        }
        settings.with_certificates_read()
    }
}

fn read_settings(file: &Path) -> anyhow::Result<S3Settings> {
    let path = if file == Path::new("-") { Path::new("/dev/stdin") } else { file };
    let text = config_file::read_text(path).map_err(anyhow::Error::msg)?;
    S3Settings::parse(&text).map_err(anyhow::Error::msg).with_context(|| file.display().to_string())
}
