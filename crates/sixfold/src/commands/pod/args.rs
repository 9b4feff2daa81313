//! Options of `sixfold pod`. Only the operator gives them, and during an upgrade it is of the next release.

use std::path::PathBuf;

use clap::Args;
use input::{address, size};

#[derive(Debug, Args)]
#[command(after_help = "Example:
  sixfold pod --name shop-1 --control sixfold-control-0:7300 --dir /cache --tls /identity --server-certificate /server")]
pub(crate) struct PodArgs {
    /// Name of the instance's daemon.
    #[arg(long)]
    pub name: String,
    /// Control plane, as HOST:PORT; separate several with commas.
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse_servers)]
    pub control: String,
    /// Directory of the cache and the logs.
    #[arg(long)]
    pub dir: PathBuf,
    /// Directory of the instance's identity.
    #[arg(long, value_name = "DIR")]
    pub tls: PathBuf,
    /// Directory with the tls.crt and tls.key that clients get.
    #[arg(long, value_name = "DIR")]
    pub server_certificate: PathBuf,
    /// Target size of the page cache.
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    pub cache_size: Option<u64>,
}
