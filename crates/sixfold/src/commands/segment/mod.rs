//! `sixfold segment verify`. Exit status: 0 intact or repaired; 1 damage remains; 2 a node could not be asked.

pub(crate) mod args;

use std::process::ExitCode;

use admin::Terminal;
use admin::nodes::{ScrubOptions, Scrubbed, scrub};
use input::size;
use registry::Client;
use serde_json::json;

use crate::output::{print_either, row, say, table};
use args::{SegmentCommand, VerifyArgs};

/// Does what was asked.
pub(crate) fn run(command: &SegmentCommand) -> ExitCode {
    let SegmentCommand::Verify(args) = command;
    match verify(args) {
        Ok(nodes) if nodes.iter().any(Scrubbed::is_damaged) => ExitCode::from(1),
        Ok(nodes) if nodes.iter().any(|node| node.error.is_some()) => ExitCode::from(2),
        Ok(_) => ExitCode::SUCCESS,
        Err(error) => {
            say(&format!("sixfold: cannot verify segments: {error:#}"));
            ExitCode::from(2)
        }
    }
}

fn verify(args: &VerifyArgs) -> anyhow::Result<Vec<Scrubbed>> {
    let mut options = ScrubOptions::default();
    (options.nodes, options.volume) = (args.node.clone(), args.volume.clone());
    (options.group, options.wait) = (args.group, args.wait);
    let nodes = scrub(&Client::new(&args.to.cluster.control_address()?), &options, &Terminal)?;
    print_either(args.to.json, &json!({ "nodes": nodes }), || text(&nodes))?;
    Ok(nodes)
}

/// The outcome for people.
fn text(nodes: &[Scrubbed]) -> String {
    let mut rows = vec![row(["node", "segments", "checked", "bytes", "damaged", "left", ""])];
    rows.extend(nodes.iter().map(|node| {
        let places: u64 = node.left.iter().map(|segment| segment.places.max(1)).sum();
        row([
            node.node.as_str(),
            &node.segments.len().to_string(),
            &node.checked.to_string(),
            &size::format(node.bytes),
            &node.damaged.to_string(),
            &(places + node.log_left.len() as u64).to_string(),
            node.error.as_deref().unwrap_or_default(),
        ])
    }));
    let mut out = String::new();
    table(&mut out, &rows);
    for node in nodes {
        let segments = node.left.iter().map(|segment| segment.why.as_str());
        for why in segments.chain(node.log_left.iter().map(String::as_str)) {
            out += &format!("{}: {why}\n", node.node);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_damage_is_printed_with_its_node() {
        let mut node = Scrubbed::default();
        (node.node, node.log_left) = ("b1".to_owned(), vec!["block at 512".to_owned()]);
        let text = text(&[node]);
        assert!(text.contains("b1: block at 512"), "{text}");
    }
}
