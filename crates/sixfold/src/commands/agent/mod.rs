//! `sixfold agent`: runs the instances and endpoints that the control plane assigns to this host.
//!
//! The `agent` crate decides. [`host`] carries it out, with [`children`] (processes), [`engines`] (command lines and
//! SQL) and [`clients`] (connections). [`domain`] and [`certificates`] keep the certificates that clients verify.

pub(crate) mod args;
mod certificates;
pub(crate) mod children;
mod clients;
pub(crate) mod domain;
mod host;
mod sql;

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use args::AgentArgs;
pub(crate) use host::ROUTER_NAME;
use registry::Client;

use super::service::{begin, follow};
use system::{private, signals};

/// Runs an agent until it is asked to stop. Its children go on.
pub(crate) fn run(mut args: AgentArgs) -> anyhow::Result<()> {
    begin("agent", &args.name, &args.file)?;
    tracing::debug!(?args, "effective options");
    ensure!(
        args.security.tls.is_some() == args.ca.is_some(),
        "give both --tls and --ca, or neither: the agent issues its instances' certificates"
    );
    args.security.install("admin")?;
    // Children have other working directories.
    let paths = [&mut args.ca, &mut args.hba, &mut args.security.audit_log].into_iter().flatten();
    for path in paths.chain([&mut args.dir]) {
        *path = std::path::absolute(&path).context("cannot find the current directory")?;
    }
    args.ca.as_deref().map(tls::Authority::open).transpose()?;
    let dir = args.dir.display();
    private::create_passage(&args.dir).with_context(|| format!("cannot create {dir}"))?;
    let lock = File::open(&args.dir).with_context(|| format!("cannot open {dir}"))?;
    ensure!(lock.try_lock().is_ok(), "another agent is running on {dir}; stop it first");
    signals::install()?;
    follow(&args.supervised, Duration::ZERO)?;
    let (control, files) = (Client::new(&args.control), agent::Files::new(&args.dir));
    let (ca, host) = (args.ca.clone().filter(|_| !args.dev), Arc::new(host::Host::new(args)?));
    if let Some(ca) = ca {
        domain::start(Arc::clone(&host), files.clone(), control.clone(), ca)?;
    }
    agent::start(control, host, files)?;
    tracing::info!("agent is running");
    signals::wait();
    tracing::info!("agent stopped; its instances and endpoints keep running");
    Ok(())
}
