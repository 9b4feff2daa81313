//! A system that is running on its hosts.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::host::Host;
use super::plan::Layout;
use super::site::Site;
use super::{Arguments, CHECKPOINT_SECONDS, pause};
use crate::system::connect;

const PATIENCE: Duration = Duration::from_secs(600);
const POLL_EVERY: Duration = Duration::from_millis(100);

/// What a process's CPU time is counted for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The primary, or the writer with its daemon.
    Database,
    /// Standbys, or replicas with their daemons.
    Replica,
    /// The storage nodes and the control plane.
    Storage,
}

impl Role {
    pub const ALL: [Role; 3] = [Role::Database, Role::Replica, Role::Storage];
}

struct Process {
    role: Role,
    child: Child,
    log: PathBuf,
}

/// When dropped, its processes stop cleanly, the last one first.
pub(crate) struct Deployment {
    /// Of the primary or the writer.
    pub port: u16,
    /// Of the standbys or replicas.
    pub replica_ports: Vec<u16>,
    pub hosts: Vec<Host>,
    /// The address of Sixfold's control plane.
    pub control: Option<String>,
    /// The default is a fast shutdown for PostgreSQL, and a clean stop for Sixfold.
    pub stop_signal: Signal,
    processes: Vec<Process>,
    log_prefix: String,
}

/// The settings of both systems' servers.
pub(super) fn settings(arguments: &Arguments) -> Vec<String> {
    let sized = [
        format!("shared_buffers={}MB", arguments.memory / 4),
        format!("checkpoint_timeout={CHECKPOINT_SECONDS}s"),
    ];
    let fixed = [
        "max_wal_size=1GB",
        "wal_compression=lz4",
        "random_page_cost=1.1",
        "autovacuum_work_mem=16MB",
        // The database host has one core.
        "jit=off",
        "max_parallel_workers_per_gather=0",
        "max_parallel_maintenance_workers=0",
    ];
    sized.into_iter().chain(fixed.map(str::to_owned)).collect()
}

impl Deployment {
    /// Hosts without processes.
    pub fn new(site: &Site, layout: Layout, hosts: &[&'static str]) -> Result<Deployment> {
        eprintln!("starting {} ...", layout.name());
        let hosts = hosts.iter().map(|name| Host::create(site, layout, name));
        Ok(Deployment {
            port: crate::sixfold::free_port_pair()?,
            replica_ports: Vec::new(),
            hosts: hosts.collect::<Result<_>>()?,
            control: None,
            stop_signal: Signal::INT,
            processes: Vec::new(),
            log_prefix: site.dir.join(layout.name()).display().to_string(),
        })
    }

    pub fn host(&self, name: &str) -> Result<&Host> {
        self.hosts.iter().find(|host| host.name == name).context("no such host")
    }

    /// Starts a process on a host. Its output goes to a file with this name, outside the hosts' disks.
    pub fn start(
        &mut self,
        name: &str,
        role: Role,
        host: &str,
        command: &mut Command,
    ) -> Result<()> {
        let log = PathBuf::from(format!("{}-{name}.log", self.log_prefix));
        let output = File::create(&log)?;
        self.host(host)?.place(command)?;
        // In a group of its own it gets no Ctrl-C, and is stopped in order.
        command.process_group(0).current_dir("/").stdin(Stdio::null());
        let child = command.stdout(output.try_clone()?).stderr(output).spawn();
        let child = child.with_context(|| format!("cannot start {command:?}"))?;
        self.processes.push(Process { role, child, log });
        Ok(())
    }

    pub fn pids(&self, role: Role) -> Vec<u32> {
        let own = self.processes.iter().filter(|process| process.role == role);
        own.map(|process| process.child.id()).collect()
    }

    /// Fails if a process has ended, or has been killed for memory.
    pub fn check(&self) -> Result<()> {
        for host in &self.hosts {
            let killed = host.cgroup.killed_for_memory()?;
            ensure!(killed == 0, "a process on host {} was killed for memory", host.name);
        }
        for Process { child, log, .. } in &self.processes {
            let lives = ::system::processes::Process::find(child.id()).is_some();
            ensure!(lives, "a process has ended; see {}", log.display());
        }
        Ok(())
    }

    /// Waits until a query on the server with this port returns true.
    pub fn wait_for(&self, port: u16, query: &str) -> Result<()> {
        self.wait_until(query, || Ok(connect(port)?.query_one(query, &[])?.try_get(0)?))
    }

    /// Waits until `is_done`, which may fail meanwhile.
    pub fn wait_until(&self, what: &str, is_done: impl Fn() -> Result<bool>) -> Result<()> {
        let begun = Instant::now();
        loop {
            match is_done() {
                Ok(true) => return Ok(()),
                last if begun.elapsed() > PATIENCE => {
                    bail!("waited in vain for `{what}` ({last:?}); see {}-*.log", self.log_prefix)
                }
                _ => self.check().and_then(|()| pause(POLL_EVERY))?,
            }
        }
    }

    /// Waits until its processes have ended their background work, and writes their dirty pages.
    pub fn wait_until_idle(&self) -> Result<()> {
        crate::cpu::wait_until_idle(&Role::ALL.map(|role| self.pids(role)).concat())?;
        self.hosts.iter().try_for_each(|host| crate::disk::sync(host.dir()))
    }

    /// Waits until every standby or replica has replayed what has been written so far.
    pub fn wait_for_replay(&self) -> Result<()> {
        let written = "select pg_current_wal_flush_lsn()::text";
        let written: String = connect(self.port)?.query_one(written, &[])?.try_get(0)?;
        let replicas = self.pids(Role::Replica).len();
        let query = format!(
            "select count(*) = {replicas} from pg_stat_replication where replay_lsn >= '{written}'"
        );
        self.wait_for(self.port, &query)
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        while let Some(Process { mut child, log, .. }) = self.processes.pop() {
            // A host kills what is left of a process.
            kill_process(Pid::from_child(&child), self.stop_signal).ok();
            let begun = Instant::now();
            while matches!(child.try_wait(), Ok(None)) {
                if begun.elapsed() > PATIENCE {
                    eprintln!("a process does not stop; see {}", log.display());
                    break;
                }
                std::thread::sleep(POLL_EVERY);
            }
        }
    }
}
