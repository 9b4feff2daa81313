//! Options and help of `sixfold cert`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use input::duration;
use tls::Identity;

use crate::cli::DirIsGiven;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold cert init control node/a1 instance/main/db1 router     a CA, `admin` and these, in ./sixfold-tls
  sixfold node --tls sixfold-tls/node-a1 ...                      each process gets its own directory
  sixfold status --tls sixfold-tls/admin --control 10.0.0.1:7300

Identities: node/NAME, instance/VOLUME/NAME, and control, router, operator (read-only), admin or etcd, each with an
optional /NAME. These commands change only files in --dir. Copy each identity's directory to its host after a change;
running processes pick it up within a second. To turn TLS on in a running cluster, see `sixfold cert mode --help`.

After `sixfold init` or `sixfold join`, each host has the CA and renews its certificates by itself.")]
pub(crate) struct CertArgs {
    #[command(subcommand)]
    pub command: CertCommand,
    #[command(flatten)]
    pub dir_is_given: DirIsGiven,
    /// Directory of the CA and its identities, or of a development cluster. If the default does not exist, a host
    /// of an installation uses /etc/sixfold-tls.
    #[arg(long, global = true, default_value = "./sixfold-tls")]
    pub dir: PathBuf,
    /// Print JSON.
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Create a CA, an administrator's identity, and any others.
    #[command(after_help = "Examples:
  sixfold cert init
  sixfold cert init --dir /root/sixfold-tls control node/a1 node/a2 instance/main/db1 router
  sixfold cert init --ca-cert intermediate.crt --ca-key intermediate.key")]
    Init {
        /// Identities to issue besides `admin`.
        identities: Vec<Identity>,
        #[command(flatten)]
        own: OwnCa,
        #[command(flatten)]
        issue: IssueOptions,
    },
    /// Issue certificates with new keys, for new or existing identities.
    #[command(after_help = "Examples:
  sixfold cert issue node/a3
  sixfold cert issue instance/orders/db4 --owner postgres --out /etc/sixfold-tls
  sixfold cert issue control/host1 --host 10.0.0.1 --valid-for 90d")]
    Issue {
        /// node/NAME, instance/VOLUME/NAME, control, router, operator, admin...
        #[arg(required = true)]
        identities: Vec<Identity>,
        #[command(flatten)]
        issue: IssueOptions,
    },
    /// Issue new certificates and keys for all identities in --dir that are not revoked.
    #[command(after_help = "Example:
  sixfold cert renew --valid-for 90d")]
    Renew(Validity),
    /// Revoke certificates; their open connections are closed too.
    #[command(after_help = "Examples:
  sixfold cert revoke operator/alice     every certificate issued for it so far
  sixfold cert revoke 5f:3a:09:c1        one certificate, by its serial number

`sixfold cert issue` gives a revoked identity a new, valid certificate.")]
    Revoke {
        /// Identities or serial numbers.
        #[arg(required = true, value_name = "IDENTITY|SERIAL")]
        certificates: Vec<String>,
    },
    /// List the identities in --dir and when they expire.
    #[command(after_help = "Example:
  sixfold cert list --json")]
    List,
    /// Replace the CAs of an installation, or the CA in --dir in three steps.
    #[command(
        after_help = "Examples, on any host that `sixfold init` or `sixfold join` has set up:
  sixfold cert rotate-ca             replace Sixfold's CA and etcd's on all hosts, while clients keep writing
  sixfold cert rotate-ca --ca-cert intermediate.crt --ca-key intermediate.key

All hosts must be up. If the command is interrupted, run it again, on any host.

In a deployment that was made by hand, copy the identities to all hosts after each of these steps:
  sixfold cert rotate-ca prepare     trust a new CA beside the old one
  sixfold cert rotate-ca switch      sign with the new CA, and renew every identity
  sixfold cert rotate-ca finish      stop trusting the old CA

If it is etcd's CA, also restart etcd's members, one at a time, after `prepare` and after `finish`."
    )]
    RotateCa(RotateArgs),
    /// Set whether processes accept and speak plaintext, to turn TLS on without downtime.
    #[command(after_help = "Examples:
  sixfold cert mode accept      accept both, connect in plaintext; then restart each process with --tls
  sixfold cert mode connect     accept both, connect with TLS
  sixfold cert mode require     TLS only; the default

After each step, copy the identities to all hosts before you take the next.")]
    Mode {
        /// The new mode.
        #[arg(value_enum)]
        mode: ModeName,
    },
}

#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    /// The step to take in --dir [default: all of them, on every host of the installation].
    #[arg(value_enum)]
    pub step: Option<Step>,
    #[command(flatten)]
    pub own: OwnCa,
    /// Sign etcd's certificates with this CA certificate instead of a new one; it must sign nothing else.
    #[arg(long, value_name = "FILE", requires = "etcd_ca_key", conflicts_with = "step")]
    pub etcd_ca_cert: Option<PathBuf>,
    /// Its private key, in PKCS #8 PEM.
    #[arg(long, value_name = "FILE", requires = "etcd_ca_cert", conflicts_with = "step")]
    pub etcd_ca_key: Option<PathBuf>,
    /// Confirm that the other regions of a global database trust the new CA.
    #[arg(long, conflicts_with = "step")]
    pub trusted_elsewhere: bool,
    #[command(flatten)]
    pub validity: Validity,
}

/// The operator's own CA.
#[derive(Debug, Args)]
pub(crate) struct OwnCa {
    /// Sign with this CA certificate instead of a new one; it may be an intermediate.
    #[arg(long, value_name = "FILE", requires = "ca_key")]
    pub ca_cert: Option<PathBuf>,
    /// Its private key, in PKCS #8 PEM; it is copied into --dir.
    #[arg(long, value_name = "FILE", requires = "ca_cert")]
    pub ca_key: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Validity {
    /// How long new certificates are valid.
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = validity)]
    pub valid_for: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct IssueOptions {
    #[command(flatten)]
    pub validity: Validity,
    /// Host name or address to include, for clients that check it, such as curl and Prometheus; may be repeated
    /// [default: those of the previous certificate].
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    pub host: Vec<String>,
    /// Put the identities' directories here instead of in --dir; later commands do not update them.
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Give the identities' files to this operating system user.
    #[arg(long, value_name = "USER")]
    pub owner: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Step {
    Prepare,
    Switch,
    Finish,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum ModeName {
    Accept,
    Connect,
    Require,
}

fn validity(text: &str) -> Result<Duration, String> {
    match duration::seconds(text)? {
        time if time < Duration::from_secs(1) => {
            Err("a certificate must be valid for at least 1s".to_owned())
        }
        time => Ok(time),
    }
}
