//! Options and help of `sixfold agent`.

use std::path::PathBuf;

use clap::Args;
use input::{address, size};
use registry::AddressBlock;
use types::Az;

use crate::cli::security::ServiceTls;
use crate::cli::{FileArg, Supervised};

#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:
  sixfold agent --name host1 --az a --addresses 10.0.0.1 --control 10.0.0.1:7300 --dir /var/lib/sixfold/agent
  sixfold agent --config /etc/sixfold/agent.toml

The agent runs the instances and endpoints that `sixfold cluster` or the RDS API places on this host. They keep running
when it stops, and the next agent adopts them. `sixfold init` and `sixfold join` set it up.")]
pub(crate) struct AgentArgs {
    /// Host name, unique in the installation.
    #[arg(long, value_parser = name)]
    pub name: String,
    /// Availability zone, such as a or us-east-1a.
    #[arg(long, required = true, value_delimiter = ',')]
    pub az: Vec<Az>,
    /// This host's IP addresses or blocks, separated by commas. Each instance and endpoint gets an address of its
    /// own while one is free, and otherwise a port of its own.
    #[arg(long, required = true, value_name = "ADDRESS[/BITS]", value_delimiter = ',')]
    pub addresses: Vec<AddressBlock>,
    /// Control plane, as HOST:PORT or http://HOST:PORT; separate several with commas.
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse_servers)]
    pub control: String,
    /// Directory of the agent's state, and of its instances' caches and logs.
    #[arg(long)]
    pub dir: PathBuf,
    /// Directory of the CA that signs the identities of instances and the router; required with --tls.
    #[arg(long, value_name = "DIR")]
    pub ca: Option<PathBuf>,
    /// First of the ports for metrics and WAL streaming: one for the router, then two for each instance [default:
    /// any free ports].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub internal_ports: Option<u16>,
    /// Client authentication rules of the PostgreSQL instances, reloaded on reboot [default: passwords].
    #[arg(long, value_name = "FILE")]
    pub hba: Option<PathBuf>,
    /// Target size of each instance's page cache [default: four times its class's memory, and at least 8GB].
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    pub cache_size: Option<u64>,
    /// Memory for all instances with a class; one that does not fit is refused [default: 3/4 of the host's, and an
    /// instance that does not fit gets less].
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    pub instance_memory: Option<u64>,
    /// Run every cluster as --user. One cluster's superuser can then read the others' files.
    #[arg(long)]
    pub shared_user: bool,
    /// Operating system user, when started as root, of the clusters that have none of their own.
    #[arg(long, default_value = "postgres")]
    pub user: String,
    /// Operating system user of the router when started as root [default: root].
    #[arg(long, value_name = "USER")]
    pub router_user: Option<String>,
    /// The parent of --dir is a development cluster's directory.
    #[arg(long, hide = true)]
    pub dev: bool,
    #[command(flatten)]
    pub security: ServiceTls,
    #[command(flatten)]
    pub file: FileArg,
    #[command(flatten)]
    pub supervised: Supervised,
}

/// Parses the name of a host, cluster, instance or endpoint.
pub(crate) fn name(text: &str) -> Result<String, String> {
    let name = text.to_ascii_lowercase();
    match registry::is_resource_name(&name) {
        true => Ok(name),
        false => {
            Err("use 1 to 63 letters, digits or hyphens, not starting with a hyphen".to_owned())
        }
    }
}
