//! The processes of a development cluster: the services that `dev up` starts, and what its agent runs.

use std::fs;
use std::path::{Path, PathBuf};

use agent::Files;
use anyhow::bail;
use installation::runner::ROUTER_NAME;
use registry::{DbState, InstanceRecord, local_names};
use system::processes::{INSTANCE_PROGRAMS, Process, working_in};

use crate::directory::layout::Layout;
use crate::directory::names::{AGENT, CONTROL, MAIN_VOLUME, ROUTER, zone_of};
use crate::directory::saved::Saved;

/// What a member does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Control,
    Agent,
    Api,
    Node,
    Compute,
    Router,
}

impl Role {
    /// As the subcommand is called.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Control => "control",
            Role::Agent => "agent",
            Role::Api => "api",
            Role::Node => "node",
            Role::Compute => "compute",
            Role::Router => "router",
        }
    }

    /// Whether the agent starts it, rather than `dev up`.
    pub fn is_run_by_agent(self) -> bool {
        matches!(self, Role::Compute | Role::Router)
    }
}

/// One process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    /// Also of its log and its pid file. For an instance, its daemon's name.
    pub name: String,
    pub role: Role,
    pub zone: Option<String>,
    pub address: String,
    /// Its working directory.
    pub dir: PathBuf,
    pub instance: Option<InCluster>,
}

/// Which instance a daemon is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InCluster {
    pub cluster: String,
    pub name: String,
}

fn member(name: &str, role: Role, dir: PathBuf, address: &str) -> Member {
    let (name, address) = (name.to_owned(), address.to_owned());
    Member { name, role, zone: None, address, dir, instance: None }
}

/// What `dev up` starts, in that order.
pub(crate) fn services(layout: &Layout, saved: &Saved) -> Vec<Member> {
    let node = |name: &str| Member {
        zone: name.get(..1).map(str::to_owned),
        ..member(name, Role::Node, layout.node(name), saved.address(name))
    };
    let api = |name| member(name, Role::Api, layout.dir.clone(), saved.address(name));
    let mut all = vec![member(CONTROL, Role::Control, layout.control(), saved.control())];
    all.extend(saved.nodes().map(node));
    all.push(member(AGENT, Role::Agent, layout.agent(), ""));
    all.extend(saved.api_member().map(api));
    all
}

/// The instances of all clusters, those of `main` first. They are read from the agent's files, since the control plane may
/// be down.
pub(crate) fn instances(layout: &Layout, saved: &Saved) -> Vec<Member> {
    let instance = |process: &str, zone: &str, address: &str, cluster: &str, name: String| Member {
        zone: Some(zone.to_owned()),
        instance: Some(InCluster { cluster: cluster.to_owned(), name }),
        ..member(process, Role::Compute, saved.instance(process), address)
    };
    let recorded = |cluster: &str, record: &InstanceRecord| {
        let address = record.listener.address.to_string();
        instance(&record.process, &record.zone, &address, cluster, record.name.clone())
    };
    let files = Files::new(&layout.agent());
    let mut all = Vec::new();
    for cluster in files.clusters() {
        let staying =
            cluster.instances.iter().filter(|of| of.transition != Some(DbState::Deleting));
        all.extend(staying.map(|record| recorded(&cluster.name, record)));
    }
    let started = files.all_started().into_iter().map(|started| started.instance);
    let mut more: Vec<_> = started.map(|of| recorded(&of.cluster, &of.own_record())).collect();
    if saved.main_id.is_none() {
        more.extend(saved.daemons().map(|process| {
            let address = format!("127.0.0.1:{}", saved.instance_port(process));
            let name = local_names::of_daemon(process).unwrap_or_default();
            instance(process, zone_of(process), &address, MAIN_VOLUME, name)
        }));
    }
    for member in more {
        if all.iter().all(|known: &Member| known.name != member.name) {
            all.push(member);
        }
    }
    all.sort_by_key(|member| !member.is_in(MAIN_VOLUME));
    all
}

/// Every process: the control plane and the nodes, the instances, the router, then the agent and the API server.
pub(crate) fn all(layout: &Layout, saved: &Saved) -> Vec<Member> {
    let is_storage = |member: &Member| matches!(member.role, Role::Control | Role::Node);
    let (mut all, last): (Vec<_>, Vec<_>) =
        services(layout, saved).into_iter().partition(is_storage);
    all.extend(instances(layout, saved));
    all.push(member(ROUTER, Role::Router, layout.agent().join(ROUTER_NAME), &saved.endpoint()));
    all.extend(last);
    all
}

