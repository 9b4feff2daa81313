//! `sixfold dns`: runs a name server, gives an installation its domain, and prints the CA of that domain's names.

pub(crate) mod args;
pub(crate) mod authority;
mod enable;

use anyhow::Context as _;
use args::{DnsArgs, DnsCommand};
use authority::ServerCa;
use registry::{Client, DbCluster, EndpointTarget};
use telemetry::Metrics;

use super::service::begin;
use super::services::paths::Paths;
use crate::output::print_result;
use system::privileges::{User, is_root};
use system::signals;

/// Runs the subcommand, or else a server until it is asked to stop.
pub(crate) fn run(args: DnsArgs) -> anyhow::Result<()> {
    match &args.command {
        Some(DnsCommand::Enable { domain, root }) => enable::run(&Paths::new(&root.root)?, domain),
        Some(DnsCommand::Ca(root)) => {
            let certificate = ServerCa::certificate_in(&Paths::new(&root.root)?.tls)?;
            print_result(&certificate.context(
                "this host has no domain; run the command on a host of the installation, after \
                 `sixfold dns enable DOMAIN`",
            )?)
        }
        None => serve(args),
    }
}

/// A line for each endpoint whose name leaves out listeners, and so may not survive the loss of a host.
pub(crate) fn port_warnings(cluster: &DbCluster) -> impl Iterator<Item = String> {
    cluster.endpoints.iter().filter_map(|endpoint| {
        let (name, port) = (cluster.dns_name(endpoint)?, cluster.dns_port(endpoint)?);
        let others = endpoint.listeners.iter().filter(|listener| listener.address.port() != port);
        let others: Vec<_> = others.map(|listener| listener.address.to_string()).collect();
        let remedy = match endpoint.target {
            EndpointTarget::Custom { .. } => "remove the endpoint and add it again",
            _ => "list those addresses in the connection string too",
        };
        (!others.is_empty()).then(|| {
            let others = others.join(" and ");
            format!("warning: {name} goes with port {port}, and leaves out {others}; {remedy}")
        })
    })
}

fn serve(args: DnsArgs) -> anyhow::Result<()> {
    let (Some(domain), Some(listen), Some(control), Some(dir)) =
        (args.domain, args.listen, args.control, args.dir)
    else {
        unreachable!("the command line requires them");
    };
    begin("dns", "dns", &args.file)?;
    let server = dns::Server::bind(listen)?;
    if let Some(user) = args.user.filter(|_| is_root()) {
        User::find(&user)?.become_for_good()?;
    }
    args.security.install("operator")?;
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    signals::install()?;
    let metrics = Metrics::new("dns", "dns");
    let _http = telemetry::serve_http(&args.http, &metrics, Default::default())?;
    let config = dns::Config::new(domain.clone(), args.servers, args.router_port, dir);
    server.start(config, Client::new(&control), &metrics)?;
    tracing::info!(%domain, address = %listen, "serving DNS");
    signals::wait();
    Ok(())
}
