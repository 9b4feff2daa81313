//! `lag`: how long after a commit a replica shows it, beside stock streaming replication under the same load.
//!
//! One client of the writer counts up in a row of its own and notes when each commit was answered; another asks
//! the replica for that row over and over and notes when it sees which number.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use postgres::Client;
use serde_json::json;

use crate::arguments::Common;
use crate::load;
use crate::report::{Column, Report};
use crate::sixfold::Sixfold;
use crate::stock::Stock;
use crate::system::{System, connect};

/// Between two of the counted commits.
const COMMIT_EVERY: Duration = Duration::from_millis(10);
/// Between two looks at the replica: the figures are too large by up to as much and one query.
const LOOK_EVERY: Duration = Duration::from_micros(200);

/// How much is written meanwhile. A round is a measurement of each system.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench lag\n  \
    sixfold-bench lag --rate 200 --rounds 1 --seconds 10")]
pub struct Arguments {
    /// Transactions a second (simple-update).
    #[arg(long, default_value_t = 1000)]
    rate: u32,
    /// pgbench clients.
    #[arg(long, default_value_t = 8)]
    clients: u32,
    /// pgbench scale factor.
    #[arg(long, default_value_t = 10)]
    scale: u32,
    #[command(flatten)]
    common: Common,
}

const COLUMNS: [Column; 7] = [
    ("round", "round", 0),
    ("system", "system", 0),
    ("transactions/s", "tps", 0),
    ("commits looked for", "commits", 0),
    ("lag p50, ms", "p50_ms", 2),
    ("p99", "p99_ms", 2),
    ("worst", "worst_ms", 2),
];

/// Runs the measurement.
///
/// # Errors
/// When a system does not come up, or its replica does not follow.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    let common = &arguments.common;
    let mut stock = Stock::up("alone")?;
    let sixfold = Sixfold::up_with(common.files.sixfold(), &["--replicas", "1"], &[])?;
    let ports = [stock.add_standby(1)?, sixfold.instance_port("replica-1")?];
    let systems = [&stock as &dyn System, &sixfold];
    for system in systems {
        load::initialise(system, arguments.scale)?;
        connect(system.port())?
            .batch_execute("create table counter(n bigint); insert into counter values (0)")?;
    }
    for round in 1..=common.rounds {
        for (system, replica) in systems.into_iter().zip(ports) {
            let rate = arguments.rate.to_string();
            let load = (arguments.clients, common.seconds);
            let (result, mut lags) = watched(system.port(), Some(replica), || {
                load::run_with(system, "simple-update", load, &["--rate", &rate])
            })?;
            lags.sort_by(f64::total_cmp);
            report.add(json!({
                "measure": "lag", "round": round, "system": name(system), "tps": result["tps"],
                "commits": lags.len(), "p50_ms": load::quantile(&lags, 0.5),
                "p99_ms": load::quantile(&lags, 0.99), "worst_ms": lags.last(),
            }))?;
        }
    }
    report.write_text(&common.files.table("lag"), &report.rows("lag", &COLUMNS))
}

fn name(system: &dyn System) -> &str {
    if system.name() == "alone" { "stock streaming" } else { system.name() }
}

/// Milliseconds from the answer to each counted commit until the replica showed it, while `load` runs.
pub fn watched<T>(
    writer: u16,
    replica: Option<u16>,
    load: impl FnOnce() -> Result<T>,
) -> Result<(T, Vec<f64>)> {
    let (mut writer, replica) = (connect(writer)?, replica.map(connect).transpose()?);
    let first: i64 = writer.query_one("select n from counter", &[])?.get(0);
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let counting = scope.spawn(|| count(&mut writer, first, &over));
        let looking =
            scope.spawn(|| replica.map_or(Ok(Vec::new()), |replica| look(replica, first, &over)));
        let result = load();
        over.store(true, Ordering::SeqCst);
        let committed = counting.join().expect("no panic")?;
        let seen = looking.join().expect("no panic")?;
        let lag = |(committed, seen): (&Instant, &Instant)| {
            seen.saturating_duration_since(*committed).as_secs_f64() * 1e3
        };
        Ok((result?, committed.iter().zip(&seen).map(lag).collect()))
    })
}

/// Counts up: when each commit was answered.
fn count(writer: &mut Client, first: i64, over: &AtomicBool) -> Result<Vec<Instant>> {
    let step = writer.prepare("update counter set n = $1")?;
    let mut committed = Vec::new();
    while !over.load(Ordering::SeqCst) {
        let next = first + 1 + i64::try_from(committed.len())?;
        writer.execute(&step, &[&next])?;
        committed.push(Instant::now());
        std::thread::sleep(COMMIT_EVERY);
    }
    Ok(committed)
}

/// When the replica first showed each number or a later one.
fn look(mut replica: Client, first: i64, over: &AtomicBool) -> Result<Vec<Instant>> {
    let ask = replica.prepare("select n from counter")?;
    let mut seen = Vec::new();
    while !over.load(Ordering::SeqCst) {
        let n: i64 = replica.query_one(&ask, &[]).context("ask the replica")?.get(0);
        seen.resize(usize::try_from(n - first).unwrap_or(0).max(seen.len()), Instant::now());
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(seen)
}
