//! The time from a node's loss to six copies of everything, for the same data on more and more nodes.

use std::path::Path;

use anyhow::Result;
use serde_json::json;

use super::nodes::{Fleet, until};
use crate::report::{Report, median};
use crate::system::{System as _, connect};

const GROUP_BYTES: u64 = 8 << 20;
/// Rows that do not compress, eight to a page.
const ROW: &str = "(select string_agg(sha512((id * 16 + part)::text::bytea), '') from generate_series(1, 15) part)";
const ROWS_PER_MEGABYTE: u64 = 1024;

pub(super) fn run(
    binary: Option<&Path>,
    sizes: &[u32],
    (megabytes, rounds): (u64, u32),
    report: &mut Report,
) -> Result<String> {
    for nodes in sizes {
        let mut fleet = Fleet::up(binary, *nodes, GROUP_BYTES)?;
        let rows = megabytes * ROWS_PER_MEGABYTE;
        let load = format!("create table t as select id, {ROW} from generate_series(1, {rows}) id");
        connect(fleet.cluster.endpoint_port())?.batch_execute(&load)?;
        fleet.control.pause_balance(true)?;
        let (mut lost, mut repairs) = ("c2".to_owned(), Vec::new());
        for _ in 0..rounds {
            until("the moves to end", || Ok(fleet.control.balance()?.moving.is_empty()))?;
            crate::cpu::wait_until_idle(&[fleet.cluster.storage_pids()?, fleet.pids()].concat())?;
            // The zone keeps its number of nodes, and six nodes need one to repair to.
            fleet.add_node("c")?;
            repairs.push(fleet.lose_node(&lost)?);
            let zone =
                fleet.control.topology()?.nodes.into_iter().filter(|node| node.az.as_str() == "c");
            let mut zone: Vec<_> = zone.filter(|node| node.segments > 0).collect();
            zone.sort_by_key(|node| node.segments);
            lost = zone[zone.len() / 2].name.to_string();
        }
        let segments = median(repairs.iter().map(|(segments, _)| *segments as f64));
        let seconds = median(repairs.iter().map(|(_, seconds)| *seconds));
        report.add(json!({"measure": "fleet repair", "nodes": nodes, "segments": segments, "seconds": seconds}))?;
    }
    let rows =
        [("The lost node's segments", "segments"), ("To six copies of everything, s", "seconds")];
    Ok(report.growth("fleet repair", ("Nodes", "nodes"), &rows))
}
