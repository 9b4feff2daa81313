//! The hosts and their states. JSON field names are a contract with scripts.

use registry::{Client, HostMark, HostStatus, NODE_SILENT_MS};
use serde::Serialize;

use super::drain::is_running;
use super::handover::instances;
use crate::client::remote::{self, RemoteHost};
use crate::client::report::{HostReport, ServiceReport};

/// A host, as `sixfold host list` shows it.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct HostSummary {
    /// Its name.
    pub name: String,
    /// Its availability zone.
    pub az: String,
    /// Its first IP address.
    pub address: String,
    /// `up`, `degraded` (see `problems`), `unreachable`, `draining`, `drained` or `stopped`.
    pub state: &'static str,
    /// Whether it runs etcd and the control plane.
    #[doc(hidden)]
    pub is_control_host: bool,
    /// The installed version.
    pub version: Option<String>,
    /// Whether `sixfold upgrade` has something to restart here.
    pub pending_upgrade: bool,
    /// The instances that are placed on it.
    pub instances: Vec<String>,
    /// Those of the instances that are writers.
    pub writers: Vec<String>,
    /// What is wrong with its services.
    pub problems: Vec<String>,
    /// The installed version for people, with how it differs from what runs.
    #[doc(hidden)]
    #[serde(skip)]
    pub version_text: String,
}

fn is_upgrade_pending(report: &HostReport) -> bool {
    !report.outdated_instances.is_empty()
        || report.services.iter().any(|service| service.is_outdated)
}

fn describe_version(report: &HostReport, control_version: Option<&str>) -> String {
    let installed = &report.installed_version;
    if let Some(running) = report.newer_running_version(control_version) {
        return format!("{installed} (older than the running {running})");
    }
    if !is_upgrade_pending(report) {
        return installed.clone();
    }
    match control_version.filter(|running| running != installed) {
        Some(running) => format!("{installed} (upgrade from {running} pending)"),
        None => format!("{installed} (upgrade pending)"),
    }
}

struct Observation {
    state: &'static str,
    problems: Vec<String>,
    report: Option<HostReport>,
}

/// A host that stands for several zones, as in a development cluster, has no host service. Its agent speaks for it.
fn observe(hosts: &[RemoteHost], agents: &[HostStatus]) -> Vec<Observation> {
    if let [agent] = agents
        && agent.host.zones.len() > 1
    {
        let (state, problems) = match agent.seen_ms_ago {
            Some(ms) if ms < NODE_SILENT_MS => ("up", Vec::new()),
            _ => ("unreachable", vec!["its agent is not responding".to_owned()]),
        };
        return vec![Observation { state, problems, report: None }];
    }
    let of_report = |report: anyhow::Result<HostReport>| {
        let problems = match &report {
            Ok(report) => report.services.iter().filter_map(ServiceReport::problem).collect(),
            Err(error) => vec![format!("{error:#}")],
        };
        let state = match &report {
            Err(_) => "unreachable",
            Ok(_) if problems.is_empty() => "up",
            Ok(_) => "degraded",
        };
        Observation { state, problems, report: report.ok() }
    };
    remote::reports(hosts).into_iter().map(of_report).collect()
}

/// All hosts, or only one.
pub fn list_hosts(control: &Client, only: Option<&str>) -> anyhow::Result<Vec<HostSummary>> {
    let (mut hosts, marks) = (RemoteHost::all(control)?, control.host_marks()?);
    hosts.retain(|host| only.is_none_or(|only| host.name == only));
    let clusters = control.observe_clusters()?;
    let observations = observe(&hosts, &control.hosts()?);
    // An operator's identity may not read the policy.
    let control_hosts = control.policy().ok().and_then(|policy| policy.control_hosts());
    let control_version = control.health().ok().and_then(|health| health.version);
    let mut listed = Vec::new();
    for (host, Observation { state: observed, problems, report }) in hosts.iter().zip(observations)
    {
        let mark = marks.iter().find(|(name, _)| *name == host.name).map(|(_, mark)| *mark);
        let own = clusters.iter().flat_map(instances);
        let own: Vec<_> = own.filter(|(record, _)| record.listener.host == host.name).collect();
        let writers = own.iter().filter(|(_, status)| status.is_writer);
        listed.push(HostSummary {
            name: host.name.clone(),
            az: host.zone.clone(),
            is_control_host: match &control_hosts {
                Some(known) => known.hosts.iter().any(|other| other.name.as_str() == host.name),
                None => control.address().split(',').any(|address| host.has(address)),
            },
            address: host.address.to_string(),
            state: match mark {
                Some(HostMark::Drained)
                    if own.iter().any(|(_, status)| is_running(status.state)) =>
                {
                    "draining"
                }
                mark => mark.map_or(observed, HostMark::as_str),
            },
            pending_upgrade: report.as_ref().is_some_and(is_upgrade_pending),
            version_text: match &report {
                Some(report) => describe_version(report, control_version.as_deref()),
                None => "-".to_owned(),
            },
            version: report.map(|report| report.installed_version),
            instances: own.iter().map(|(record, _)| record.name.clone()).collect(),
            writers: writers.map(|(record, _)| record.name.clone()).collect(),
            problems,
        });
    }
    Ok(listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_installed_version_is_told_from_the_one_that_runs() {
        let describe = |installed: &str, control| {
            let report = HostReport {
                installed_version: installed.to_owned(),
                outdated_instances: vec!["main-1".to_owned()],
                ..HostReport::default()
            };
            describe_version(&report, Some(control))
        };
        assert_eq!(describe("0.5.0", "0.4.0"), "0.5.0 (upgrade from 0.4.0 pending)");
        assert_eq!(describe("0.5.0", "0.5.0"), "0.5.0 (upgrade pending)");
        assert_eq!(describe("0.4.0", "0.5.0"), "0.4.0 (older than the running 0.5.0)");
    }
}
