//! Restarts services through the installation without losing a quorum: one host at a time, and only while the same
//! service runs on all the others.

use std::time::Duration;

use admin::nodes::{Survey, until_caught_up};
use admin::{Terminal, wait_for};
use anyhow::{Context as _, bail};
use registry::{Client, NodeInfo};
use system::say;

use super::lock::Lock;
use crate::client::remote::{self, RemoteHost};
use crate::client::report::{ROUTER, Restart, ServiceReport, ServiceState};

/// The order of an upgrade: what answers requests comes before what sends them.
const KINDS: [&str; 8] = ["host", "etcd", "control", "node", "api", "dns", "agent", ROUTER];
/// The services without which on two hosts nothing can fail over.
pub(crate) const QUORUMS: [&str; 2] = ["etcd", "control"];
const BACK_WITHIN: Duration = Duration::from_secs(120);
/// A node may be restarting, as after an interrupted command.
const NODES_UP_WITHIN: Duration = Duration::from_secs(15);
/// How long copies may take to catch up.
pub(crate) const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(600);

/// Restarts the services that `wanted` chooses, and returns when each of them is back. Returns how many there were.
pub(crate) fn restart_services(
    control: &Client,
    hosts: &[RemoteHost],
    wanted: impl Fn(&RemoteHost, &ServiceReport) -> bool,
) -> anyhow::Result<usize> {
    let lock = Lock::take(control)?;
    let mut chosen = Vec::new();
    for (host, report) in hosts.iter().zip(remote::reports(hosts)) {
        let mut services = report?.services;
        services.retain(|service| wanted(host, service));
        chosen.push((host, services));
    }
    let mut count = 0;
    for kind in KINDS {
        let before = count;
        for (host, services) in &chosen {
            let names = services.iter().filter(|service| service.kind() == kind);
            let names: Vec<&str> = names.map(|service| service.name.as_str()).collect();
            if names.is_empty() {
                continue;
            }
            wait_until_dispensable(control, hosts, host, kind)?;
            lock.confirm()?;
            say(&format!("{}: restarting {}", host.name, names.join(" and ")));
            restart(host, &names)?;
            count += names.len();
        }
        if kind == "node" && count > before {
            until_caught_up(control, CAUGHT_UP_WITHIN, &Terminal)?;
        }
    }
    // The last restart may have been the control plane's.
    lock.confirm()?;
    Ok(count)
}

/// Fails unless each chosen storage node that holds segments is up.
pub(crate) fn check_nodes(
    control: &Client,
    is_chosen: impl Fn(&NodeInfo) -> bool,
) -> anyhow::Result<()> {
    wait_for(NODES_UP_WITHIN, &Terminal, || {
        let mut nodes = control.topology()?.nodes;
        nodes.retain(|node| node.segments > 0 && is_chosen(node));
        let survey = Survey::take(control)?;
        let checked = nodes.iter().try_for_each(|node| survey.check_up(node.name.as_str()));
        Ok(checked.err().map(|error| error.to_string()))
    })
}

/// Waits until the other hosts can do without this host's services of one kind.
fn wait_until_dispensable(
    control: &Client,
    hosts: &[RemoteHost],
    host: &RemoteHost,
    kind: &str,
) -> anyhow::Result<()> {
    if kind == "node" {
        return until_caught_up(control, CAUGHT_UP_WITHIN, &Terminal);
    }
    wait_for_others(hosts, host, kind)
        .with_context(|| format!("{kind} on {} cannot be restarted safely", host.name))
}

/// Waits until the service of this name runs on every other host that has one.
fn wait_for_others(hosts: &[RemoteHost], host: &RemoteHost, name: &str) -> anyhow::Result<()> {
    wait_for(BACK_WITHIN, &Terminal, || {
        for other in hosts.iter().filter(|other| other.name != host.name) {
            let report = other.report()?;
            // An operator may have stopped one that holds no quorum.
            let is_needed = |service: &&ServiceReport| {
                QUORUMS.contains(&name) || service.state != ServiceState::Stopped
            };
            if let Some(problem) =
                report.service(name).filter(is_needed).and_then(ServiceReport::problem)
            {
                return Ok(Some(format!("on {}, {problem}", other.name)));
            }
        }
        Ok(None)
    })
}

fn restart(host: &RemoteHost, names: &[&str]) -> anyhow::Result<()> {
    let before = host.report()?;
    for name in names {
        host.post::<()>("/host/restart", &Restart { name: (*name).to_owned() })?;
    }
    wait_for(BACK_WITHIN, &Terminal, || {
        // The host service itself may be restarting.
        let report = match host.report() {
            Ok(report) => report,
            Err(error) => return Ok(Some(format!("{error:#}"))),
        };
        for name in names {
            let old_pid = before.service(name).and_then(|service| service.pid);
            let Some(now) =
                report.service(name).filter(|now| now.pid.is_none() || now.pid != old_pid)
            else {
                return Ok(Some(format!("{name} on {} has not restarted yet", host.name)));
            };
            match now.problem() {
                Some(problem) if now.state == ServiceState::Failing && now.restarts > 2 => {
                    bail!("on {}, {problem}", host.name)
                }
                Some(problem) => return Ok(Some(format!("on {}, {problem}", host.name))),
                None => {}
            }
        }
        Ok(None)
    })
}
