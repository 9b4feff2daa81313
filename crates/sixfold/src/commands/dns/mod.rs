//! `sixfold dns`: runs a name server, gives an installation its domain, and prints or replaces the CA of that domain's names.

pub(crate) mod args;

use anyhow::Context as _;
use args::{DnsArgs, DnsCommand, Step};
use installation::host::{Paths, client_ca};
use installation::maintenance::{ClientCaStep, enable_domain, rotate_client_ca};
use registry::Client;
use telemetry::Metrics;

use super::service::begin;

use crate::output::print_result;
use system::privileges::{User, is_root};
use system::signals;

/// Runs the subcommand, or else a server until it is asked to stop.
pub(crate) fn run(args: DnsArgs) -> anyhow::Result<()> {
    match &args.command {
        Some(DnsCommand::Enable { domain, root }) => {
            print_result(&enable_domain(&Paths::new(&root.root)?, domain)?)
        }
        Some(DnsCommand::Ca(root)) => {
            let certificate = client_ca(&Paths::new(&root.root)?)?;
            let why = if root.root.join("etc/sixfold/agent.toml").exists() {
                "this installation has no domain, and so no CA for clients; run `sixfold dns enable DOMAIN` first"
            } else {
                "this machine is not a host of an installation; run the command on one of the hosts"
            };
            print_result(&certificate.context(why)?)
        }
        Some(DnsCommand::RotateCa { step, root }) => {
            let step = match step {
                Step::Prepare => ClientCaStep::Prepare,
                Step::Switch => ClientCaStep::Switch,
                Step::Finish => ClientCaStep::Finish,
            };
            print_result(rotate_client_ca(&Paths::new(&root.root)?, step)?)
        }
        None => serve(args),
    }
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
    durable::create_dir_all(&dir)?;
    signals::install()?;
    let metrics = Metrics::new("dns", "dns");
    let _http = telemetry::serve_http_as_job(&args.http, &metrics, Default::default(), &[])?;
    let config = dns::Config::new(domain.clone(), args.servers, args.router_port, dir);
    server.start(config, Client::new(&control), &metrics)?;
    tracing::info!(%domain, address = %listen, "serving DNS");
    signals::wait();
    Ok(())
}
