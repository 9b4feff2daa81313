//! Options and help of `sixfold router`.

use std::num::NonZero;
use std::time::Duration;

use clap::Args;
use input::{address, duration};
use types::NodeId;

use crate::cli::security::ServiceTls;
use crate::cli::{FileArg, Supervised};
use admin::engines::EngineRef;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold router --control 10.0.0.1:7300 --writer 0.0.0.0:5432 --reader 0.0.0.0:5433
  sixfold router --control 10.0.0.1:7300 --writer 0.0.0.0:5432 \\
      --custom 0.0.0.0:5440=replica-3,replica-4
  sixfold router --config /etc/sixfold/router.toml

Clients connect to a router as they would to PostgreSQL; TLS, authentication and cancel requests pass through.
Routers keep no state, so you can run any number of them.")]
pub(crate) struct RouterArgs {
    /// Control plane, as HOST:PORT or http://HOST:PORT; separate several with commas.
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse_servers)]
    pub control: String,
    /// Volume whose instances receive the connections.
    #[arg(long, default_value = "main")]
    pub volume: String,
    /// Serve the endpoints that the control plane assigns to this host; `sixfold agent` starts such a router.
    #[arg(long, value_name = "NAME", value_parser = crate::commands::agent::args::name)]
    #[arg(conflicts_with_all = ["volume", "writer", "reader", "custom"])]
    pub host: Option<String>,
    /// For the Kubernetes operator: serve only this cluster, with a port for each endpoint.
    #[arg(long, hide = true, requires = "host", value_parser = crate::commands::agent::args::name)]
    pub cluster: Option<String>,
    /// Database engine of the volume, whose protocol the endpoints speak.
    #[arg(long, value_parser = crate::cli::engine::parser(), ignore_case = true, default_value_t)]
    pub engine: EngineRef,
    /// Address of the writer endpoint.
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse)]
    #[arg(required_unless_present_any = ["reader", "custom", "host"])]
    pub writer: Option<String>,
    /// In a global database, lead the writer endpoint to the primary region, wherever that is.
    #[arg(long)]
    pub global: bool,
    /// Address of the reader endpoint; each connection goes to the replica with the fewest sessions.
    #[arg(long, value_name = "ADDRESS", value_parser = address::parse)]
    pub reader: Option<String>,
    /// Send readers to the writer when no replica is healthy.
    #[arg(long)]
    pub reader_or_writer: bool,
    /// Send no new readers to a replica that lags by more than this; a bare number is milliseconds. Lag is
    /// rounded up to a power of two milliseconds.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration::milliseconds)]
    pub lag_limit: Duration,
    /// Add a custom endpoint for the named instances; may be repeated.
    #[arg(long, value_name = "ADDRESS=NAME,...", value_parser = custom)]
    pub custom: Vec<(String, Vec<String>)>,
    /// How long a new connection waits for an instance, as during a failover; a bare number is seconds.
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = duration::seconds)]
    pub hold: Duration,
    /// Maximum number of waiting connections; further ones get an error.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    pub hold_limit: usize,
    /// Maximum number of clients; further ones get an error [default: what the limit on open files allows].
    #[arg(long, value_name = "N")]
    pub max_connections: Option<NonZero<usize>>,
    /// Tell instances each client's address, for pg_hba.conf, logs and inet_client_addr(); needs --tls.
    #[arg(long)]
    pub forward_client_address: bool,
    /// Forward every session's bytes, instead of handing the client's socket to an instance on this host.
    #[arg(long, env = "SIXFOLD_NO_HANDOFF")]
    pub no_handoff: bool,
    /// Address for /metrics and /healthz.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0", value_parser = address::parse)]
    pub http: String,
    #[command(flatten)]
    pub security: ServiceTls,
    #[command(flatten)]
    pub file: FileArg,
    #[command(flatten)]
    pub supervised: Supervised,
}

fn custom(text: &str) -> Result<(String, Vec<String>), String> {
    let example = "such as 0.0.0.0:5440=replica-3,replica-4";
    let (listen, names) =
        text.split_once('=').ok_or_else(|| format!("expected ADDRESS=NAME,..., {example}"))?;
    let names: Vec<String> = names.split(',').map(|name| name.trim().to_owned()).collect();
    match names.iter().find(|name| name.parse::<NodeId>().is_err()) {
        Some(name) => Err(format!("`{name}` is not an instance name, such as replica-1")),
        None => Ok((address::parse(listen)?, names)),
    }
}
