//! `sampling`: the CPU of the threads that sample sessions, against all of the database host's.
//!
//! The cost is far below the noise between two runs, so it is read from the scheduler's accounts within each.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::json;

use crate::arguments::Common;
use crate::cpu;
use crate::pgbench::{Pgbench, SslMode};
use crate::report::{Column, Report, median};
use crate::sixfold::Sixfold;
use crate::system::System as _;

const SCALE: u64 = 10;
const COLUMNS: &[Column] = &[
    ("Workload", "workload", 0),
    ("Clients", "clients", 0),
    ("Host's CPU per transaction (µs)", "host_us", 0),
    ("Of that, sampling (µs)", "sampling_us", 2),
    ("Share (%)", "percent", 2),
];

/// How much load.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  sixfold-bench sampling --seconds 5")]
pub struct Arguments {
    /// Numbers of clients.
    #[arg(long, value_delimiter = ',', default_value = "8,200")]
    clients: Vec<u32>,
    #[command(flatten)]
    common: Common,
}

/// The daemon's `sampler` thread, and all work of the server's background worker.
fn sampling_seconds(daemon: u32) -> Result<f64> {
    let read = |dir: &Path, file| fs::read_to_string(dir.join(file)).unwrap_or_default();
    let (mut processes, mut found) = (vec![daemon.to_string()], Vec::new());
    while let Some(pid) = processes.pop() {
        for task in fs::read_dir(format!("/proc/{pid}/task"))
            .into_iter()
            .flatten()
            .flatten()
            .map(|task| task.path())
        {
            processes.extend(read(&task, "children").split_whitespace().map(str::to_owned));
            if read(&task, "comm") == "sampler\n"
                || read(&task, "cmdline").starts_with("postgres: sixfold")
            {
                found.push(
                    read(&task, "schedstat")
                        .split(' ')
                        .next()
                        .context("no schedstat")?
                        .parse::<f64>()?
                        / 1e9,
                );
            }
        }
    }
    ensure!(found.len() >= 2, "the sampling threads were not found");
    Ok(found.iter().sum())
}

/// Measures.
///
/// # Errors
/// When the cluster or pgbench fails.
pub fn run(Arguments { clients, common }: &Arguments, report: &mut Report) -> Result<()> {
    let cluster = Sixfold::up(common.files.sixfold())?;
    let (to, daemon) =
        (Pgbench { port: cluster.port(), sslmode: SslMode::Disable }, cluster.node_pid("writer")?);
    to.initialise(SCALE)?;
    let used = || anyhow::Ok([cpu::seconds_of(&[daemon])?, sampling_seconds(daemon)?]);
    for (workload, clients) in ["select-only", "tpcb-like"]
        .iter()
        .flat_map(|name| clients.iter().map(move |count| (name, count)))
    {
        let mut rounds = Vec::new();
        for _ in 0..common.rounds {
            let (before, tps, after) =
                (used()?, to.timed(workload, *clients, common.seconds)?, used()?);
            let [host, sampling] =
                [0, 1].map(|at| 1e6 * (after[at] - before[at]) / tps / f64::from(common.seconds));
            rounds.push([host, sampling, 100.0 * sampling / host]);
        }
        let [host, sampling, percent] =
            [0, 1, 2].map(|at| median(rounds.iter().map(|round| round[at])));
        report.add(json!({
            "measure": "sampling", "workload": workload, "clients": clients,
            "host_us": host, "sampling_us": sampling, "percent": percent,
        }))?;
    }
    let text = report.rows("sampling", COLUMNS);
    report.write_text(&common.files.table("sampling"), &text)
}
