//! `sixfold volume files`: where a volume's pages are stored, as its nodes report it. Field names are a contract.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use backup::restore::seed::file_use;
use input::size;
use registry::{FileUse, VolumeInfo};
use serde::Serialize;
use serde_json::json;

use super::args::FilesArgs;
use super::{client, find, no_such, print};
use crate::output::{row, say, table};

const POLL_EVERY: Duration = Duration::from_millis(500);
const REPORT_EVERY: Duration = Duration::from_secs(2);

/// Sums over the nodes that answer.
#[derive(Debug, Serialize)]
pub(crate) struct Files {
    name: String,
    pub shared_bytes: u64,
    pub private_bytes: u64,
    /// Objects that nodes have yet to download from a backup.
    pub remote_objects: u64,
    nodes: Vec<Node>,
}

#[derive(Debug, Serialize)]
struct Node {
    name: String,
    answers: bool,
    shared_bytes: u64,
    private_bytes: u64,
    remote_objects: u64,
    /// Segments that are being rebuilt from peers.
    rebuilding: usize,
    /// Why it does not answer, or cannot download.
    problem: Option<String>,
}

impl Node {
    fn new(name: String, answer: anyhow::Result<Vec<FileUse>>) -> Node {
        let failure = answer.as_ref().err().map(|error| format!("{error:#}"));
        let segments = answer.unwrap_or_default();
        let sum = |field: fn(&FileUse) -> u64| segments.iter().map(field).sum();
        Node {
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
        let answers = file_use(volume)?.into_iter();
        let nodes: Vec<Node> = answers.map(|(name, of)| Node::new(name.to_string(), of)).collect();
        let sum = |field: fn(&Node) -> u64| nodes.iter().map(field).sum();
        Ok(Files {
            name: volume.name.clone(),
            shared_bytes: sum(|node| node.shared_bytes),
            private_bytes: sum(|node| node.private_bytes),
            remote_objects: sum(|node| node.remote_objects),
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
            format!("volume {name} depends on its backup: {count} objects to download{problem}")
        })
    }

    fn text(&self) -> String {
        let (shared, private) = (size::format(self.shared_bytes), size::format(self.private_bytes));
        let mut out = format!("volume {}: {shared} shared, {private} private\n", self.name);
        out.extend(self.dependency().map(|line| line + "\n"));
        let mut rows = vec![row(["NODE", "SHARED", "PRIVATE", "TO DOWNLOAD", "NOTE"])];
        for node in &self.nodes {
            let rebuilding = if node.rebuilding > 0 { "being rebuilt" } else { "" };
            let known = |text: String| if node.answers { text } else { "-".to_owned() };
            rows.push(row([
                &node.name,
                &known(size::format(node.shared_bytes)),
                &known(size::format(node.private_bytes)),
                &known(node.remote_objects.to_string()),
                node.problem.as_deref().unwrap_or(rebuilding),
            ]));
        }
        table(&mut out, &rows);
        out
    }
}

pub(super) fn run(args: &FilesArgs) -> anyhow::Result<()> {
    let control = client(&args.to)?;
    let mut told: Option<Instant> = None;
    loop {
        let volume = find(&control, &args.name)?.with_context(|| no_such(&args.name))?;
        let files = Files::of(&volume)?;
        let answers = files.nodes.iter().any(|node| node.answers);
        ensure!(answers || !args.wait, "no storage node of volume {} answers", args.name);
        let Some(dependency) = files.dependency().filter(|_| args.wait) else {
            return print(&args.to, &json!({ "files": files }), || files.text());
        };
        if told.is_none_or(|told| told.elapsed() >= REPORT_EVERY) {
            say(&dependency);
            told = Some(Instant::now());
        }
        std::thread::sleep(POLL_EVERY);
    }
}
