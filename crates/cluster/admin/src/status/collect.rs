//! Builds the status from the control plane's view and the nodes' answers.

use std::collections::BTreeMap;

use anyhow::Context as _;
use registry::InstanceState;
use registry::{
    Client, ControlStatus, DbState, Health, InstanceInfo, NodeState, ObservedCluster,
    READER_ENDPOINT, StallCause, VolumeInfo, WRITER_ENDPOINT,
};
use types::{GroupId, Lsn, NodeId, SegmentId, VolumeId};
use wire::SegmentReport;

use super::report::{Endpoints, Group, GroupMember, Instance, ProcessLine, Report, Volume};
use crate::nodes::{Answers, ask_nodes, report_of};

/// A process without a heartbeat for longer counts as down.
const SILENT_MS: u64 = 5_000;
/// The state of a volume that the control plane does not know.
pub const NOT_CREATED: &str = "not created";

/// Status of a deployment named by its control plane.
pub fn of_deployment(control: &Client, volume: &str) -> anyhow::Result<Report> {
    of_each_volume(control, &[volume])?.pop().context("there is a report for each volume")
}

/// The same for several volumes. Every storage node is asked only once.
#[doc(hidden)]
pub fn of_each_volume(control: &Client, volumes: &[&str]) -> anyhow::Result<Vec<Report>> {
    let status = status_with_groups(control, volumes)?;
    let answers = ask_nodes(&status);
    let mut processes = vec![ProcessLine {
        role: "control".to_owned(),
        name: "control".to_owned(),
        az: None,
        pid: Some(status.pid),
        address: control.leader(),
        state: "running".to_owned(),
        ..ProcessLine::default()
    }];
    processes.extend(status.nodes.iter().map(|node| ProcessLine {
        role: "node".to_owned(),
        name: node.name.to_string(),
        az: Some(node.az.to_string()),
        pid: Some(node.pid),
        address: node.address.clone(),
        state: match heard(node.seen_ms_ago) {
            state if state == "running" => node.ailment().unwrap_or("running").to_owned(),
            state => state,
        },
        ..ProcessLine::default()
    }));
    processes.extend(status.instances.iter().map(|instance| ProcessLine {
        role: "compute".to_owned(),
        name: instance.heartbeat.name.clone(),
        az: instance.heartbeat.az.map(|az| az.to_string()),
        pid: Some(instance.heartbeat.daemon_pid),
        address: instance.heartbeat.endpoint.clone(),
        state: heard((!has_stopped(instance)).then_some(instance.seen_ms_ago)),
        ..ProcessLine::default()
    }));
    let clusters = control.observe_clusters().unwrap_or_default();
    let (replicas, health) = (control.replicas()?, control.health()?);
    let describe = |volume: &&str| {
        let asked = status.volumes.iter().find(|known| known.name == *volume).map(|known| known.id);
        let of_it = status.instances.iter().filter(|told| Some(told.heartbeat.volume) == asked);
        let mut instances: Vec<_> = of_it.map(instance_line).collect();
        if let Some(own) = clusters.iter().find(|of| of.cluster.name == *volume) {
            instances.extend(without_heartbeat(own, &instances));
        }
        let report = assemble(Some(&status), &answers, volume, processes.clone(), instances);
        with_health(with_replicas(with_clusters(report, &clusters), &replicas), &health, &answers)
    };
    Ok(volumes.iter().map(describe).collect())
}

/// Lines for the cluster's instances that `known` lacks. Heartbeats are not stored, so a new leader of the control plane
/// has none from an instance whose host died before the election.
fn without_heartbeat(status: &ObservedCluster, known: &[Instance]) -> Vec<Instance> {
    let all = status.cluster.instances.iter().zip(&status.instances);
    let missing = all.filter(|(record, seen)| {
        !matches!(seen.state, DbState::Creating | DbState::Deleting)
            && known.iter().all(|line| line.name != record.process)
    });
    let lines = missing.map(|(record, _)| Instance {
        name: record.process.clone(),
        endpoint: record.listener.address.to_string(),
        state: "down".to_owned(),
        ..Instance::default()
    });
    lines.collect()
}

