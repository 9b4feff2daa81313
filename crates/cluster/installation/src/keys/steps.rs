//! What both kinds of rotation do: add a key, and wait until the storage nodes use it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use encryption::{KeyId, KeySource, MasterKeys, Zeroizing};
use registry::{Client, Duty, NodeInfo};
use system::say;

const POLL_EVERY: Duration = Duration::from_millis(200);
const REPORT_EVERY: Duration = Duration::from_secs(5);

pub(crate) fn ids(ids: &[KeyId]) -> Vec<String> {
    ids.iter().map(KeyId::to_string).collect()
}

/// `old` behind the key in `file`, or a new one.
pub(crate) fn with_new_key(old: &MasterKeys, file: Option<&Path>) -> anyhow::Result<MasterKeys> {
    let Some(path) = file else { return Ok(old.with_new_key()?) };
    let new = KeySource::File(path.to_owned()).load()?.only_newest();
    let both = Zeroizing::new([new.to_text().as_bytes(), old.to_text().as_bytes()].concat());
    Ok(MasterKeys::parse(&both)?)
}

/// Whether the node holds or may get data.
pub(crate) fn is_in_use(node: &NodeInfo) -> bool {
    node.duty == Duty::Serving || node.segments + node.filling > 0
}

/// Waits until the key opens every encrypted node that holds or may get data.
pub(crate) fn wait_for_nodes(
    control: &Client,
    id: KeyId,
    timeout: Duration,
    force: bool,
) -> anyhow::Result<()> {
    let (begun, mut reported) = (Instant::now(), Instant::now());
    loop {
        let cluster = control.topology_with_keys()?;
        let keys = |node: &NodeInfo| cluster.encryption.get(node.name.as_str());
        let has =
            |node: &NodeInfo| keys(node).is_some_and(|it| it.master_keys.contains(&id.to_string()));
        // A node that is down may have no report: a recovered control store has lost it.
        let is_down = |node: &NodeInfo| node.seen_ms_ago.is_none();
        let nodes = &cluster.topology.nodes;
        let behind = nodes
            .iter()
            .filter(|it| is_in_use(it) && !has(it) && (keys(it).is_some() || is_down(it)));
        let behind: Vec<&str> = behind.map(|node| node.name.as_str()).collect();
        let (names, opens_any) = (behind.join(", "), nodes.iter().any(has));
        if behind.is_empty() || begun.elapsed() >= timeout {
            ensure!(
                opens_any,
                "master key {id} opens no node of this cluster, so nothing was changed; copy the key \
                 file to the storage hosts, and see `sixfold key status`"
            );
            ensure!(
                behind.is_empty() || force,
                "master key {id} does not open {names} yet, so nothing was changed; give these nodes \
                 the key and start them, replace them, or use --force and wipe them"
            );
            return Ok(());
        }
        if reported.elapsed() >= REPORT_EVERY {
            say(&format!("waiting for {names} to use master key {id}"));
            reported = Instant::now();
        }
        std::thread::sleep(POLL_EVERY);
    }
}
