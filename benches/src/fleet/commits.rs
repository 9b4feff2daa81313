//! TPC-B on volumes that differ only in the number of their empty groups.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use super::nodes::Fleet;
use crate::cpu::{seconds_of, wait_until_idle};
use crate::pgbench::{Pgbench, SslMode};
use crate::report::{Report, median};

/// With more, chance would decide how many nodes a commit goes to.
const NODES: u32 = 6;
const GROUP_BYTES: u64 = 192 << 20;
const SCALE: u64 = 10;
const CLIENTS: u32 = 8;
const SECONDS: u32 = 10;
const IDLE_FOR: Duration = Duration::from_secs(20);

pub(super) const RATE_ROWS: [(&str, &str); 2] =
    [("TPC-B, transactions a second", "tps"), ("CPU per transaction, ms", "transaction_cpu_ms")];

fn pgbench(fleet: &Fleet) -> Pgbench {
    Pgbench { port: fleet.cluster.endpoint_port(), sslmode: SslMode::Disable }
}

pub(super) fn create_tables(fleet: &Fleet) -> Result<()> {
    pgbench(fleet).initialise(SCALE)
}

/// The medians of [`RATE_ROWS`] for each fleet. They take turns, once their background work has ended.
pub(super) fn measure(fleets: &[&Fleet], rounds: u32) -> Result<Vec<[f64; 2]>> {
    let mut runs = vec![(Vec::new(), Vec::new()); fleets.len()];
    for _ in 0..rounds {
        for (fleet, (rates, costs)) in fleets.iter().zip(&mut runs) {
            fleets.iter().try_for_each(|fleet| wait_until_idle(&fleet.all_pids()?))?;
            let before = seconds_of(&fleet.all_pids()?)?;
            let rate = pgbench(fleet).timed("tpcb-like", CLIENTS, SECONDS)?;
            rates.push(rate);
            costs
                .push((seconds_of(&fleet.all_pids()?)? - before) * 1e3 / rate / f64::from(SECONDS));
        }
    }
    Ok(runs
        .into_iter()
        .map(|runs| <[_; 2]>::from(runs).map(|of| median(of).unwrap_or_default()))
        .collect())
}

pub(super) fn run(
    binary: Option<&Path>,
    sizes: &[u32],
    rounds: u32,
    report: &mut Report,
) -> Result<String> {
    let up = |groups: &u32| {
        let fleet = Fleet::up(binary, NODES, GROUP_BYTES)?;
        fleet.grow(*groups)?;
        create_tables(&fleet).map(|()| fleet)
    };
    let fleets = sizes.iter().map(up).collect::<Result<Vec<_>>>()?;
    let rates = measure(&Vec::from_iter(&fleets), rounds)?;
    for ((fleet, groups), [tps, cpu]) in fleets.iter().zip(sizes).zip(rates) {
        let pids = fleet.all_pids()?;
        wait_until_idle(&pids)?;
        let before = seconds_of(&pids)?;
        std::thread::sleep(IDLE_FOR);
        let idle = (seconds_of(&pids)? - before) * 100.0 / IDLE_FOR.as_secs_f64();
        report.add(json!({
            "measure": "fleet_commits", "groups": groups, "tps": tps, "transaction_cpu_ms": cpu, "idle_percent": idle,
        }))?;
    }
    let rows = [&RATE_ROWS[..], &[("Idle, % of a core", "idle_percent")]].concat();
    Ok(report.growth("fleet_commits", ("Groups", "groups"), &rows))
}