/// The member of this name. An instance also goes by its name in its cluster, and by its alias there.
pub(crate) fn find(layout: &Layout, saved: &Saved, name: &str) -> anyhow::Result<Member> {
    let all = all(layout, saved);
    let daemon = local_names::daemon(name);
    let found = (all.iter().find(|member| member.name == name))
        .or_else(|| all.iter().find(|member| member.shown_name() == name))
        .or_else(|| all.iter().find(|member| member.name == daemon))
        .or_else(|| {
            let clusters = Files::new(&layout.agent()).clusters();
            let record = clusters.iter().find_map(|cluster| cluster.instance(name))?;
            all.iter().find(|member| member.name == record.process)
        });
    let Some(found) = found else {
        let regions = saved.regions.all.iter().map(String::as_str);
        let names: Vec<&str> = all.iter().map(Member::shown_name).chain(regions).collect();
        bail!("there is no `{name}` in this cluster; choose one of {}", names.join(" "))
    };
    Ok(found.clone())
}

/// The processes of all these members.
pub(crate) fn processes(layout: &Layout, members: &[Member]) -> Vec<Process> {
    members.iter().flat_map(|member| member.processes(layout)).collect()
}

impl Member {
    /// The name that `sixfold status` prints.
    pub fn shown_name(&self) -> &str {
        self.instance.as_ref().map_or(&self.name, |instance| &instance.name)
    }

    /// Whether it is an instance of this cluster.
    pub fn is_in(&self, cluster: &str) -> bool {
        self.instance.as_ref().is_some_and(|instance| instance.cluster == cluster)
    }

    /// Its own process, if it runs.
    pub fn process(&self, layout: &Layout) -> Option<Process> {
        Process::from_file(&layout.pid_file(&self.name))
    }

    /// Whether it runs and is not suspended.
    pub fn is_running(&self, layout: &Layout) -> bool {
        self.process(layout).is_some_and(|process| !process.is_stopped())
    }

    /// Its own process and, if the agent runs it, every process that works in its directory (rule V4).
    pub fn processes(&self, layout: &Layout) -> Vec<Process> {
        let mut found: Vec<Process> = self.process(layout).into_iter().collect();
        if self.role.is_run_by_agent() {
            found.extend(working_in(&self.dir, INSTANCE_PROGRAMS));
        }
        found.sort_by_key(|process| process.pid);
        found.dedup();
        found
    }
}

/// The last lines of a log that the last process wrote, for a failure's message.
pub(crate) fn log_tail(path: &Path, lines_max: usize) -> String {
    let text = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let last = text.rfind("process starts").and_then(|at| text.get(..at)?.rfind('\n'));
    let lines: Vec<&str> = text.get(last.map_or(0, |at| at + 1)..).unwrap_or("").lines().collect();
    let tail = lines.iter().skip(lines.len().saturating_sub(lines_max));
    tail.map(|line| format!("  {line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::tests::{fresh, layout};

    #[test]
    fn the_cluster_is_control_six_nodes_in_three_zones_a_writer_and_a_router() {
        let (_dir, layout) = layout();
        let mut saved = fresh(&layout);
        let names: Vec<_> = all(&layout, &saved).into_iter().map(|member| member.name).collect();
        assert_eq!(
            names,
            ["control", "a1", "a2", "b1", "b2", "c1", "c2", "writer", "router", "agent"]
        );
        assert_eq!(find(&layout, &saved, "b2").expect("there").zone.as_deref(), Some("b"));
        assert!(find(&layout, &saved, "b3").is_err());
        saved.spares = true;
        assert_eq!(find(&layout, &saved, "b3").expect("there").zone.as_deref(), Some("b"));
        saved.replicas = [("replica-2".to_owned(), 6003)].into();
        let replica = find(&layout, &saved, "replica-2").expect("there");
        assert_eq!((replica.zone.as_deref(), &*replica.address), (Some("c"), "127.0.0.1:6003"));
        assert_eq!(find(&layout, &saved, "local-3").expect("there"), replica);
        let error = find(&layout, &saved, "nobody").expect_err("absent").to_string();
        assert!(error.contains("nobody") && error.contains("a1 a2"), "{error}");
    }
}
