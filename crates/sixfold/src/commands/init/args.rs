//! Options and help of `sixfold init`, and those that it shares with `sixfold join`.

use std::net::IpAddr;

use backup::Location;
use clap::Args;
use registry::{AddressBlock, Domain};
use types::Az;

use crate::cli::backup::BackupArgs;
use crate::cli::master_key::MasterKeyArgs;
use crate::commands::services::args::RootArg;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold init --hosts 10.0.0.1,10.0.0.2,10.0.0.3
  sixfold init --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --domain db.example.com
  sixfold init --hosts 10.0.0.1,10.0.1.1,10.0.2.1 --zones us-east-1a,us-east-1b,us-east-1c
  sixfold init --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --encrypt --backup s3://backups/prod --s3-settings s3.env

Creates the certificate authorities and this host's configuration, starts its services, and writes the file that
`sixfold join` needs on the other hosts. Running it again completes an interrupted setup and keeps existing files.")]
pub(crate) struct InitArgs {
    /// IP addresses of the first three hosts, one in each zone, separated by commas; this host is one of them.
    #[arg(long, required = true, value_name = "ADDRESS", value_delimiter = ',')]
    pub hosts: Vec<IpAddr>,
    /// Their availability zones, in the same order.
    #[arg(long, value_name = "AZ", value_delimiter = ',', default_value = "a,b,c")]
    pub zones: Vec<Az>,
    /// Give endpoints and instances DNS names below this domain, which these hosts then serve, and certificates for them.
    #[arg(long)]
    pub domain: Option<Domain>,
    #[command(flatten)]
    pub secrets: SecretArgs,
    #[command(flatten)]
    pub setup: SetupArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SecretArgs {
    /// Back up every volume to s3://BUCKET/PREFIX, or to file:///PATH on a file system that all hosts share [default:
    /// off until `sixfold backup enable`].
    #[arg(long, value_name = "URL")]
    pub backup: Option<Location>,
    #[command(flatten)]
    pub backup_settings: BackupArgs,
    /// Encrypt storage and backups with a new master key; --master-key-file or --master-key-command use yours instead
    /// [default: off until `sixfold key enable`].
    #[arg(long)]
    pub encrypt: bool,
    #[command(flatten)]
    pub master_key: MasterKeyArgs,
}

/// How to set up this host.
#[derive(Debug, Args)]
pub(crate) struct SetupArgs {
    /// This host's IP address [default: the one of the first three hosts' that it has].
    #[arg(long)]
    pub address: Option<IpAddr>,
    /// More addresses or blocks of this host, so that a cluster's endpoints and instances can share one port.
    #[arg(long, value_name = "ADDRESS[/BITS]", value_delimiter = ',')]
    pub more_addresses: Vec<AddressBlock>,
    /// Run the services under `sixfold services run`, even if this host has systemd.
    #[arg(long)]
    pub no_systemd: bool,
    /// Only write the files; run the command again without this option to start the services.
    #[arg(long)]
    pub no_start: bool,
    #[command(flatten)]
    pub root: RootArg,
}
