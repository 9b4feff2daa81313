//! Options for TLS between processes and to etcd, and how they take effect.

use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;
use control::meta::etcd::EtcdAccess;
use installation::host::identity;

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
        identity::install(self.tls.as_deref(), self.audit_log.as_deref(), wanted)
    }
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
