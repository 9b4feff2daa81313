//! `sixfold host remove`. Every step can be repeated, and its certificates are revoked last.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use admin::nodes::evacuate;
use admin::{Terminal, wait_for};
use anyhow::{Context as _, ensure};
use registry::policy::{Exposure, HostFacts};
use registry::{Client, DOMAIN_DOCUMENT, Duty, HostMark, NodeInfo};
use system::say;

use super::drain::{is_up, stop_instances};
use super::handover::instances;
use super::lock::Lock;
use super::{disks, succession};
use crate::client::policy::synchronize;
use crate::client::remote::RemoteHost;
use crate::host::secrets::{CA, ROTATIONS};

/// A node that has only just given a segment away, or met a new leader, cannot take one at once.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(30);
const DONE_WITHIN: Duration = Duration::from_secs(300);

/// How to remove a host.
#[derive(Debug, Default)]
pub struct Removal<'a> {
    /// Takes over etcd and the control plane; otherwise the first host of the zone that can.
    pub successor: Option<&'a str>,
    /// Whether the operator has erased its disks, so that no secret needs to be replaced.
    pub is_erased: bool,
}

/// What a removal leaves to the operator.
#[derive(Debug, Default)]
pub struct Removed {
    /// The secrets on its disks, in the order of their rotation: each one's kind, its name, and how to replace it.
    pub exposed: Vec<(&'static str, &'static str, &'static str)>,
    /// The name servers, if they have changed.
    pub name_servers: Vec<IpAddr>,
}

/// Takes a host out of the installation for good.
pub fn remove_host(control: &Client, name: &str) -> anyhow::Result<()> {
    retire_host(control, name, &Removal::default()).map(drop)
}

/// The same, with options.
pub fn retire_host(control: &Client, name: &str, removal: &Removal<'_>) -> anyhow::Result<Removed> {
    if let Some(key) = earlier_machine(control, name)? {
        ensure!(
            removal.is_erased,
            "{name} has been replaced already; add --erased if its disks have been erased"
        );
        control.change_policy(|policy| policy.set(&key, &Exposure::default()))?;
        return Ok(Removed::default());
    }
    let (lock, mut removed) = (Lock::take(control)?, Removed::default());
    if !control.host_marks()?.contains(&(name.to_owned(), HostMark::Removed)) {
        let host = RemoteHost::find(control, name)?;
        let changed = succession::hand_over(control, &host, removal.successor)?;
        if let Some(known) = changed
            .filter(|_| control.document(DOMAIN_DOCUMENT).is_ok_and(|domain| domain.is_some()))
        {
            removed.name_servers = known.hosts.iter().map(|host| host.address).collect();
            say(&format!(
                "warning: {name} stops serving the domain; delegate or forward it to {}",
                Vec::from_iter(removed.name_servers.iter().map(IpAddr::to_string)).join(", ")
            ));
        }
        retire(control, &host)?;
        control.mark_host(name, HostMark::Removed, true)?;
    }
    wait_until_gone(control, name)?;
    // The command may be using the identity that is revoked next.
    drop(lock);
    let exposure = revoke(control, name, removal.is_erased)?;
    removed.exposed =
        ROTATIONS.into_iter().filter(|(kind, ..)| exposure.secrets.contains_key(*kind)).collect();
    Ok(removed)
}

/// `sixfold doctor` calls a machine whose name another has taken `NAME-earlier-TIME`. Returns its name in the policy.
fn earlier_machine(control: &Client, name: &str) -> anyhow::Result<Option<String>> {
    let Some((host, time)) = name.rsplit_once("-earlier-") else { return Ok(None) };
    let key = format!("{host}.earlier-{time}");
    Ok(control.policy()?.get::<Exposure>(&key).map(|_| key))
}

/// Revokes the host's certificates, and records which secrets it has had. Returns those that are still in use.
fn revoke(control: &Client, name: &str, is_erased: bool) -> anyhow::Result<Exposure> {
    let hosts = RemoteHost::all(control)?;
    let statuses = synchronize(&hosts).into_iter().flatten().map(|status| status.secrets);
    // A control host has every kind.
    let in_use = statuses.max_by_key(BTreeMap::len).unwrap_or_default();
    if control.policy()?.get::<HostFacts>(name).is_none() {
        say(&format!(
            "warning: {name} has never listed its certificates, so they stay valid until `sixfold cert rotate-ca`"
        ));
    }
    let policy = control.change_policy(|policy| {
        // A host without facts has never run this release, and so has joined with the CA's key.
        let facts = policy.get::<HostFacts>(name);
        if facts.as_ref().is_none_or(|facts| facts.address.is_some()) {
            let facts = facts.unwrap_or(HostFacts { holds_ca: true, ..HostFacts::default() });
            policy.revoke(
                policy.cas_of(name).into_iter().chain(facts.certificates.into_values().flatten()),
            );
            let held = in_use.iter().filter(|(kind, _)| facts.holds_ca || *kind != CA);
            let secrets = held
                .filter_map(|(kind, found)| Some((kind.clone(), found.first()?.clone())))
                .collect();
            policy.set(name, &Exposure { secrets });
            policy.set(name, &HostFacts::default());
        }
        if is_erased {
            policy.set(name, &Exposure::default());
        }
    })?;
    let is_revoked =
        |own: &tls::Credentials| policy.revoked().contains(&own.snapshot().certificate().serial);
    if policy.control_hosts().is_some() && !tls::installed().is_some_and(|own| is_revoked(&own)) {
        succession::following(control, name)
            .context("its certificates are revoked, but not on every host yet")?;
    }
    let mut exposure: Exposure = policy.get(name).unwrap_or_default();
    exposure
        .secrets
        .retain(|kind, secret| in_use.get(kind).is_some_and(|found| found.contains(secret)));
    Ok(exposure)
}

fn wait_until_gone(control: &Client, name: &str) -> anyhow::Result<()> {
    wait_for(DONE_WITHIN, &Terminal, || {
        if control.hosts()?.iter().any(|status| status.host.name == name) {
            return Ok(Some(format!("{name} is still registered; finish `sixfold upgrade`")));
        }
        let clusters = control.observe_clusters()?;
        let mut all = clusters.iter().flat_map(instances);
        let left = all.find(|(record, _)| record.listener.host == name);
        Ok(left.map(|(record, _)| format!("instance {} has not moved yet", record.name)))
    })
}

/// Moves the host's writers and storage away, and stops its services if it is up.
fn retire(control: &Client, host: &RemoteHost) -> anyhow::Result<()> {
    let name = &host.name;
    let report = host.report();
    let is_running = report.is_ok();
    if is_up(control, name)? {
        report?;
    }
    let mut nodes: Vec<NodeInfo> = control.topology()?.nodes;
    nodes.retain(|node| host.has(&node.address));
    // All of them first, so that none takes another's segments.
    let duty = if is_running { Duty::Draining } else { Duty::Lost };
    for node in &nodes {
        wait_for(ACCEPTED_WITHIN, &Terminal, || {
            Ok(control.set_duty(node.name, duty).map(|_| None)?)
        })
        .with_context(|| format!("cannot empty {}", node.name))?;
    }
    stop_instances(control, name)?;
    for node in &nodes {
        evacuate(control, node.name, duty, &Terminal)?;
    }
    if is_running {
        say(&format!("{name}: stopping and disabling its services"));
        host.post::<()>("/host/retire", &())?;
        let still_runs = || host.report().ok().map(|_| format!("{name} is still running"));
        wait_for(DONE_WITHIN, &Terminal, || Ok(still_runs()))?;
    }
    disks::set_retired(
        control,
        &Vec::from_iter(nodes.iter().map(|node| node.name.to_string())),
        true,
    )
}
