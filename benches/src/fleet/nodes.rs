//! A development cluster with backup and further storage nodes.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use registry::{AddGroup, Client, NodeInfo, ProblemCode};

use crate::sixfold::{Sixfold, free_port_pair};
use crate::system::System as _;

const ZONES: [&str; 3] = ["a", "b", "c"];
const PATIENCE: Duration = Duration::from_secs(1800);

/// A node that is killed when this is dropped.
struct Node(Child);

impl Drop for Node {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

pub(super) struct Fleet {
    /// Stopped before the nodes, which its writer needs to stop cleanly.
    pub cluster: Sixfold,
    pub control: Client,
    added: BTreeMap<String, Node>,
    /// Nodes that were ever started.
    count: usize,
    dir: tempfile::TempDir,
}

/// Waits for a condition, and returns the seconds that this took.
pub(super) fn until(what: &str, mut is_so: impl FnMut() -> Result<bool>) -> Result<f64> {
    let begun = Instant::now();
    while !is_so()? {
        ensure!(begun.elapsed() < PATIENCE, "gave up waiting for {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(begun.elapsed().as_secs_f64())
}

impl Fleet {
    pub fn up(binary: Option<&Path>, nodes: u32, group_bytes: u64) -> Result<Fleet> {
        let options = ["--tls", "off", "--group-size", &format!("{}kB", group_bytes >> 10)];
        let cluster = Sixfold::with_defaults(binary, &options)?;
        let saved = std::fs::read(cluster.cluster_dir().join("dev.json"))?;
        let saved: serde_json::Value = serde_json::from_slice(&saved)?;
        let control = Client::new(saved["addresses"]["control"].as_str().context("control")?);
        let dir = tempfile::Builder::new().prefix("sixfold-nodes-").tempdir()?;
        let mut fleet = Fleet { cluster, control, added: BTreeMap::new(), count: 6, dir };
        for zone in ZONES.iter().cycle().take(nodes as usize - fleet.count) {
            fleet.add_node(zone)?;
        }
        Ok(fleet)
    }

    /// Starts a node with an empty disk, and returns its name once it has registered.
    pub fn add_node(&mut self, zone: &str) -> Result<String> {
        self.count += 1;
        let name = format!("{zone}{}", self.count);
        let log = File::create(self.dir.path().join(format!("{name}.log")))?;
        let mut node = Command::new(self.cluster.binary());
        node.args(["node", "--name", &name, "--az", zone, "--control", self.control.address()]);
        node.args(["--listen", &format!("127.0.0.1:{}", free_port_pair()?), "--dir"]);
        let node = node.arg(self.dir.path().join(&name)).stdout(log.try_clone()?).stderr(log);
        self.added.insert(name.clone(), Node(node.spawn()?));
        until("a node to register", || Ok(self.node(&name)?.is_some()))?;
        Ok(name)
    }

    pub fn node(&self, name: &str) -> Result<Option<NodeInfo>> {
        Ok(self.control.topology()?.nodes.into_iter().find(|node| node.name.as_str() == name))
    }

    /// Kills a node for good. Returns its segments, and the seconds until other nodes have taken its places.
    pub fn lose_node(&mut self, name: &str) -> Result<(usize, f64)> {
        let segments = self.node(name)?.context("no such node")?.segments;
        let begun = Instant::now();
        if self.added.remove(name).is_none() {
            self.cluster.command(&["dev", "kill", name])?;
        }
        self.control.set_duty(name.parse()?, registry::Duty::Lost)?;
        until("the repair", || Ok(self.node(name)?.is_none_or(|node| node.segments == 0)))?;
        Ok((segments, begun.elapsed().as_secs_f64()))
    }

    /// The nodes that were started here.
    pub fn pids(&self) -> Vec<u32> {
        self.added.values().map(|node| node.0.id()).collect()
    }

    /// The roots of all its processes.
    pub fn all_pids(&self) -> Result<Vec<u32>> {
        Ok([self.cluster.compute_pids()?, self.cluster.storage_pids()?, self.pids()].concat())
    }

    /// Adds empty groups by the request with which the writer adds them.
    pub fn grow(&self, groups: u32) -> Result<()> {
        let look = || self.control.volume_named("main")?.context("there is no volume");
        let volume = look()?;
        let (mut count, mut expected_geometry) =
            (volume.groups.len() as u32, volume.geometry_epoch);
        while count < groups {
            let request = AddGroup { epoch: volume.epoch, expected_geometry };
            (count, expected_geometry) = match self.control.add_group(volume.id, &request) {
                Ok(added) => (added.group.id + 1, added.geometry_epoch),
                // The writer has added one, too.
                Err(error) if error.code() == Some(ProblemCode::Changed) => {
                    look().map(|now| (now.groups.len() as u32, now.geometry_epoch))?
                }
                Err(error) => return Err(error.into()),
            };
            if count.is_multiple_of(1000) {
                eprintln!("{count} groups");
            }
        }
        Ok(())
    }
}
