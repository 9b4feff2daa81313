//! Who belongs to a development cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::bail;
use system::processes::{INSTANCE_PROGRAMS, Process, working_in};

use crate::directory::layout::Layout;
use crate::directory::names::{AGENT, CONTROL, REPLICAS, ROUTER, WRITER};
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
}

/// One process that `dev up` starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub name: &'static str,
    pub role: Role,
}

/// All of them, in the order they are started.
pub(crate) fn all(saved: &Saved) -> impl Iterator<Item = Member> + use<> {
    let nodes = saved.nodes().map(|name| Member { name, role: Role::Node });
    let served: Vec<_> = saved.served.keys().map(|name| intern(name)).collect();
    [Member { name: CONTROL, role: Role::Control }]
        .into_iter()
        .chain(nodes)
        .chain((!saved.regions.is_later()).then_some(Member { name: WRITER, role: Role::Compute }))
        .chain(saved.replicas().map(|name| Member { name, role: Role::Compute }))
        .chain(served.into_iter().map(|name| Member { name, role: Role::Compute }))
        .chain([Member { name: ROUTER, role: Role::Router }])
        .chain([Member { name: AGENT, role: Role::Agent }])
        .chain(saved.api_member().map(|name| Member { name, role: Role::Api }))
}

/// A member's name lives as long as the process.
fn intern(name: &str) -> &'static str {
    static NAMES: Mutex<Vec<&str>> = Mutex::new(Vec::new());
    let mut names = env::lock(&NAMES);
    names.iter().copied().find(|known| *known == name).unwrap_or_else(|| {
        let name: &str = name.to_owned().leak();
        names.push(name);
        name
    })
}

/// The member of this name.
pub(crate) fn find(saved: &Saved, name: &str) -> anyhow::Result<Member> {
    match all(saved).find(|member| member.name == name) {
        Some(member) => Ok(member),
        None => {
            let regions = saved.regions.all.iter().map(String::as_str);
            let names: Vec<&str> =
                all(saved).map(|member| -> &str { member.name }).chain(regions).collect();
            bail!("there is no `{name}` in this cluster; choose one of {}", names.join(" "))
        }
    }
}

impl Member {
    /// Its zone; the control plane and the router have none. Replicas are spread, beginning beside the writer's.
    pub fn az(self) -> Option<&'static str> {
        match self.role {
            Role::Control | Role::Router => None,
            Role::Agent | Role::Api => None,
            Role::Node => self.name.get(..1),
            Role::Compute => {
                let at = REPLICAS.iter().position(|name| *name == self.name);
                ["a", "b", "c"].get(at.map_or(0, |at| (at + 1) % 3)).copied()
            }
        }
    }

    /// Whether it is a read replica.
    pub fn is_replica(self) -> bool {
        REPLICAS.contains(&self.name)
    }

    /// Its directory; the router keeps nothing and works in the cluster's.
    pub fn dir(self, layout: &Layout, saved: &Saved) -> PathBuf {
        match self.role {
            Role::Control => layout.control(),
            Role::Agent => layout.dir.join(self.name),
            Role::Node => layout.node(self.name),
            Role::Compute => saved.instance(self.name),
            Role::Router | Role::Api => layout.dir.clone(),
        }
    }

    /// Where it is reached.
    pub fn address(self, saved: &Saved) -> String {
        match self.role {
            Role::Agent => String::new(),
            Role::Compute => format!("127.0.0.1:{}", saved.instance_port(self.name)),
            Role::Router => saved.endpoint(),
            Role::Control | Role::Node | Role::Api => saved.address(self.name).to_owned(),
        }
    }

    /// Its own process, if it runs.
    pub fn process(self, layout: &Layout) -> Option<Process> {
        Process::from_file(&layout.pid_file(self.name))
    }

    /// Its own process and, of an instance, every process that works in its directory (rule V4).
    pub fn processes(self, layout: &Layout, saved: &Saved) -> Vec<Process> {
        let mut found: Vec<Process> = self.process(layout).into_iter().collect();
        if self.role == Role::Compute {
            found.extend(working_in(&self.dir(layout, saved), INSTANCE_PROGRAMS));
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

    #[test]
    fn the_cluster_is_control_six_nodes_in_three_zones_a_writer_and_a_router() {
        let mut saved = crate::directory::tests::saved();
        let names: Vec<_> = all(&saved).map(|member| member.name).collect();
        assert_eq!(
            names,
            ["control", "a1", "a2", "b1", "b2", "c1", "c2", "writer", "router", "agent"]
        );
        assert_eq!(find(&saved, "b2").expect("there").az(), Some("b"));
        assert!(find(&saved, "b3").is_err());
        saved.spares = true;
        assert_eq!(find(&saved, "b3").expect("there").az(), Some("b"));
        saved.replicas = [("replica-2".to_owned(), 6003)].into();
        let replica = find(&saved, "replica-2").expect("there");
        assert_eq!((replica.az(), replica.is_replica()), (Some("c"), true));
        assert_eq!(replica.address(&saved), "127.0.0.1:6003");
        let error = find(&saved, "nobody").expect_err("absent").to_string();
        assert!(error.contains("nobody") && error.contains("a1 a2"), "{error}");
    }
}
