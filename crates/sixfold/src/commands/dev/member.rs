//! Who belongs to a development cluster, and the command that starts each.

use std::fs::{self, OpenOptions};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, bail};

use super::layout::{CONTROL, Layout, REPLICAS, ROUTER, Saved, WRITER};
use system::processes::{INSTANCE_PROGRAMS, Process, working_in};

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
        .chain([Member { name: super::agent::AGENT, role: Role::Agent }])
        .chain(saved.api_member().map(|name| Member { name, role: Role::Api }))
}

/// A member's name lives as long as the process.
fn intern(name: &str) -> &'static str {
    static NAMES: Mutex<Vec<&str>> = Mutex::new(Vec::new());
    let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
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

    /// Starts it as a child of this process, its output appended to its log.
    pub fn spawn(self, layout: &Layout, saved: &Saved) -> anyhow::Result<Process> {
        let dir = self.dir(layout, saved);
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let path = layout.log(self.name);
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&path)
            .with_context(|| format!("cannot open {}", path.display()))?;
        let program = std::env::current_exe().context("cannot locate the sixfold executable")?;
        let mut command = Command::new(&program);
        command.args(self.arguments(saved)).args(super::agent::more_arguments(self, layout, saved));
        if let Some(file) = saved.master_key_file(layout).filter(|_| self.role == Role::Node) {
            command.arg("--master-key-file").arg(file);
        }
        if self.role == Role::Api {
            command.args(super::api::arguments(layout, saved));
        } else if self.role != Role::Router {
            command.arg("--dir").arg(&dir);
        }
        if let Some(url) = saved.backup_url(layout).filter(|_| self.role == Role::Control) {
            command.arg(format!("--backup={url}"));
        }
        command.env_remove("SIXFOLD_TLS").arg("--audit-log").arg(layout.dir.join("audit.log"));
        if let Some(identity) = super::credentials::of(self, layout, saved)? {
            command.arg("--tls").arg(identity);
        }
        // The child has another working directory.
        let by_version =
            pgwal::Version::ALL.iter().copied().map(compute::server::programs::variable);
        for variable in [
            "SIXFOLD_PG_BIN",
            "SIXFOLD_SHIM",
            "SIXFOLD_LOG_FILE",
            "SIXFOLD_MARIADBD",
            "SIXFOLD_MYSQL_SHIM",
        ]
        .map(String::from)
        .into_iter()
        .chain(by_version)
        {
            if let Some(Ok(path)) = std::env::var_os(&variable).map(std::path::absolute) {
                command.env(variable, path);
            }
        }
        command.args(["--supervisor", &std::process::id().to_string()]);
        // A group of its own keeps the terminal's Ctrl-C from it: `dev up` stops it in order.
        command.process_group(0).current_dir(&dir).stdin(Stdio::null());
        command.stdout(log.try_clone().context("cannot redirect output to the log")?).stderr(log);
        let child =
            command.spawn().with_context(|| format!("cannot start {}", program.display()))?;
        // The child is collected by the supervisor, which collects orphans as well.
        let process = Process::of_child(child.id())
            .with_context(|| format!("cannot find {} in /proc", self.name))?;
        process.write_file(&layout.pid_file(self.name))?;
        Ok(process)
    }

    fn arguments(self, saved: &Saved) -> Vec<String> {
        let mut arguments = vec![self.role.as_str().to_owned()];
        let mut flag = |name: &str, value: &str| {
            arguments.push(format!("--{name}={value}"));
        };
        let engine = saved.served.get(self.name).map_or(saved.engine, |served| served.engine);
        if matches!(self.role, Role::Compute | Role::Router) {
            flag("engine", engine.profile().name);
        }
        match self.role {
            Role::Control => {
                flag("listen", saved.control());
                if let Some(seconds) = saved.replace_after {
                    flag("replace-after", &seconds.to_flag());
                }
                if let Some(seconds) = saved.replace_slow_after {
                    flag("replace-slow-after", &seconds.to_flag());
                }
                if let Some(seconds) = saved.backup_retention {
                    flag("backup-retention", &seconds.to_flag());
                }
            }
            Role::Agent => return super::agent::arguments(saved),
            Role::Api => flag("listen", saved.address(self.name)),
            Role::Node => {
                flag("name", self.name);
                flag("listen", saved.address(self.name));
                if let Some(address) = saved.through.get(self.name) {
                    flag("advertise", address);
                }
                if let Some(address) = super::regions::through(saved, "stream", &saved.regions.name)
                {
                    flag("replication-advertise", address);
                }
            }
            Role::Compute => {
                flag("name", self.name);
                flag("port", &saved.instance_port(self.name).to_string());
                flag("hba", &saved.hba().to_string_lossy());
                if let Some(served) = saved.served.get(self.name) {
                    flag("volume", &served.volume);
                } else if self.is_replica() {
                    flag("role", "replica");
                } else if let Some(bytes) = saved.group_size {
                    flag("group-size", &bytes.to_string());
                }
                if let Some(bytes) = saved.cache_size {
                    flag("cache-size", &bytes.to_string());
                }
                if let Some(bytes) = saved.cache_limit.filter(|_| engine == saved.engine) {
                    flag("cache-limit", &bytes.to_string());
                }
                if saved.write_forwarding && engine.profile().forwards_writes {
                    flag("write-forwarding", "on");
                }
                for (name, value) in saved.locale.iter().filter(|_| engine == saved.engine) {
                    flag(name, value);
                }
                for (name, value) in saved.settings.iter().filter(|_| engine == saved.engine) {
                    flag("set", &format!("{name}={value}"));
                }
            }
            Role::Router => {
                flag("writer", &saved.endpoint());
                flag("reader", &saved.reader_endpoint());
            }
        }
        if self.role != Role::Control {
            let control = saved.through.get(super::layout::CONTROL);
            flag("control", control.map_or(saved.control(), String::as_str));
            if let Some(http) = saved.http.get(self.name) {
                flag("http", http);
            }
        }
        if let Some(az) = self.az() {
            flag("az", az);
            flag("az-latency", &saved.az_latency.to_flag());
        }
        if self.role == Role::Router {
            arguments.push("--reader-or-writer".to_owned());
            arguments.extend((!saved.regions.is_empty()).then(|| "--global".to_owned()));
            let forwards = saved.tls && engine.profile().takes_client_address;
            arguments.extend(forwards.then(|| "--forward-client-address".to_owned()));
        }
        arguments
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
        let mut saved = super::super::layout::tests::saved();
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