/// The control plane's status, with all groups of only these volumes.
pub(super) fn status_with_groups(
    control: &Client,
    volumes: &[&str],
) -> Result<ControlStatus, registry::Error> {
    let mut status = control.status_in_brief()?;
    for brief in status.volumes.iter_mut().filter(|known| volumes.contains(&&*known.name)) {
        if let Some(whole) = control.volume_named(&brief.name)? {
            *brief = whole;
        }
    }
    Ok(status)
}

/// Adds what the clusters say: the instances' names, the roles of those that are down, and the endpoints.
pub(super) fn with_clusters(mut report: Report, clusters: &[ObservedCluster]) -> Report {
    let all = || clusters.iter().flat_map(|of| of.cluster.instances.iter().zip(&of.instances));
    let find = |daemon: &str| all().find(|(record, _)| record.process == daemon).map(|(_, it)| it);
    for line in report.processes.iter_mut().filter(|line| line.role == "compute") {
        if let Some(instance) = find(&line.name) {
            line.instance_name = Some(instance.name.clone());
        }
    }
    for line in &mut report.instances {
        let Some(instance) = find(&line.name) else { continue };
        line.instance_name = Some(instance.name.clone());
        if line.daemon_pid.is_none() {
            if instance.is_writer { "writer" } else { "replica" }.clone_into(&mut line.role);
        }
    }
    if let Some(own) = clusters.iter().find(|of| of.cluster.name == report.volume.name) {
        let address = |endpoint| own.cluster.address(endpoint).map(|address| address.to_string());
        report.endpoints =
            Endpoints { writer: address(WRITER_ENDPOINT), reader: address(READER_ENDPOINT) };
    }
    report
}

/// Adds what the replicas report of their replay.
pub(super) fn with_replicas(mut report: Report, replicas: &[registry::ReplicaHealth]) -> Report {
    for line in report.instances.iter_mut().filter(|line| line.daemon_pid.is_some()) {
        if let Some(replica) = replicas.iter().find(|replica| replica.name == line.name) {
            line.hold.clone_from(&replica.report.hold);
            line.waiting_for.clone_from(&replica.report.obstacle);
        }
    }
    report
}

/// Adds what the control plane has observed of the nodes' starts and the volume's writes.
pub(super) fn with_health(mut report: Report, health: &Health, answers: &Answers) -> Report {
    for line in report.processes.iter_mut().filter(|line| line.role == "node") {
        line.node_state = Some(node_state(&line.state).as_str());
        let Some(node) = health.node(&line.name) else { continue };
        let is_opening = node.state == NodeState::Starting && !answers.contains_key(&line.name);
        // A development cluster's process that has ended is not restarted.
        let exists =
            line.pid.is_some() && InstanceState::named(&line.state) != InstanceState::Stopped;
        if exists && (is_opening || node.state == NodeState::Failing) {
            node.state.as_str().clone_into(&mut line.state);
            line.node_state = Some(node.state.as_str());
        }
        line.last_error = node.last_error.clone().filter(|_| line.state != "running");
    }
    for line in report.instances.iter_mut().filter(|line| line.daemon_pid.is_some()) {
        line.fitness = health.fitness.iter().find(|found| found.name == line.name).cloned();
        let place = if health.caches_in_memory.contains(&line.name) { "memory" } else { "disk" };
        line.page_cache = Some(place.to_owned());
    }
    if let Some(dependency) = health.dependencies.iter().find(|of| of.name == report.volume.name) {
        for group in &mut report.groups {
            let complete = group.members.iter_mut().filter(|member| member.state == "healthy");
            for member in complete.filter(|of| dependency.is_uncounted(&of.node, group.id)) {
                "downloading".clone_into(&mut member.state);
            }
        }
    }
    if let Some(stall) = health.stall(&report.volume.name) {
        report.volume.problem = Some(stall.message.clone());
        if report.volume.state == "writable" {
            report.volume.state = match stall.cause {
                StallCause::NoQuorum | StallCause::Partitioned => "waiting for a write quorum",
                StallCause::NoWriter | StallCause::Suspended => "no writer",
                StallCause::SizeLimit => "at its size limit",
                _ => "stalled",
            }
            .to_owned();
        }
    }
    report
}

