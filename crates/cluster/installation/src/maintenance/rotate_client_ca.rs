//! `sixfold dns rotate-ca`: replaces the CA that clients trust on every host (rule V272).
//!
//! Clients are updated between the steps, so the operator takes each by name. A step begins by giving every host what this one
//! has, and this host takes it first. So a repetition here completes it, and no host is ever two steps ahead of another.

use std::time::Duration;

use admin::{Terminal, wait_for};
use anyhow::{Context as _, bail, ensure};
use registry::Client;
use system::say;

use super::lock::Lock;
use crate::client::certificates::{CLIENT_CA_PATH, ClientCaStatus};
use crate::client::remote::RemoteHost;
use crate::host::identity::act_as_given;
use crate::host::local::LocalHost;
use crate::host::paths::Paths;
use crate::host::plan::Plan;
use crate::host::server_ca::{ServerCa, Stage};

const RENEWED_WITHIN: Duration = Duration::from_secs(120);

/// A step in replacing the CA for clients.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCaStep {
    /// Creates the new CA, which signs nothing yet.
    Prepare,
    /// Has it sign all certificates, and deletes the old key.
    Switch,
    /// Forgets the old CA.
    Finish,
}

/// Takes a step, or repeats the last one. Returns what the operator has to do next.
#[doc(hidden)]
pub fn rotate_client_ca(paths: &Paths, step: ClientCaStep) -> anyhow::Result<&'static str> {
    let local = LocalHost::read(paths)?;
    act_as_given(local.identity.as_deref(), None)?;
    let control = Client::new(&local.control);
    let (lock, mut hosts) = (Lock::take(&control)?, RemoteHost::all(&control)?);
    hosts.sort_by_key(|host| host.name != local.name);
    let ca = Plan::read(&paths.join_file())?.server_ca;
    let ca =
        ca.context("this host has no domain, and so no CA for clients; see `sixfold dns enable`")?;
    for host in &hosts {
        let status: ClientCaStatus =
            host.get(CLIENT_CA_PATH).context("every host must take part; nothing was changed")?;
        ensure!(
            ca.follows(&status.ca),
            "this host lacks the newest CA; run this command on {}",
            host.name
        );
    }
    let next = match (step, ca.stage()) {
        (ClientCaStep::Prepare, Stage::Switched) => {
            bail!("the last rotation is not complete; run `sixfold dns rotate-ca finish` first")
        }
        (ClientCaStep::Switch, Stage::Settled) => {
            bail!("there is no new CA; run `sixfold dns rotate-ca prepare` first")
        }
        (ClientCaStep::Finish, Stage::Prepared) => {
            bail!("the old CA still signs; run `sixfold dns rotate-ca switch` first")
        }
        (ClientCaStep::Prepare, Stage::Settled)
        | (ClientCaStep::Switch, Stage::Prepared)
        | (ClientCaStep::Finish, Stage::Switched) => Some(ca.advanced()?),
        _ => None,
    };
    for ca in std::iter::once(&ca).chain(&next) {
        lock.confirm()?;
        distribute(&hosts, ca).context("repeat this command to finish the step")?;
    }
    Ok(match step {
        ClientCaStep::Prepare => {
            "`sixfold dns ca` prints the old CA and the new one. Give that to every client, then run `sixfold dns rotate-ca switch`."
        }
        ClientCaStep::Switch => {
            "The servers have certificates from the new CA. Next, run `sixfold dns rotate-ca finish`."
        }
        ClientCaStep::Finish => {
            "`sixfold dns ca` prints only the new CA. Give that to every client: until then, it still trusts the old one.\n\
             Copy the join file again before you add a host."
        }
    })
}

/// Returns when every running server has loaded a certificate from the CA that signs.
fn distribute(hosts: &[RemoteHost], ca: &ServerCa) -> anyhow::Result<()> {
    for host in hosts {
        host.post::<()>(CLIENT_CA_PATH, ca)?;
    }
    // The old CA signs there, so nothing has changed for the servers.
    if ca.stage() == Stage::Prepared {
        return Ok(());
    }
    say("checking the servers' certificates");
    wait_for(RENEWED_WITHIN, &Terminal, || {
        for host in hosts {
            if let Some(instance) = host.get::<ClientCaStatus>(CLIENT_CA_PATH)?.outdated.first() {
                let host = &host.name;
                return Ok(Some(format!(
                    "{instance} has not loaded its new certificate; see the agent's log on {host}"
                )));
            }
        }
        Ok(None)
    })
}
