//! `sixfold node balance`.

use std::collections::BTreeMap;

use anyhow::Context as _;
use input::size;
use registry::balance::{Balance, MoveReason, NodeBalance, SegmentMove};
use registry::{Client, Duty, NodeState, ProblemCode};
use types::NodeId;

use super::args::BalanceArgs;
use crate::output::{print_either, row, table};

/// Moves of each kind that are listed.
const MOVES_MAX: usize = 20;

pub(super) fn run(control: &Client, args: &BalanceArgs) -> anyhow::Result<()> {
    let asked = if args.pause || args.resume {
        control.pause_balance(args.pause)
    } else {
        control.balance()
    };
    let balance = match asked {
        Err(error) if error.code() == Some(ProblemCode::NotFound) => {
            Err(error).context("this control plane has no balancer; upgrade it first")?
        }
        asked => asked?,
    };
    let unwell = unwell_nodes(control)?;
    let mut json = serde_json::to_value(&balance)?;
    for (at, node) in balance.nodes.iter().enumerate() {
        json["nodes"][at]["state"] = (*unwell.get(&node.name).unwrap_or(&"up")).into();
    }
    print_either(args.to.json, &json, || text(&balance, &unwell))
}

/// The states of the nodes that are not up and serving.
fn unwell_nodes(control: &Client) -> anyhow::Result<BTreeMap<NodeId, &'static str>> {
    let (nodes, health) = (control.topology()?.nodes, control.health()?);
    let state = |node: &registry::NodeInfo| match node.duty {
        Duty::Draining => Some("draining"),
        Duty::Lost => Some("lost"),
        Duty::Serving => health
            .node(node.name.as_str())
            .filter(|of| of.state != NodeState::Up)
            .map(|of| of.state.as_str()),
    };
    Ok(nodes.iter().filter_map(|node| Some((node.name, state(node)?))).collect())
}

fn text(balance: &Balance, unwell: &BTreeMap<NodeId, &str>) -> String {
    let Balance { paused, nodes, moving, planned, completed } = balance;
    let holding = nodes.iter().filter(|node| node.segments > 0 && unwell.contains_key(&node.name));
    let holding: Vec<_> = holding.map(|node| node.name.as_str()).collect();
    let state = match (paused, moving.is_empty() && planned.is_empty()) {
        (true, _) => "paused (`sixfold node balance --resume` starts it)",
        (false, true) if holding.is_empty() => "on, with nothing to move",
        (false, _) => "on",
    };
    let mut out = format!(
        "balancer: {state}; {} moving, {} planned, {completed} moved\n",
        moving.len(),
        planned.len()
    );
    if !holding.is_empty() {
        let names = holding.join(", ");
        out.push_str(&format!("groups with a copy on {names} wait for that node or its repair, unless a disk is full\n"));
    }
    let mut rows = vec![row(["node", "az", "state", "segments", "disk", "used", "load"])];
    rows.extend(nodes.iter().map(|node| node_row(node, unwell.get(&node.name).unwrap_or(&"up"))));
    table(&mut out, &rows);
    let mut rows = vec![row(["volume", "group", "from", "to", "size", "reason", "state"])];
    for (state, moves) in [("moving", moving), ("planned", planned)] {
        rows.extend(moves.iter().take(MOVES_MAX).map(|moved| move_row(moved, state)));
    }
    if rows.len() > 1 {
        table(&mut out, &rows);
    }
    if rows.len() <= moving.len() + planned.len() {
        out.push_str("--json lists all moves\n");
    }
    out
}

fn node_row(node: &NodeBalance, state: &str) -> Vec<String> {
    let known = |text: Option<String>| text.unwrap_or_else(|| "?".to_owned());
    let share = |(used, capacity): (u64, u64)| 100.0 * used as f64 / capacity.max(1) as f64;
    row([
        node.name.as_str(),
        node.az.as_str(),
        state,
        &node.segments.to_string(),
        &known(node.capacity_bytes.map(size::format)),
        &known(node.used_bytes.zip(node.capacity_bytes).map(|of| format!("{:.0}%", share(of)))),
        &known(node.bytes_per_second.map(|bytes| format!("{}/s", size::format(bytes)))),
    ])
}

fn move_row(moved: &SegmentMove, state: &str) -> Vec<String> {
    let reason = match moved.reason {
        Some(MoveReason::Full) => "full",
        Some(MoveReason::Space) => "space",
        Some(MoveReason::Load) => "load",
        Some(MoveReason::Spread) => "spread",
        None => "repair or drain",
    };
    let (group, bytes) = (moved.group.to_string(), size::format(moved.bytes));
    row([&moved.volume, &group, moved.from.as_str(), moved.to.as_str(), &bytes, reason, state])
}
