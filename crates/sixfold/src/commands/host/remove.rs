//! `sixfold host remove`. Every step can be repeated, and the host's record goes last.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use registry::{Client, Duty, HostMark, NodeInfo};
use serde_json::json;

use super::args::HostArgs;
use super::drain::{is_up, stop_instances};
use super::handover::instances;
use super::lock::Lock;
use super::remote::{RemoteHost, is_first_host};
use crate::output::progress::wait_for;
use crate::output::{print_result, say};
use admin::nodes::evacuate;

/// A node that has only just given a segment away, or met a new leader, cannot take one at once.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(30);
const DONE_WITHIN: Duration = Duration::from_secs(300);

pub(super) fn run(control: &Client, args: &HostArgs) -> anyhow::Result<()> {
    let (name, _lock) = (&args.name, Lock::take(control)?);
    if !control.host_marks()?.contains(&(name.clone(), HostMark::Removed)) {
        retire(control, &RemoteHost::find(control, name)?)?;
        control.mark_host(name, HostMark::Removed, true)?;
    }
    wait_for(DONE_WITHIN, || {
        if control.hosts()?.iter().any(|status| status.host.name == *name) {
            return Ok(Some(format!("{name} is still registered; finish `sixfold upgrade`")));
        }
        let clusters = control.clusters()?;
        let mut all = clusters.iter().flat_map(instances);
        let left = all.find(|(record, _)| record.listener.host == *name);
        Ok(left.map(|(record, _)| format!("instance {} has not moved yet", record.name)))
    })?;
    if args.list.json {
        return print_result(&format!("{:#}", json!({ "removed": name })));
    }
    print_result(&format!(
        "removed {name}. Its disks still hold data and the installation's secrets: erase them. If you \
         cannot, see \"A disk in other hands\" in docs/deploy/three-hosts.md"
    ))
}

/// Moves the host's writers and storage away, and stops its services if it is up.
fn retire(control: &Client, host: &RemoteHost) -> anyhow::Result<()> {
    let name = &host.name;
    let report = host.report();
    let runs_etcd =
        is_first_host(name) || control.address().split(',').any(|address| host.has(address));
    ensure!(
        !runs_etcd,
        "{name} runs etcd and the control plane, so it can only be replaced: give a new machine the \
         address {} and run `sixfold join` there",
        host.address
    );
    let is_running = report.is_ok();
    if is_up(control, name)? {
        report?;
    }
    let mut nodes: Vec<NodeInfo> = control.topology()?.nodes;
    nodes.retain(|node| host.has(&node.address));
    // All of them first, so that none takes another's segments.
    let duty = if is_running { Duty::Draining } else { Duty::Lost };
    for node in &nodes {
        wait_for(ACCEPTED_WITHIN, || Ok(control.set_duty(node.name, duty).map(|_| None)?))
            .with_context(|| format!("cannot empty {}", node.name))?;
    }
    stop_instances(control, name)?;
    for node in &nodes {
        evacuate(control, node.name, duty, &admin::Terminal)?;
    }
    if is_running {
        say(&format!("{name}: stopping and disabling its services"));
        host.post::<()>("/host/retire", &())?;
        let still_runs = || host.report().ok().map(|_| format!("{name} is still running"));
        wait_for(DONE_WITHIN, || Ok(still_runs()))?;
    }
    Ok(())
}
