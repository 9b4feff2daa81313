//! Sixfold on its hosts, with two storage nodes on each of three. Like stock's servers, its processes use no TLS.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};
use registry::{Client, InstanceRole};

use super::deployment::{self, Deployment, Role};
use super::host::{DATABASE_HOST, Host};
use super::plan::Layout;
use super::site::Site;
use super::{Arguments, data};
use crate::metrics::metrics;
use crate::sixfold::free_port_pair;
use crate::storage::nodes::free_address;

const ZONES: [&str; 3] = ["a", "b", "c"];
/// The least `node --memory`, in megabytes.
const NODE_MEMORY_MIN: u64 = 256;
/// Two nodes' budgets, and as much again for an instance.
pub(super) const SHARED_MEMORY_MIN: u64 = 4 * NODE_MEMORY_MIN;

/// Starts Sixfold with PostgreSQL, and loads the data if that has not been done.
pub(super) fn deploy(arguments: &Arguments, layout: Layout) -> Result<Deployment> {
    deploy_engine(&arguments.site()?, arguments.files.binary()?, layout, arguments)
}

/// The steps that depend on the database server.
pub(crate) trait Engine {
    /// Adds its options to the `sixfold compute` that is to run on this host.
    fn configure(&self, instance: &mut Command, host: &Host) -> Result<()>;
    /// Waits until the server on this port answers queries.
    fn wait_for(&self, deployment: &Deployment, port: u16) -> Result<()>;
    /// Loads the data if that has not been done.
    fn load(&self, port: u16) -> Result<()>;
}

impl Engine for Arguments {
    fn configure(&self, instance: &mut Command, host: &Host) -> Result<()> {
        let rules = host.dir().join("pg_hba.conf");
        std::fs::write(&rules, "local all all trust\nhost all all 127.0.0.1/32 trust\n")?;
        instance.arg("--hba").arg(rules);
        for setting in deployment::settings(self).iter().chain(&self.set) {
            instance.args(["--set", setting]);
        }
        Ok(())
    }

    fn wait_for(&self, deployment: &Deployment, port: u16) -> Result<()> {
        deployment.wait_for(port, "select true")
    }

    fn load(&self, port: u16) -> Result<()> {
        data::load(self, port)
    }
}

/// Starts the control plane, the nodes and the instances, and loads the data if that has not been done.
pub(crate) fn deploy_engine(
    site: &Site,
    binary: PathBuf,
    layout: Layout,
    engine: &dyn Engine,
) -> Result<Deployment> {
    let is_shared = layout == Layout::Shared;
    // The last three have the zones' nodes.
    let hosts: &[&str] =
        if is_shared { &[DATABASE_HOST, "b", "c"] } else { &[DATABASE_HOST, "a", "b", "c"] };
    let deployment = Deployment::new(site, layout, hosts)?;
    let mut ours = Ours { site, binary, engine, control: free_address("127.0.0.1")?, deployment };
    ours.start_control(is_shared)?;
    for (zone, host) in ZONES.into_iter().zip(&hosts[hosts.len() - ZONES.len()..]) {
        (1..=2).try_for_each(|number| ours.start_node(&format!("{zone}{number}"), zone, host))?;
    }
    let control = Client::new(&ours.control);
    let has_nodes = || Ok(control.topology()?.nodes.len() == types::COPIES);
    ours.deployment.wait_until("the nodes to register", has_nodes)?;

    let port = ours.deployment.port;
    ours.start_instance(Role::Database, "a", DATABASE_HOST, port)?;
    engine.load(port)?;
    if is_shared {
        let port = free_port_pair()?;
        ours.deployment.replica_ports.push(port);
        ours.start_instance(Role::Replica, "b", "b", port)?;
    }
    ours.deployment.hosts.iter().try_for_each(Host::limit_memory)?;
    ours.deployment.control = Some(ours.control);
    Ok(ours.deployment)
}

/// Where the writer has its cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CachePlace {
    Disk,
    /// In memory, while its files still have pages.
    Moving,
    Memory,
}

/// `None` for stock. Replicas are not asked: one whose disk keeps up has no reason to leave it.
pub(super) fn cache_place(deployment: &Deployment) -> Result<Option<CachePlace>> {
    const LEFT_BYTES_MAX: f64 = 32e6;
    let Some(control) = &deployment.control else { return Ok(None) };
    let instances = Client::new(control).status_in_brief()?.instances;
    let mut writers = instances.iter().filter(|told| told.heartbeat.role == InstanceRole::Writer);
    let address = writers.find_map(|told| told.heartbeat.http.as_ref());
    let metrics = metrics(address.context("the writer has not reported")?)?;
    let gauge = |name: &str| metrics.get(name).copied().unwrap_or(0.0);
    Ok(Some(if gauge("sixfold_cache_in_memory") == 0.0 {
        CachePlace::Disk
    } else if gauge("sixfold_cache_resident_bytes") >= LEFT_BYTES_MAX {
        CachePlace::Moving
    } else {
        CachePlace::Memory
    }))
}

struct Ours<'a> {
    site: &'a Site,
    binary: PathBuf,
    engine: &'a dyn Engine,
    /// The control plane's address.
    control: String,
    deployment: Deployment,
}

impl Ours<'_> {
    /// A subcommand whose directory has this name, on this host's disk.
    fn command(&self, subcommand: &str, name: &str, host: &str) -> Result<Command> {
        let mut command = Command::new(&self.binary);
        command.args([subcommand, "--dir"]).arg(self.deployment.host(host)?.dir().join(name));
        Ok(command)
    }

    fn start_control(&mut self, has_backup: bool) -> Result<()> {
        let mut control = self.command("control", "control", "c")?;
        control.args(["--listen", &self.control]);
        if has_backup {
            // Like a bucket, it is on none of the hosts' disks.
            let bucket = self.site.dir.join("backup");
            std::fs::create_dir_all(&bucket)?;
            control.args(["--backup", &format!("file://{}", bucket.display())]);
        }
        self.deployment.start("control", Role::Storage, "c", &mut control)
    }

    fn start_node(&mut self, name: &str, zone: &str, host: &str) -> Result<()> {
        let memory = format!("{}MB", NODE_MEMORY_MIN.max(self.site.memory_megabytes / 4));
        let mut node = self.command("node", name, host)?;
        node.args(["--name", name, "--az", zone, "--control", &self.control, "--memory", &memory]);
        node.args(["--listen", &free_address("127.0.0.1")?]);
        self.deployment.start(name, Role::Storage, host, &mut node)
    }

    fn start_instance(&mut self, role: Role, zone: &str, host: &str, port: u16) -> Result<()> {
        let name = if role == Role::Database { "writer" } else { "replica" };
        let mut instance = self.command("compute", name, host)?;
        instance.args(["--name", name, "--role", name, "--az", zone, "--control", &self.control]);
        instance.args(["--port", &port.to_string()]);
        self.engine.configure(&mut instance, self.deployment.host(host)?)?;
        self.deployment.start(name, role, host, &mut instance)?;
        self.engine.wait_for(&self.deployment, port)
    }
}
