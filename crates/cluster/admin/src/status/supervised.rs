//! The status of a cluster whose processes the caller can see on this machine. It works without the control plane.

use std::path::{Path, PathBuf};

use registry::InstanceState;
use registry::{Client, InstanceInfo, NodeInfo};
use system::processes::Process;
use types::ClusterId;

use super::collect::{
    assemble, instance_line, status_with_groups, with_clusters, with_health, with_replicas,
};
use super::report::{Endpoints, Instance, ProcessLine, Report};
use crate::nodes::{Answers, ask_at};

/// What a supervisor knows of its cluster.
#[derive(Default)]
#[non_exhaustive]
pub struct Supervised {
    /// The control plane, if it is running.
    pub control: Option<Client>,
    /// The cluster's id, as last known.
    pub cluster: Option<ClusterId>,
    /// The volume that its router and its own instances serve.
    pub volume: String,
    /// The router's endpoints.
    pub endpoints: Endpoints,
    /// Every process that should run.
    pub members: Vec<Member>,
}

/// A supervised process.
#[derive(Default)]
#[non_exhaustive]
pub struct Member {
    /// Its role, such as `node` or `compute`.
    pub role: String,
    /// Its name.
    pub name: String,
    /// An instance's name in its cluster.
    #[doc(hidden)]
    pub instance_name: Option<String>,
    /// Its availability zone.
    pub az: Option<String>,
    /// Where it listens.
    pub address: String,
    /// The process, if it exists.
    pub process: Option<Process>,
    /// The data directory, if it is an instance of [`Supervised::volume`].
    pub data_dir: Option<PathBuf>,
    /// Whether that instance starts as a replica.
    pub is_replica: bool,
}

/// The status of one of the cluster's volumes.
pub fn of_supervised(own: &Supervised, volume: &str) -> Report {
    let status =
        own.control.as_ref().and_then(|control| status_with_groups(control, &[volume]).ok());
    let cluster = status.as_ref().map(|status| status.cluster).or(own.cluster);
    let running = own.members.iter().filter(|member| {
        member.role == "node" && member.process.is_some_and(|process| !process.is_stopped())
    });
    let addresses = running.map(|node| (node.name.clone(), node.address.clone()));
    // Nodes may have been started by hand beside the cluster's own.
    let is_own = |name: &str| own.members.iter().any(|member| member.name == name);
    let others = status.iter().flat_map(|status| &status.nodes);
    let others = others.filter(|node| !is_own(node.name.as_str()));
    let addresses =
        addresses.chain(others.map(|node| (node.name.to_string(), node.address.clone())));
    let answers = cluster.map(|cluster| ask_at(cluster, addresses.collect())).unwrap_or_default();
    let ailment = |name: &str| {
        let mut nodes = status.iter().flat_map(|status| &status.nodes);
        nodes.find(|node| node.name.as_str() == name).and_then(NodeInfo::ailment)
    };
    let processes = own.members.iter().map(|member| ProcessLine {
        role: member.role.clone(),
        name: member.name.clone(),
        instance_name: member.instance_name.clone(),
        az: member.az.clone(),
        pid: member.process.map(|process| process.pid),
        address: member.address.clone(),
        state: match member.process {
            None => "down",
            Some(process) if process.is_stopped() => "stopped",
            Some(_) => ailment(&member.name).unwrap_or("running"),
        }
        .to_owned(),
        node_state: None,
        last_error: None,
    });
    let id = status.as_ref().and_then(|status| {
        status.volumes.iter().find(|known| known.name == volume).map(|known| known.id)
    });
    let told = status.iter().flat_map(|status| &status.instances);
    let told: Vec<_> = told.filter(|told| Some(told.heartbeat.volume) == id).collect();
    let (instances, endpoints) = if volume == own.volume {
        (local_instances(&own.members, &told, status.is_some()), own.endpoints.clone())
    } else {
        let mut instances: Vec<_> = told.into_iter().map(instance_line).collect();
        let has_ended = |name: &str| {
            own.members.iter().any(|member| member.name == name && member.process.is_none())
        };
        for line in instances.iter_mut().filter(|line| has_ended(&line.name)) {
            line.pid = server(Path::new(&line.data_dir), line.pid).map(|process| process.pid);
            line.daemon_pid = None;
            "down".clone_into(&mut line.state);
        }
        let endpoints = direct_endpoints(&instances);
        (instances, endpoints)
    };
    // Without a control plane, what the nodes hold is taken for the supervisor's volume, and for no other.
    let answers = if status.is_some() || volume == own.volume { answers } else { Answers::new() };
    let report = assemble(status.as_ref(), &answers, volume, processes.collect(), instances);
    let control = status.and(own.control.as_ref());
    let replicas = control.and_then(|control| control.replicas().ok());
    let report = with_replicas(report, &replicas.unwrap_or_default());
    let health = control.and_then(|control| control.health().ok());
    let clusters = control.and_then(|control| control.observe_clusters().ok()).unwrap_or_default();
    let report = with_clusters(Report { endpoints, ..report }, &clusters);
    with_health(report, &health.unwrap_or_default(), &answers)
}

