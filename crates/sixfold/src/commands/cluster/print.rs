//! Clusters and hosts as tables and as JSON.

use std::time::Duration;

use admin::clusters::{Reasons, endpoint_warnings, to_json};
use admin::declarations::{self, Effect};
use admin::operation::{Record, Records};
use admin::records::login::Login;
use registry::sizes::{class_of, shortfall};
use registry::{
    Client, ClusterRecord, HostStatus, InstanceRecord, InstanceStatus, ObservedCluster,
    WRITER_ENDPOINT,
};
use serde_json::{Value, json};

use super::endpoints::{self, shown_endpoint};
use crate::output::{print_result, row, table};

/// An agent that has been silent for longer is shown as down.
const SILENT_MS: u64 = 10_000;

fn shown_instance(cluster: &ClusterRecord, instance: &InstanceRecord) -> String {
    let address = instance.listener.address;
    let named =
        cluster.instance_dns_name(instance).map(|name| format!("{name}:{}", address.port()));
    named.unwrap_or_else(|| address.to_string())
}

fn role(status: &InstanceStatus) -> &'static str {
    if status.is_writer { "writer" } else { "replica" }
}

fn joined<T: ToString>(all: &[T]) -> String {
    all.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

pub(super) fn cluster(
    control: &Client,
    status: &ObservedCluster,
    password: Option<&str>,
    as_json: bool,
) -> anyhow::Result<()> {
    let reasons = Reasons::of_cluster(control, status);
    let activation = status.cluster.volume.and_then(|id| admin::volumes::activation(control, id));
    let retention = admin::backups::retention(control, &status.cluster.name).ok();
    let operations = Records::read(control).map(|all| all.of_cluster(status)).unwrap_or_default();
    let operations: Vec<_> = operations.iter().map(Record::summary).collect();
    if as_json {
        let mut json = to_json(status);
        json["operations"] = json!(operations);
        json["backup_retention_seconds"] = retention.map(|of| of.seconds).into();
        json["activation"] = json!(activation);
        json["waiting_for"] = reasons.get(None).into();
        for instance in json["instances"].as_array_mut().into_iter().flatten() {
            instance["waiting_for"] = reasons.get(instance["name"].as_str()).into();
        }
        json["password"] = password.into();
        return print_result(&format!("{json:#}"));
    }
    let cluster = &status.cluster;
    let mut facts = vec![status.state.as_str().to_owned(), cluster.engine.to_string()];
    facts.extend(cluster.master_name().map(|name| format!("user {name}")));
    facts.extend(Login::of(cluster).database.map(|database| format!("database {database}")));
    facts.extend(cluster.auto_pause_seconds.map(|seconds| format!("pauses after {seconds} s")));
    facts.extend(cluster.forwards_writes().then(|| "replicas forward writes".to_owned()));
    facts.extend(cluster.options.green_of.as_deref().map(
        |blue| match cluster.options.follows_from {
            Some(_) => format!("follows {blue}, which has replaced it"),
            None => format!("green copy of {blue}"),
        },
    ));
    let declared = cluster.options.declaration.clone().filter(|declared| !declared.is_empty());
    facts.extend(declared.map(|all| {
        format!(
            "declared (roles: {}, databases: {}, rules: {})",
            all.roles.len(),
            all.databases.len(),
            all.hba.len()
        )
    }));
    let own = retention.filter(|of| !of.is_default).map(|of| Duration::from_secs(of.seconds));
    facts.extend(own.map(|period| format!("backup kept for {}", input::duration::in_days(period))));
    let mut out = format!("cluster {}: {}\n", cluster.name, facts.join(", "));
    out.extend(cluster.parameters.iter().map(|(name, value)| format!("  {name} = {value}\n")));
    for instance in &cluster.instances {
        let line = |(name, value)| format!("  {name} = {value} (on {})\n", instance.name);
        out.extend(instance.parameters.iter().map(line));
    }
    let mut rows = vec![row(["endpoint", "addresses", ""])];
    rows.extend(cluster.endpoints.iter().map(|endpoint| {
        let details = endpoints::details(status, endpoint);
        row([&endpoint.name, &shown_endpoint(cluster, endpoint), &details])
    }));
    table(&mut out, &rows);
    let mut rows = vec![row(["instance", "role", "state", "host", "az", "address", "class", ""])];
    for (record, it) in cluster.instances.iter().zip(&status.instances) {
        let (host, address) = (&record.listener.host, shown_instance(cluster, record));
        let note = match &record.options.running_class {
            Some(class) => &format!("needs a reboot, still runs as {class}"),
            None if it.pending_reboot => "needs a reboot",
            None => "",
        };
        rows.push(row([
            &it.name,
            role(it),
            it.state.as_str(),
            host,
            &record.zone,
            &address,
            class_of(record),
            note,
        ]));
    }
    table(&mut out, &rows);
    if let Effect::Failed(problems) = declarations::effect(status) {
        out += &format!("\nwarning: the declaration is not in force: {problems}");
    }
    out.extend(
        admin::pooler::warnings(cluster).iter().map(|warning| format!("\nwarning: {warning}")),
    );
    out.extend(
        installation::host::endpoint_port_warnings(cluster).map(|warning| format!("\n{warning}")),
    );
    let warnings = endpoint_warnings(status);
    out.extend(warnings.iter().map(|(warning, remedy)| format!("\nwarning: {warning}; {remedy}")));
    for (record, seen) in cluster.instances.iter().zip(&status.instances) {
        // The record has the size for the next start, and the server may still run with another.
        let when = if seen.pending_reboot { "from its next reboot, " } else { "" };
        out.extend(shortfall(record).map(|warning| format!("\nwarning: {when}{warning}")));
    }
    out.extend(
        operations.iter().map(|summary| format!("\nunfinished {}: {summary}", summary.noun)),
    );
    let inactive = activation.and_then(|known| admin::volumes::notice(&known, &cluster.name));
    out.extend(inactive.map(|notice| format!("\n{notice}")));
    out.push_str(&reasons.explain(status, "\n"));
    print_result(&out)
}

/// Why instances have moved. The record keeps that for good, so after a change it would look like that change's effect.
pub(super) fn moves(cluster: &ClusterRecord) -> anyhow::Result<()> {
    for instance in &cluster.instances {
        if let Some(note) = &instance.options.last_move {
            // Only a row of the table begins with an instance's name.
            print_result(&format!("instance {} {note}", instance.name))?;
        }
    }
    Ok(())
}

pub(super) fn clusters(all: &[ObservedCluster], as_json: bool) -> anyhow::Result<()> {
    if as_json {
        let clusters: Vec<Value> = all.iter().map(to_json).collect();
        return print_result(&format!("{:#}", json!({ "clusters": clusters })));
    }
    let mut rows = vec![row(["cluster", "state", "engine", "instances", "writer endpoint"])];
    for ObservedCluster { cluster, state, instances, .. } in all {
        let writer = cluster
            .endpoint(WRITER_ENDPOINT)
            .map(|it| shown_endpoint(cluster, it))
            .unwrap_or_default();
        let (engine, count) = (cluster.engine.to_string(), instances.len().to_string());
        rows.push(row([&cluster.name, state.as_str(), &engine, &count, &writer]));
    }
    let mut out = String::new();
    table(&mut out, &rows);
    for ObservedCluster { cluster, problem, .. } in all {
        out.extend(problem.iter().map(|problem| format!("\n{}: {problem}", cluster.name)));
    }
    print_result(out.trim_start())
}

pub(super) fn hosts(all: &[HostStatus], as_json: bool) -> anyhow::Result<()> {
    if as_json {
        return print_result(&format!("{:#}", json!({ "hosts": all })));
    }
    let mut rows = vec![row(["host", "state", "az", "addresses", "engines"])];
    for HostStatus { host, seen_ms_ago } in all {
        let state = if seen_ms_ago.is_some_and(|ms| ms < SILENT_MS) { "running" } else { "down" };
        let lists = [joined(&host.zones), joined(&host.addresses), joined(&host.engines)];
        rows.push(row([&host.name, state, &lists[0], &lists[1], &lists[2]]));
    }
    let mut out = String::new();
    table(&mut out, &rows);
    print_result(out.trim_start())
}
