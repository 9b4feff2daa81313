//! `sixfold node list`, `drain` and `replace`. JSON field names are a contract with scripts.

use std::time::Instant;

use anyhow::Context as _;
use registry::{Client, Duty, NodeInfo};
use serde::Serialize;
use serde_json::json;
use types::NodeId;

use super::args::NodeCommand;
use super::{POLL_EVERY, REPORT_EVERY, wait};
use crate::cli::ListArgs;
use crate::output::{print_result, row, say, table};

/// A node not heard for longer is silent.
const SILENT_MS: u64 = 5_000;

/// A storage node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Node {
    name: String,
    az: String,
    address: String,
    /// `up`, `full` (it is heard, and acknowledges nothing until its disk has room), `suspect` (it is heard,
    /// but a writer finds it far slower than the others) or `silent`.
    state: &'static str,
    /// `serving`, `draining` or `lost`.
    duty: Duty,
    /// Segments whose place it has.
    segments: usize,
    /// Segments that it copies, to take over a place.
    filling: usize,
    seen_ms_ago: Option<u64>,
    /// For how long some writer has found it suspect.
    suspect_ms: Option<u64>,
    /// Whether it said last that its disk is full.
    disk_full: bool,
}

impl From<&NodeInfo> for Node {
    fn from(info: &NodeInfo) -> Node {
        let heard = info.seen_ms_ago.is_some_and(|ms| ms < SILENT_MS);
        Node {
            name: info.name.to_string(),
            az: info.az.to_string(),
            address: info.address.clone(),
            state: if heard { info.ailment().unwrap_or("up") } else { "silent" },
            duty: info.duty,
            segments: info.segments,
            filling: info.filling,
            seen_ms_ago: info.seen_ms_ago,
            suspect_ms: info.suspect_ms,
            disk_full: info.disk_full,
        }
    }
}

/// Does what was asked.
pub(crate) fn run(command: NodeCommand) -> anyhow::Result<()> {
    match command {
        NodeCommand::List(args) => {
            let nodes = client(&args)?.topology()?.nodes;
            print(&args, &nodes.iter().map(Node::from).collect::<Vec<_>>())
        }
        NodeCommand::Wait(args) => wait::run(&args),
        NodeCommand::Drain(args) if args.cancel => {
            let node = client(&args.to)?.set_duty(args.name, Duty::Serving)?;
            print(&args.to, &[Node::from(&node)])
        }
        NodeCommand::Drain(args) => move_away(&args.to, args.name, Duty::Draining),
        NodeCommand::Replace(args) => move_away(&args.to, args.name, Duty::Lost),
    }
}

fn client(args: &ListArgs) -> anyhow::Result<Client> {
    Ok(Client::new(&args.cluster.control_address()?))
}

fn move_away(args: &ListArgs, name: NodeId, duty: Duty) -> anyhow::Result<()> {
    print(args, &[Node::from(&evacuate(&client(args)?, name, duty)?)])
}

/// Gives the node its duty, and tells how its segments move until none is left.
pub(crate) fn evacuate(client: &Client, name: NodeId, duty: Duty) -> anyhow::Result<NodeInfo> {
    let mut node = client.set_duty(name, duty)?;
    let mut told: Option<Instant> = None;
    while node.segments > 0 {
        if told.is_none_or(|told| told.elapsed() >= REPORT_EVERY) {
            say(&format!("{name}: {} segments left to move", node.segments));
            told = Some(Instant::now());
        }
        std::thread::sleep(POLL_EVERY);
        let nodes = client.topology()?.nodes;
        let found = nodes.into_iter().find(|node| node.name == name);
        node = found.with_context(|| format!("node {name} is no longer registered"))?;
        anyhow::ensure!(
            node.duty == duty,
            "another command cancelled or changed the move of {name}; see `sixfold node list`"
        );
    }
    Ok(node)
}

fn print(args: &ListArgs, nodes: &[Node]) -> anyhow::Result<()> {
    if args.json {
        let nodes = json!({ "nodes": nodes });
        return print_result(&serde_json::to_string_pretty(&nodes).context("plain values")?);
    }
    let mut rows = vec![row(["node", "az", "address", "state", "duty", "segments", "filling"])];
    rows.extend(nodes.iter().map(|node| {
        let duty = match node.duty {
            Duty::Serving => "serving",
            Duty::Draining => "draining",
            Duty::Lost => "lost",
        };
        row([
            node.name.as_str(),
            node.az.as_str(),
            node.address.as_str(),
            node.state,
            duty,
            &node.segments.to_string(),
            &node.filling.to_string(),
        ])
    }));
    let mut out = String::new();
    table(&mut out, &rows);
    print_result(&out)
}