/// Endpoints of a volume that has no router: its writer's address, and a replica's if there is one.
fn direct_endpoints(instances: &[Instance]) -> Endpoints {
    let ready = |role: &str| {
        let found = instances.iter().find(|one| {
            one.role == role && InstanceState::named(&one.state) == InstanceState::Ready
        });
        found.map(|one| one.endpoint.clone())
    };
    Endpoints { writer: ready("writer"), reader: ready("replica").or_else(|| ready("writer")) }
}

/// The cluster's own instances as this machine shows them, and the others that sent a heartbeat.
fn local_instances(
    members: &[Member],
    told: &[&InstanceInfo],
    control_is_up: bool,
) -> Vec<Instance> {
    let mut lines = Vec::new();
    for own in members {
        let Some(data_dir) = &own.data_dir else { continue };
        let heard = told.iter().copied().find(|told| told.heartbeat.name == own.name);
        let mut line = heard.map(instance_line).unwrap_or_else(|| Instance {
            name: own.name.clone(),
            role: if own.is_replica { "replica" } else { "writer" }.to_owned(),
            endpoint: own.address.clone(),
            data_dir: data_dir.display().to_string(),
            ..Instance::default()
        });
        line.instance_name.clone_from(&own.instance_name);
        let daemon = own.process;
        let told_by = line.daemon_pid;
        line.daemon_pid = daemon.map(|process| process.pid);
        line.pid = server(Path::new(&line.data_dir), line.pid).map(|process| process.pid);
        line.state = match daemon {
            None => "down".to_owned(),
            Some(process) if process.is_stopped() => InstanceState::Stopped.name().to_owned(),
            Some(_) if !control_is_up && line.pid.is_some() => "running".to_owned(),
            // What was heard may be of the daemon before.
            Some(process) if told_by != Some(process.pid) => {
                InstanceState::Opening.name().to_owned()
            }
            Some(_) => line.state,
        };
        lines.push(line);
    }
    let strangers = told.iter().filter(|told| lines.iter().all(|l| l.name != told.heartbeat.name));
    let strangers: Vec<Instance> = strangers.copied().map(instance_line).collect();
    lines.extend(strangers);
    lines
}

/// The server that runs on a data directory of this machine, if one does. A postmaster may outlive its daemon.
fn server(data_dir: &Path, reported: Option<u32>) -> Option<Process> {
    let text = std::fs::read_to_string(data_dir.join("postmaster.pid")).ok();
    let process = Process::find(
        text.and_then(|text| text.lines().next()?.trim().parse().ok()).or(reported)?,
    )?;
    process.works_in(data_dir).then_some(process)
}