/// A node's state, from the released word for its process.
fn node_state(process: &str) -> NodeState {
    match process {
        "running" => NodeState::Up,
        "full" => NodeState::Full,
        "suspect" => NodeState::Suspect,
        _ => NodeState::Silent,
    }
}

fn heard(seen_ms_ago: Option<u64>) -> String {
    let alive = seen_ms_ago.is_some_and(|ms| ms < SILENT_MS);
    if alive { "running" } else { "down" }.to_owned()
}

/// Whether the instance has sent its last heartbeat.
fn has_stopped(info: &InstanceInfo) -> bool {
    info.heartbeat.state() == registry::InstanceState::Stopped
}

pub(super) fn instance_line(info: &InstanceInfo) -> Instance {
    let beat = &info.heartbeat;
    let alive = info.seen_ms_ago < SILENT_MS;
    Instance {
        name: beat.name.clone(),
        instance_name: None,
        role: match beat.role {
            registry::InstanceRole::Writer => "writer",
            registry::InstanceRole::Replica => "replica",
        }
        .to_owned(),
        endpoint: beat.endpoint.clone(),
        pid: beat.pid.filter(|_| alive),
        daemon_pid: alive.then_some(beat.daemon_pid),
        data_dir: beat.data_dir.clone(),
        replay_lsn: beat.replay_lsn.map(|lsn| lsn.to_string()),
        lag_ms: beat.lag_ms,
        state: if alive { beat.state.clone() } else { "down".to_owned() },
        shipped_bytes_per_copy: beat.shipped_bytes_per_copy,
        hold: None,
        waiting_for: None,
        fitness: None,
        page_cache: None,
    }
}

/// Without a control plane, the segments in `answers` are taken to be this volume's.
pub(super) fn assemble(
    status: Option<&ControlStatus>,
    answers: &Answers,
    name: &str,
    processes: Vec<ProcessLine>,
    instances: Vec<Instance>,
) -> Report {
    let info = status.and_then(|status| status.volumes.iter().find(|volume| volume.name == name));
    let none = Answers::new();
    let answers = if info.is_some() || status.is_none() { answers } else { &none };
    let groups = match info {
        Some(info) => groups_of(info, answers),
        None => groups_held(answers, &processes),
    };
    let volume = volume(status, info, answers, name, &groups, &instances);
    Report { volume, endpoints: Endpoints::default(), processes, groups, instances }
}

/// The groups as the control plane knows them, with what their members say.
fn groups_of(info: &VolumeInfo, answers: &Answers) -> Vec<Group> {
    let member = |group: u32, node: NodeId| {
        let held = answers.get(node.as_str());
        let report = report_of(answers, node, SegmentId { volume: info.id, group: GroupId(group) });
        GroupMember {
            node: node.to_string(),
            scl: report.map(|report| report.scl.to_string()),
            state: match (held, report) {
                (None, _) => "down",
                (Some(_), None) => "missing",
                (_, Some(report)) => state_of(report),
            }
            .to_owned(),
        }
    };
    let groups = info.groups.iter().map(|group| Group {
        id: group.id,
        membership_epoch: group.membership_epoch,
        members: group.members.iter().map(|m| member(group.id, m.node)).collect(),
        joining: group.joining.iter().map(|j| member(group.id, j.member.node)).collect(),
    });
    groups.collect()
}

fn state_of(report: &SegmentReport) -> &'static str {
    if report.full { "healthy" } else { "hydrating" }
}

