//! Options for TLS between processes and to etcd, and how they take effect.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Args;
use control::meta::etcd::EtcdAccess;
use tls::{Credentials, Role};

use super::config_file;

/// A service's identity and audit log.
#[derive(Clone, Debug, Args)]
pub(crate) struct ServiceTls {
    /// Directory of this process's identity, from `sixfold cert issue`; changes take effect without a restart
    /// [default: no encryption and no authentication].
    #[arg(long, value_name = "DIR", env = "SIXFOLD_TLS")]
    pub tls: Option<PathBuf>,
    /// Append administrative changes and refusals to this file as JSON lines, besides logging them.
    #[arg(long, value_name = "FILE")]
    pub audit_log: Option<PathBuf>,
}

impl ServiceTls {
    /// Opens the audit log and installs the credentials, which must be those of `wanted`: an identity, or a role
    /// with any name.
    pub fn install(&self, wanted: &str) -> anyhow::Result<()> {
        if let Some(file) = &self.audit_log {
            tls::audit::open(file, wanted)?;
        }
        let Some(dir) = &self.tls else {
            tracing::warn!(
                "TLS is off: anyone who reaches this process's ports can read and destroy data; \
                 see `sixfold cert --help` to turn it on"
            );
            return Ok(());
        };
        let credentials = load(dir)?;
        let found = credentials.identity();
        // An administrator may run an instance on any volume.
        let is_admins = found.role() == Role::Admin && wanted.starts_with("instance/");
        ensure!(
            found.to_string() == wanted || found.role().as_str() == wanted || is_admins,
            "{} holds the identity {found}, but this process needs {wanted}; create it with \
             `sixfold cert issue {wanted}`",
            dir.display()
        );
        let now = credentials.snapshot();
        let (mode, expires) = (now.mode(), now.certificate().expires());
        tracing::info!(identity = %found, mode = mode.as_str(), expires, "TLS is on");
        if mode.accepts_plaintext() {
            tracing::warn!("plaintext is still accepted; finish with `sixfold cert mode require`");
        }
        credentials.watch()?;
        tls::install(credentials);
        Ok(())
    }
}

fn load(dir: &Path) -> anyhow::Result<std::sync::Arc<Credentials>> {
    let dir = std::path::absolute(dir).context("cannot find the current directory")?;
    let credentials = Credentials::load(&dir).context("cannot load the TLS identity")?;
    credentials.check_own()?;
    Ok(credentials)
}

/// Makes an administrative command use the identity in `dir`, unless it has one already.
pub(crate) fn act_as(dir: &Path) -> anyhow::Result<()> {
    if tls::installed().is_none() {
        let credentials = load(dir)?;
        credentials.watch()?;
        tls::install(credentials);
    }
    Ok(())
}

/// [`act_as`] the identity that was given, or else the one that a service's configuration file leads to: `admin` or
/// `operator` beside the service's own, if this user can read it.
pub(crate) fn act_as_given(dir: Option<&Path>, config: Option<&Path>) -> anyhow::Result<()> {
    let (None, Some(file)) = (dir, config) else { return dir.map_or(Ok(()), act_as) };
    let keys = config_file::read(file).map_err(anyhow::Error::msg)?;
    let Some(own) = keys.get("tls").and_then(config_file::plain).map(PathBuf::from) else {
        return Ok(());
    };
    let beside = own.parent().and_then(|parent| std::fs::read_dir(parent).ok());
    let beside = beside.into_iter().flatten().flatten().map(|entry| entry.path());
    let of_person = |dir: PathBuf| {
        let role = Credentials::load(&dir).ok()?.identity().role();
        matches!(role, Role::Admin | Role::Operator).then_some((dir != own, role, dir))
    };
    // The file's own if it is a person's, then an administrator's.
    let (.., dir) = beside.filter_map(of_person).min().with_context(|| {
        format!(
            "this cluster uses TLS, and there is no admin or operator identity beside {} that this \
             user can read; run this as root, or name yours with --tls DIR",
            own.display()
        )
    })?;
    act_as(&dir)
}

/// How to reach etcd securely.
#[derive(Clone, Debug, Args)]
pub(crate) struct EtcdTls {
    /// For https:// members of etcd: a directory with etcd's CA in ca.crt, and a client certificate in tls.crt
    /// and tls.key if etcd asks for one.
    #[arg(long, value_name = "DIR")]
    pub etcd_tls: Option<PathBuf>,
    /// Log in to etcd as this user.
    #[arg(long, value_name = "NAME")]
    pub etcd_user: Option<String>,
    /// File that holds the etcd user's password.
    #[arg(long, value_name = "FILE")]
    pub etcd_password_file: Option<PathBuf>,
}

impl EtcdTls {
    /// Has every connection to etcd use these.
    pub fn install(&self) -> anyhow::Result<()> {
        ensure!(
            self.etcd_user.is_some() == self.etcd_password_file.is_some(),
            "give both --etcd-user and --etcd-password-file, or neither"
        );
        let mut access = EtcdAccess::default();
        access.tls.clone_from(&self.etcd_tls);
        access.user = self.etcd_user.clone().zip(self.etcd_password_file.clone());
        access.install();
        Ok(())
    }
}
