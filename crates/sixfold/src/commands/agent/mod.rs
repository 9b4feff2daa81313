//! `sixfold agent`: runs the instances and endpoints that the control plane assigns to this host.

pub(crate) mod args;

use std::time::Duration;

use anyhow::ensure;
use args::AgentArgs;
use installation::runner::{AgentOptions, start_agent};
use system::signals;

use super::service::{begin, follow};

/// Runs an agent until it is asked to stop. Its children go on.
pub(crate) fn run(args: AgentArgs) -> anyhow::Result<()> {
    begin("agent", &args.name, &args.file)?;
    tracing::debug!(?args, "effective options");
    ensure!(
        args.security.tls.is_some() == args.ca.is_some(),
        "give both --tls and --ca, or neither: the agent issues its instances' certificates"
    );
    args.security.install("admin")?;
    signals::install()?;
    follow(&args.supervised, Duration::ZERO)?;
    let development = args.dev.then(|| local::around_agent(&args.dir)).transpose()?;
    let _lock = start_agent(options(args), development)?;
    tracing::info!("agent is running");
    signals::wait();
    tracing::info!("agent stopped; its instances and endpoints keep running");
    Ok(())
}

fn options(args: AgentArgs) -> AgentOptions {
    let mut options = AgentOptions::default();
    options.name = args.name;
    options.az = args.az;
    options.addresses = args.addresses;
    options.control = args.control;
    options.dir = args.dir;
    options.ca = args.ca;
    options.internal_ports = args.internal_ports;
    options.hba = args.hba;
    options.cache_size = args.cache_size;
    options.user = args.user;
    options.shared_user = args.shared_user;
    options.instance_memory = args.instance_memory;
    options.router_user = args.router_user;
    options.audit_log = args.security.audit_log;
    options.supervisor = args.supervised.supervisor;
    options
}