/// The volume that the nodes hold, when there is but one: without a control plane nobody knows which of
/// several has which name.
fn only_volume(answers: &Answers) -> Option<VolumeId> {
    let ids = || answers.values().flatten().map(|(id, _)| id.volume);
    ids().min().filter(|least| Some(*least) == ids().max())
}

/// The groups as the nodes tell them, when the control plane cannot be asked: nodes that do not
/// answer are listed as down, since they may well be members.
fn groups_held(answers: &Answers, processes: &[ProcessLine]) -> Vec<Group> {
    let mut groups: BTreeMap<u32, Group> = BTreeMap::new();
    let Some(volume) = only_volume(answers) else { return Vec::new() };
    for (node, held) in answers {
        for (id, report) in held.iter().filter(|(id, _)| id.volume == volume) {
            let group = groups.entry(id.group.0).or_default();
            group.id = id.group.0;
            group.membership_epoch = group.membership_epoch.max(report.membership.0);
            group.members.push(GroupMember {
                node: node.clone(),
                scl: Some(report.scl.to_string()),
                state: state_of(report).to_owned(),
            });
        }
    }
    let silent = processes.iter().filter(|p| p.role == "node" && !answers.contains_key(&p.name));
    for node in silent {
        for group in groups.values_mut() {
            let (node, state) = (node.name.clone(), "down".to_owned());
            group.members.push(GroupMember { node, scl: None, state });
        }
    }
    for group in groups.values_mut() {
        group.members.sort_by(|a, b| a.node.cmp(&b.node));
    }
    groups.into_values().collect()
}

