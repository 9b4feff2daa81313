//! Where a volume's pages are stored, as its nodes report it. Field names are a contract.

use std::time::{Duration, Instant};

use anyhow::ensure;
use backup::restore::seed::file_use;
use input::plural;
use registry::{Client, FileUse, Health, VolumeInfo};
use runtime::Age as _;
use serde::Serialize;

use super::lookup::find;
use crate::Progress;

const POLL_EVERY: Duration = Duration::from_millis(500);
const REPORT_EVERY: Duration = Duration::from_secs(2);

/// Sums over the nodes that answer.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Files {
    /// The volume's name.
    pub name: String,
    /// Page files shared with other volumes.
    pub shared_bytes: u64,
    /// Its own page files.
    pub private_bytes: u64,
    /// Objects that nodes have yet to download from a backup.
    pub remote_objects: u64,
    /// How many pages are known to be lost, or cannot be built. There may be more.
    pub unreadable_pages: u64,
    /// Each node's part.
    pub nodes: Vec<NodeFiles>,
}

/// One node's part.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct NodeFiles {
    /// The node's name.
    pub name: String,
    /// Whether it answers.
    pub answers: bool,
    /// Page files shared with other volumes.
    pub shared_bytes: u64,
    /// The volume's own page files.
    pub private_bytes: u64,
    /// Objects that it has yet to download.
    pub remote_objects: u64,
    /// Segments that are being rebuilt from peers.
    pub rebuilding: usize,
    /// Why it does not answer, or cannot download.
    pub problem: Option<String>,
}

impl NodeFiles {
    fn new(name: String, answer: anyhow::Result<Vec<FileUse>>) -> NodeFiles {
        let failure = answer.as_ref().err().map(|error| format!("{error:#}"));
        let segments = answer.unwrap_or_default();
        let sum = |field: fn(&FileUse) -> u64| segments.iter().map(field).sum();
        NodeFiles {
            name,
            answers: failure.is_none(),
            shared_bytes: sum(|of| of.shared_bytes),
            private_bytes: sum(|of| of.private_bytes),
            remote_objects: sum(|of| of.remote_objects),
            rebuilding: segments.iter().filter(|of| !of.full).count(),
            problem: failure.or_else(|| segments.iter().find_map(|of| of.problem.clone())),
        }
    }
}

impl Files {
    /// Asks the volume's nodes.
    pub fn of(volume: &VolumeInfo) -> anyhow::Result<Files> {
        let answers = file_use(volume)?;
        let unreadable =
            |segments: &Vec<FileUse>| segments.iter().map(|of| of.unreadable_pages).sum();
        let unreadable_pages =
            answers.values().filter_map(|of| of.as_ref().ok()).map(unreadable).max();
        let nodes: Vec<NodeFiles> =
            answers.into_iter().map(|(name, of)| NodeFiles::new(name.to_string(), of)).collect();
        let sum = |field: fn(&NodeFiles) -> u64| nodes.iter().map(field).sum();
        Ok(Files {
            name: volume.name.clone(),
            shared_bytes: sum(|node| node.shared_bytes),
            private_bytes: sum(|node| node.private_bytes),
            remote_objects: sum(|node| node.remote_objects),
            unreadable_pages: unreadable_pages.unwrap_or(0),
            nodes,
        })
    }

    /// How the volume depends on a backup; `None` if no node that answers does.
    pub fn dependency(&self) -> Option<String> {
        let mut downloading = self.nodes.iter().filter(|node| node.remote_objects > 0);
        let problem = downloading.find_map(|node| Some((&node.name, node.problem.as_ref()?)));
        let problem = problem.map_or_else(String::new, |(node, why)| format!(" ({node}: {why})"));
        let (name, count) = (&self.name, self.remote_objects);
        (count > 0).then(|| {
            format!(
                "volume {name} depends on its backup: {} to download{problem}",
                plural(count, "object")
            )
        })
    }
}

/// Why a volume's copies are not all known to be local; `None` if they are.
fn obstacle(files: &Files, health: &Health, volume: &VolumeInfo) -> Option<String> {
    let recorded = health.dependency(volume.id).filter(|of| !of.uncounted.is_empty());
    let absent = files.nodes.iter().filter(|node| !node.answers || node.rebuilding > 0);
    let absent: Vec<&str> = absent.map(|node| node.name.as_str()).collect();
    files.dependency().or_else(|| recorded.map(ToString::to_string)).or_else(|| {
        let (name, nodes) = (&files.name, absent.join(", "));
        (!absent.is_empty()).then(|| format!("waiting for the copies of volume {name} on {nodes}"))
    })
}

/// Waits until every copy of a lazily restored volume is local, also those of nodes that are down now.
pub fn wait_for_download(
    control: &Client,
    name: &str,
    progress: &dyn Progress,
) -> anyhow::Result<Files> {
    let mut told: Option<Instant> = None;
    loop {
        let volume = find(control, name)?;
        let files = Files::of(&volume)?;
        ensure!(
            files.nodes.iter().any(|node| node.answers),
            "no storage node of volume {name} answers"
        );
        let Some(obstacle) = obstacle(&files, &control.health()?, &volume) else {
            return Ok(files);
        };
        ensure!(!progress.is_cancelled(), "interrupted");
        if told.is_none_or(|told| told.age() >= REPORT_EVERY) {
            progress.say(&obstacle);
            told = Some(runtime::now());
        }
        runtime::sleep(POLL_EVERY);
    }
}
