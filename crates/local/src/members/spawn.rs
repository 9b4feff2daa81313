//! The command that starts each service.

use std::fs::{self, OpenOptions};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use anyhow::Context as _;
use system::processes::Process;

use super::member::{Member, Role};
use super::{api, credentials};
use crate::directory::layout::Layout;
use crate::directory::names::{CONTROL, HOST};
use crate::directory::regions;
use crate::directory::saved::Saved;

impl Member {
    /// Starts it as a child of this process, its output appended to its log.
    pub fn spawn(&self, layout: &Layout, saved: &Saved) -> anyhow::Result<Process> {
        let dir = &self.dir;
        // volatile: made again at every start
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let path = layout.log(&self.name);
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&path)
            .with_context(|| format!("cannot open {}", path.display()))?;
        let program = std::env::current_exe().context("cannot locate the sixfold executable")?;
        let mut command = Command::new(&program);
        command.args(self.arguments(saved));
        if self.role == Role::Agent && saved.tls {
            command.arg("--ca").arg(layout.tls());
        }
        if let Some(file) = saved.master_key_file(layout).filter(|_| self.role == Role::Node) {
            command.arg("--master-key-file").arg(file);
        }
        if self.role == Role::Api {
            command.args(api::arguments(layout, saved));
        } else {
            command.arg("--dir").arg(dir);
        }
        if let Some(url) = saved.backup_url(layout).filter(|_| self.role == Role::Control) {
            command.arg(format!("--backup={url}"));
        }
        command.env_remove("SIXFOLD_TLS").arg("--audit-log").arg(layout.audit_log());
        if let Some(identity) = credentials::of(self, layout, saved)? {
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
            "SIXFOLD_MARIADBD_10_11",
            "SIXFOLD_MARIADBD_11_8",
            "SIXFOLD_MYSQLD",
            "SIXFOLD_MYSQLD_8_4",
            "SIXFOLD_MYSQLD_9_7",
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
        command.process_group(0).current_dir(dir).stdin(Stdio::null());
        command.stdout(log.try_clone().context("cannot redirect output to the log")?).stderr(log);
        let child =
            command.spawn().with_context(|| format!("cannot start {}", program.display()))?;
        // The child is collected by the supervisor, which collects orphans as well.
        let process = Process::of_child(child.id())
            .with_context(|| format!("cannot find {} in /proc", self.name))?;
        process.write_file(&layout.pid_file(&self.name))?;
        Ok(process)
    }

    fn arguments(&self, saved: &Saved) -> Vec<String> {
        let mut arguments = vec![self.role.as_str().to_owned()];
        let mut flag = |name: &str, value: &str| {
            arguments.push(format!("--{name}={value}"));
        };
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
            Role::Agent => return agent_arguments(saved),
            Role::Api => flag("listen", &self.address),
            Role::Node => {
                flag("name", &self.name);
                flag("listen", &self.address);
                if let Some(address) = saved.through.get(&self.name) {
                    flag("advertise", address);
                }
                if let Some(address) = regions::through(saved, "stream", &saved.regions.name) {
                    flag("replication-advertise", address);
                }
            }
            Role::Compute | Role::Router => unreachable!("the agent starts these"),
        }
        if self.role != Role::Control {
            let control = saved.through.get(CONTROL);
            flag("control", control.map_or(saved.control(), String::as_str));
            if let Some(http) = saved.http.get(&self.name) {
                flag("http", http);
            }
        }
        if let Some(az) = &self.zone {
            flag("az", az);
            flag("az-latency", &saved.az_latency.to_flag());
        }
        arguments
    }
}

/// The host has the addresses 127.H.L.x, where H and L are the bytes of the cluster's two ports, so that development clusters
/// on one machine do not collide. 127.0.0.1 comes last: it is for the endpoints and instances that `dev up` places there.
fn agent_arguments(saved: &Saved) -> Vec<String> {
    let block = |port: u16| format!("127.{}.{}.0/24", port >> 8, port & 0xff);
    let addresses = [saved.port, saved.port.saturating_add(1)].map(block).join(",");
    let fixed = ["agent", "--dev", "--name", HOST, "--az=a,b,c", "--control", saved.control()];
    let mut arguments: Vec<String> = fixed.map(str::to_owned).into();
    arguments.push(format!("--addresses={addresses},127.0.0.1"));
    arguments.extend(saved.cache_size.map(|bytes| format!("--cache-size={bytes}")));
    arguments
}
