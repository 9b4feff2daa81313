//! How a control process proves itself to etcd: a client certificate, a user's password, or both.

use std::path::PathBuf;
use std::sync::OnceLock;

use anyhow::{Context as _, ensure};

static INSTALLED: OnceLock<EtcdAccess> = OnceLock::new();

/// Files that are read whenever they are needed, so that they can be replaced while the process runs.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct EtcdAccess {
    /// For `https://` members: a directory with `ca.crt`, and `tls.crt` and `tls.key` if etcd asks for them.
    pub tls: Option<PathBuf>,
    /// An etcd user, and the file that holds its password.
    pub user: Option<(String, PathBuf)>,
}

impl EtcdAccess {
    /// Makes this the access of every etcd store that is opened from now on. The first call counts.
    pub fn install(self) {
        INSTALLED.get_or_init(|| self);
    }

    pub(super) fn installed() -> EtcdAccess {
        INSTALLED.get().cloned().unwrap_or_default()
    }

    /// Adds gauges with the expiry of the installed certificates.
    pub(crate) fn report_expiry(metrics: &telemetry::Metrics) {
        let Some(dir) = EtcdAccess::installed().tls else { return };
        for (file, subject, help) in [
            ("tls.crt", "certificate", "When this process's client certificate for etcd expires"),
            ("ca.crt", "ca", "When the first of etcd's trusted CAs expires"),
        ] {
            if dir.join(file).exists() {
                let name = format!("tls_etcd_{subject}_expiry_timestamp_seconds");
                telemetry::report_expiry(metrics, &name, help, dir.join(file));
            }
        }
    }

    /// The user's name and password.
    pub(super) fn login(&self) -> anyhow::Result<Option<(&str, String)>> {
        let Some((name, file)) = &self.user else { return Ok(None) };
        let text = std::fs::read_to_string(file)
            .with_context(|| format!("cannot read the etcd password from {}", file.display()))?;
        let password = text.trim_end_matches(['\r', '\n']);
        ensure!(!password.is_empty(), "{} is empty; put the etcd password there", file.display());
        Ok(Some((name, password.to_owned())))
    }
}
