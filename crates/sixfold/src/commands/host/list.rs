//! `sixfold host list`. JSON field names are a contract with scripts.

use registry::{Client, HostMark};
use serde::Serialize;
use serde_json::json;

use super::drain::is_running;
use super::handover::instances;
use super::remote::{self, RemoteHost};
use super::report::ServiceReport;
use crate::output::{print_result, row, table};

#[derive(Debug, Serialize)]
struct Host {
    name: String,
    az: String,
    address: String,
    /// `up`, `degraded` (see `problems`), `unreachable`, `draining`, `drained` or `stopped`.
    state: &'static str,
    /// The installed version.
    version: Option<String>,
    /// Whether `sixfold upgrade` has something to restart here.
    pending_upgrade: bool,
    instances: Vec<String>,
    /// Those of the instances that are writers.
    writers: Vec<String>,
    problems: Vec<String>,
}

fn collect(control: &Client, only: Option<&str>) -> anyhow::Result<Vec<Host>> {
    let (mut hosts, marks) = (RemoteHost::all(control)?, control.host_marks()?);
    hosts.retain(|host| only.is_none_or(|only| host.name == only));
    let clusters = control.clusters()?;
    let mut listed = Vec::new();
    for (host, report) in hosts.iter().zip(remote::reports(&hosts)) {
        let problems = match &report {
            Ok(report) => report.services.iter().filter_map(ServiceReport::problem).collect(),
            Err(error) => vec![format!("{error:#}")],
        };
        let report = report.ok();
        let observed = match &report {
            None => "unreachable",
            Some(_) if problems.is_empty() => "up",
            Some(_) => "degraded",
        };
        let mark = marks.iter().find(|(name, _)| *name == host.name).map(|(_, mark)| *mark);
        let own = clusters.iter().flat_map(instances);
        let own: Vec<_> = own.filter(|(record, _)| record.listener.host == host.name).collect();
        let writers = own.iter().filter(|(_, status)| status.is_writer);
        listed.push(Host {
            name: host.name.clone(),
            az: host.zone.clone(),
            address: host.address.to_string(),
            state: match mark {
                Some(HostMark::Drained)
                    if own.iter().any(|(_, status)| is_running(status.state)) =>
                {
                    "draining"
                }
                mark => mark.map_or(observed, HostMark::as_str),
            },
            pending_upgrade: report.as_ref().is_some_and(|report| {
                !report.outdated_instances.is_empty()
                    || report.services.iter().any(|service| service.is_outdated)
            }),
            version: report.map(|report| report.installed_version),
            instances: own.iter().map(|(record, _)| record.name.clone()).collect(),
            writers: writers.map(|(record, _)| record.name.clone()).collect(),
            problems,
        });
    }
    Ok(listed)
}

/// Prints all hosts, or one.
pub(super) fn print(control: &Client, only: Option<&str>, as_json: bool) -> anyhow::Result<()> {
    let hosts = collect(control, only)?;
    if as_json {
        return print_result(&format!("{:#}", json!({ "hosts": hosts })));
    }
    let mut rows = vec![row(["host", "az", "address", "state", "version", "instances", "writers"])];
    rows.extend(hosts.iter().map(|host| {
        let pending = if host.pending_upgrade { " (upgrade pending)" } else { "" };
        let version = format!("{}{pending}", host.version.as_deref().unwrap_or("-"));
        let [instances, writers] =
            [&host.instances, &host.writers].map(|all| all.len().to_string());
        row([&host.name, &host.az, &host.address, host.state, &version, &instances, &writers])
    }));
    let mut out = String::new();
    table(&mut out, &rows);
    for host in &hosts {
        out.extend(host.problems.iter().map(|problem| format!("\n{}: {problem}", host.name)));
    }
    print_result(&out)
}
