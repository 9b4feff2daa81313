//! `sixfold node list`, `wait`, `drain` and `replace`.

use admin::Terminal;
use admin::nodes::{Node, evacuate, until_caught_up};
use anyhow::Context as _;
use registry::{Client, Duty, NodeHealth, NodeInfo};
use serde_json::json;
use types::NodeId;

use super::args::NodeCommand;
use crate::cli::ListArgs;
use crate::output::{print_result, row, table};

/// Does what was asked.
pub(crate) fn run(command: NodeCommand) -> anyhow::Result<()> {
    match command {
        NodeCommand::List(args) => {
            let client = client(&args)?;
            print(&client, &args, &client.topology()?.nodes, true)
        }
        NodeCommand::Wait(args) => {
            let control = Client::new(&args.cluster.control_address()?);
            // A wrong address is not waited for.
            control.topology()?;
            until_caught_up(&control, args.timeout, &Terminal)?;
            print_result("all copies have caught up")
        }
        NodeCommand::Drain(args) if args.cancel => {
            let client = client(&args.to)?;
            print(&client, &args.to, &[client.set_duty(args.name, Duty::Serving)?], false)
        }
        NodeCommand::Drain(args) => move_away(&args.to, args.name, Duty::Draining),
        NodeCommand::Replace(args) => move_away(&args.to, args.name, Duty::Lost),
        NodeCommand::Balance(args) => super::balance::run(&client(&args.to)?, &args),
    }
}

fn client(args: &ListArgs) -> anyhow::Result<Client> {
    Ok(Client::new(&args.cluster.control_address()?))
}

fn move_away(args: &ListArgs, name: NodeId, duty: Duty) -> anyhow::Result<()> {
    let client = client(args)?;
    print(&client, args, &[evacuate(&client, name, duty, &Terminal)?], false)
}

/// With `is_all`, it also names the nodes that have failed before they could register.
fn print(client: &Client, args: &ListArgs, infos: &[NodeInfo], is_all: bool) -> anyhow::Result<()> {
    let health = client.health()?;
    let nodes = infos.iter().map(|info| Node::new(info, health.node(info.name.as_str())));
    let nodes: Vec<Node> = nodes.collect();
    let is_listed = |node: &NodeHealth| infos.iter().any(|info| info.name == node.name);
    let shown = health.nodes.iter().filter(|node| is_all || is_listed(node));
    if args.json {
        let unregistered: Vec<_> = shown.filter(|node| !is_listed(node)).collect();
        let nodes = json!({ "nodes": nodes, "unregistered": unregistered });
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
    let failed = shown.filter(|node| node.last_error.is_some() || node.failed_starts > 1);
    out.extend(failed.filter_map(NodeHealth::problem).map(|problem| format!("\n{problem}")));
    print_result(&out)
}