fn volume(
    status: Option<&ControlStatus>,
    info: Option<&VolumeInfo>,
    answers: &Answers,
    name: &str,
    groups: &[Group],
    instances: &[Instance],
) -> Volume {
    let id = info.map(|info| info.id).or_else(|| only_volume(answers));
    let held = answers.values().flatten().filter(|(of, _)| Some(of.volume) == id);
    let held = held.map(|(_, report)| report);
    let newest = held.clone().max_by_key(|report| report.vdl.end);
    // The writer knows best; the nodes know what it last told them.
    let writer = status.and_then(|status| {
        let current = |told: &&InstanceInfo| {
            let writes = told.heartbeat.role == registry::InstanceRole::Writer;
            let line = instances.iter().find(|line| line.name == told.heartbeat.name);
            writes
                && !has_stopped(told)
                && line.is_some_and(|line| line.daemon_pid.is_some())
                && info.is_some_and(|info| {
                    (info.id, info.epoch) == (told.heartbeat.volume, told.heartbeat.epoch)
                })
        };
        status.instances.iter().find(current).map(|told| &told.heartbeat)
    });
    let text = |lsn: Option<Lsn>| lsn.map(|lsn| lsn.to_string());
    // The last heartbeat may be older than what the nodes have been told since.
    let vdl = writer.and_then(|w| w.vdl).max(newest.map(|report| report.vdl.end));
    let writable = groups.iter().all(|group| {
        quorum::can_write(group.members.iter().filter(|m| m.state == "healthy").count())
    });
    Volume {
        id: info.map(|info| info.id.to_string()),
        name: name.to_owned(),
        problem: None,
        remote_objects: None,
        activation: None,
        epoch: info.map(|info| info.epoch).or(held.map(|report| report.sealed.0).max()),
        timeline: writer
            .map(|writer| writer.timeline)
            .or(info.map(|info| info.timeline))
            .or(newest.and_then(|r| r.history.entries().last()).map(|entry| entry.timeline.0)),
        vcl: text(writer.and_then(|w| w.vcl).max(vdl)),
        vdl: text(vdl),
        low_water_mark: text(
            writer.and_then(|w| w.low_water_mark).or(newest.map(|report| report.low_water)),
        ),
        state: match (status, info, writer) {
            (None, _, _) => "control plane down",
            (_, None, _) => NOT_CREATED,
            (_, _, None) => "no writer",
            _ if writable => "writable",
            _ => "waiting for a write quorum",
        }
        .to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_whose_writer_has_just_stopped_is_not_writable() {
        const ID: &str = "00000000000000000000000000000001";
        let shown = |state: &str| {
            let instance = serde_json::json!({
                "name": "w", "role": "writer", "volume": ID, "epoch": 1, "timeline": 1, "state": state,
                "endpoint": "", "pid": 1, "daemon_pid": 1, "data_dir": "", "replay_lsn": null,
                "az": null, "vcl": null, "vdl": null, "low_water_mark": null, "seen_ms_ago": 100,
            });
            let volume = serde_json::json!({
                "cluster": ID, "id": ID, "name": "main", "epoch": 1, "timeline": 1, "geometry_epoch": 1,
                "group_bytes": 1, "initialized": true, "writer": "w", "groups": []
            });
            let status = serde_json::json!({"cluster": ID, "pid": 1, "nodes": [], "volumes": [volume], "instances": [instance]});
            let status: ControlStatus = serde_json::from_value(status).expect("a status");
            let instances = status.instances.iter().map(instance_line).collect();
            assemble(Some(&status), &Answers::new(), "main", Vec::new(), instances).volume.state
        };
        assert_eq!([shown("ready"), shown("stopped")], ["writable", "no writer"]);
    }

    #[test]
    fn an_instance_without_a_heartbeat_is_listed_as_down() {
        use registry::{ClusterRecord, InstanceOptions, InstanceRecord, InstanceStatus, Listener};
        let instance = |(name, state): (&str, DbState)| {
            let address = ([10, 0, 0, 1], 5434).into();
            let record = InstanceRecord {
                name: name.to_owned(),
                process: format!("{name}-daemon"),
                id: 1,
                zone: "a".to_owned(),
                listener: Listener { host: "host1".to_owned(), address, external: false },
                slot: 0,
                tier: 1,
                parameters: registry::Parameters::new(),
                reboots: 0,
                transition: None,
                options: InstanceOptions::default(),
            };
            let seen = InstanceStatus {
                name: name.to_owned(),
                state,
                is_writer: false,
                pending_reboot: false,
                pending_forwarding: false,
                lag_ms: None,
                problem: None,
            };
            (record, seen)
        };
        let all =
            [("dead", DbState::Failed), ("up", DbState::Available), ("new", DbState::Creating)];
        let (records, instances) = all.map(instance).into_iter().unzip();
        let cluster = ClusterRecord { instances: records, ..ClusterRecord::default() };
        let status =
            ObservedCluster { cluster, state: DbState::Available, problem: None, instances };
        let known = [Instance { name: "up-daemon".to_owned(), ..Instance::default() }];
        let report = Report { instances: without_heartbeat(&status, &known), ..Report::default() };
        let lines = with_clusters(report, &[status]).instances;
        let shown =
            lines.iter().map(|line| (line.instance_name.as_deref(), &*line.role, &*line.state));
        assert_eq!(Vec::from_iter(shown), [(Some("dead"), "replica", "down")]);
    }

    #[test]
    fn nodes_get_the_words_of_the_node_list_and_keep_the_released_ones() {
        let line = |(role, state): (&str, &str)| ProcessLine {
            role: role.to_owned(),
            state: state.to_owned(),
            ..ProcessLine::default()
        };
        let lines = [("node", "running"), ("node", "full"), ("node", "down"), ("control", "down")];
        let report = Report { processes: lines.map(line).into(), ..Report::default() };
        let processes = with_health(report, &Health::default(), &Answers::new()).processes;
        let states: Vec<_> =
            processes.iter().map(|line| (line.state.as_str(), line.node_state)).collect();
        assert_eq!(
            states,
            [
                ("running", Some("up")),
                ("full", Some("full")),
                ("down", Some("silent")),
                ("down", None)
            ]
        );
    }
}
