//! `global`: a second region 80 ms away, beside a stock asynchronous standby over the same delay.
//!
//! It measures the time until a commit is visible there, the bytes between regions, the primary host's CPU with and
//! without a secondary, memory through a partition, and how long writes are away in a switchover and a failover.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::{Value, json};

use crate::arguments::Files;
use crate::lag::watched;
use crate::report::{Column, Report};
use crate::sixfold::Sixfold;
use crate::stock::Stock;
use crate::system::{System, connect};
use crate::wan::Wan;
use crate::{cpu, load};

const PATIENCE: Duration = Duration::from_secs(300);
/// Brings the table and its index into an instance's cache.
const READ_ALL: &str = "select sum(abalance) from pgbench_accounts;
    set enable_seqscan = off; select count(*) from pgbench_accounts where aid > 0";

/// The load and the distance.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench global\n  \
    sixfold-bench global --seconds 60 --partition-seconds 600")]
pub struct Arguments {
    /// Round trip between the regions, in milliseconds.
    #[arg(long, default_value_t = 80)]
    round_trip: u64,
    /// Transactions a second (simple-update).
    #[arg(long, default_value_t = 500)]
    rate: u32,
    /// pgbench scale factor.
    #[arg(long, default_value_t = 10)]
    scale: u32,
    /// Seconds of each measurement under load; each begins with a checkpoint.
    #[arg(long, default_value_t = 15)]
    seconds: u32,
    /// Seconds of the same load before each measurement. A new secondary writes its first page files meanwhile.
    #[arg(long, default_value_t = 12)]
    warm_up_seconds: u32,
    /// Seconds for which the regions are cut off from each other, under load.
    #[arg(long, default_value_t = 20)]
    partition_seconds: u32,
    #[command(flatten)]
    files: Files,
}

const LOAD: [Column; 8] = [
    ("system", "system", 0),
    ("transactions/s", "tps", 0),
    ("commit to visible p50, ms", "p50_ms", 1),
    ("p90", "p90_ms", 1),
    ("p99", "p99_ms", 1),
    ("p99 above the one-way delay", "above_ms", 1),
    ("bytes between regions per transaction", "bytes_per_tx", 0),
    ("primary host CPU per transaction, µs", "cpu_us_per_tx", 0),
];
const PARTITION: [Column; 4] = [
    ("seconds into the partition", "seconds", 0),
    ("sending node's memory, MB", "resident_mb", 1),
    ("another node's", "other_mb", 1),
    ("log held on its disk, MB", "held_mb", 1),
];
const OUTAGE: [Column; 2] = [("operation", "operation", 0), ("seconds", "seconds", 2)];

/// Runs the measurement.
///
/// # Errors
/// When a system does not come up, or its secondary does not follow.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    stock(arguments, report)?;
    let mut sixfold = Sixfold::up_with(arguments.files.sixfold(), &[], &[])?;
    prepare(&sixfold, arguments)?;
    let alone = measure(&sixfold, None, arguments, &|| Ok(0))?;
    report.add(named(alone, "sixfold, one region"))?;

    let wan = Wan::new(&["east", "west"])?;
    wan.set_cluster(sixfold.cluster_dir());
    let latency = format!("--region-latency={}", arguments.round_trip);
    let regions = wan.arguments().iter().chain([&latency]).map(String::as_str);
    sixfold.restart(&regions.collect::<Vec<_>>())?;
    let (west, reader) = (sixfold.endpoint_port() + 100, sixfold.endpoint_port() + 101);
    let two = measure(&sixfold, Some(reader), arguments, &|| Ok(wan.bytes()))?;
    report.add(named(two, "sixfold, two regions"))?;
    partition(&sixfold, &wan, arguments, report)?;

    let mut outage = |operation: &str, seconds: Duration| {
        report.add(json!({ "measure": "outage", "operation": operation, "seconds": seconds.as_secs_f64() }))
    };
    outage("catching up after the partition", wait_until_current(&sixfold, "west")?)?;
    let switch = |to: &str| {
        until_write(west, &commit(west)?, || sixfold.command(&["global", "switchover", "--to", to]))
    };
    outage("switchover command to first commit", switch("west")?)?;
    wait_until_current(&sixfold, "east")?;
    outage("switchover command to first commit", switch("east")?)?;
    wait_until_current(&sixfold, "west")?;
    let timeline = commit(west)?;
    sixfold.command(&["dev", "kill", "east"])?;
    let fail = || sixfold.command(&["global", "failover", "--to=west", "--allow-data-loss"]);
    outage("failover command to first commit", until_write(west, &timeline, fail)?)?;

    let tables = [
        report.rows("load", &LOAD),
        report.rows("partition", &PARTITION),
        report.rows("outage", &OUTAGE),
    ];
    report.write_text(&arguments.files.table("global"), &tables.join("\n"))
}

fn named(mut row: Value, system: &str) -> Value {
    row["system"] = system.into();
    row
}

fn prepare(system: &dyn System, arguments: &Arguments) -> Result<()> {
    load::initialise(system, arguments.scale)?;
    let counter =
        "create table counter(n bigint); insert into counter values (0); create table probe()";
    Ok(connect(system.port())?.batch_execute(counter)?)
}

/// Its bytes are the WAL that it sends, without the protocol around them.
fn stock(arguments: &Arguments, report: &mut Report) -> Result<()> {
    let mut stock = Stock::up("alone")?;
    prepare(&stock, arguments)?;
    stock.set_round_trip(Duration::from_millis(arguments.round_trip));
    let standby = stock.add_standby(1)?;
    let written = || -> Result<u64> {
        let row = connect(stock.port())?
            .query_one("select (pg_current_wal_lsn() - '0/0')::bigint", &[])?;
        Ok(u64::try_from(row.get::<_, i64>(0))?)
    };
    report.add(named(
        measure(&stock, Some(standby), arguments, &written)?,
        "stock asynchronous standby",
    ))
}

fn pgbench(system: &dyn System, arguments: &Arguments, seconds: u32) -> Result<Value> {
    load::run_with(system, "simple-update", (8, seconds), &["--rate", &arguments.rate.to_string()])
}

/// Without a secondary the probes run all the same, so that the primary's work is comparable.
fn measure(
    system: &dyn System,
    secondary: Option<u16>,
    arguments: &Arguments,
    bytes: &dyn Fn() -> Result<u64>,
) -> Result<Value> {
    for port in [system.port()].into_iter().chain(secondary) {
        connect(port)?.batch_execute(READ_ALL)?;
    }
    pgbench(system, arguments, arguments.warm_up_seconds.max(1))?;
    connect(system.port())?.batch_execute("checkpoint")?;
    cpu::wait_until_idle(&[std::process::id()])?;
    let before = bytes()?;
    let (result, mut lags) =
        watched(system.port(), secondary, || pgbench(system, arguments, arguments.seconds))?;
    lags.sort_by(f64::total_cmp);
    let (p99, transactions) =
        (load::quantile(&lags, 0.99), result["transactions"].as_f64().context("a count")?);
    let sent = secondary
        .map(|_| bytes().map(|after| (after - before) as f64 / transactions))
        .transpose()?;
    Ok(json!({
        "measure": "load", "tps": result["tps"], "p50_ms": load::quantile(&lags, 0.5), "p99_ms": p99,
        "p90_ms": load::quantile(&lags, 0.9),
        "above_ms": p99.map(|p99| p99 - arguments.round_trip as f64 / 2.0), "bytes_per_tx": sent,
        "cpu_us_per_tx": result["compute_cpu_us_per_tx"],
    }))
}

fn region(sixfold: &Sixfold, name: &str) -> Result<Value> {
    let status: Value = serde_json::from_str(&sixfold.command(&["global", "status", "--json"])?)?;
    let regions = status["regions"].as_array().context("regions")?;
    regions.iter().find(|region| region["name"] == name).cloned().context("no such region")
}

fn resident_mb(pid: u32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("RssAnon")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<f64>()? / 1024.0)
}

fn partition(
    sixfold: &Sixfold,
    wan: &Wan,
    arguments: &Arguments,
    report: &mut Report,
) -> Result<()> {
    const SAMPLES: u32 = 4;
    let node = region(sixfold, "east")?["node"].as_str().context("the sending node")?.to_owned();
    let pids =
        [sixfold.node_pid(&node)?, sixfold.node_pid(if node == "a1" { "a2" } else { "a1" })?];
    let held = sixfold.cluster_dir().join("nodes").join(&node).join("held");
    let entries = |dir: std::path::PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten();
    let step = arguments.partition_seconds.div_ceil(SAMPLES).max(1);
    wan.set_cut(true);
    for sample in 0..=SAMPLES {
        if sample > 0 {
            pgbench(sixfold, arguments, step)?;
        }
        let files = entries(held.clone()).flat_map(|dir| entries(dir.path()));
        let bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        report.add(json!({
            "measure": "partition", "seconds": sample * step, "resident_mb": resident_mb(pids[0])?,
            "other_mb": resident_mb(pids[1])?, "held_mb": bytes as f64 / f64::from(1 << 20),
        }))?;
    }
    wan.set_cut(false);
    Ok(())
}

/// The time until a secondary has every commit from before this call, and a replica.
fn wait_until_current(sixfold: &Sixfold, name: &str) -> Result<Duration> {
    let begun = Instant::now();
    loop {
        let (waited, region) = (begun.elapsed(), region(sixfold, name)?);
        let is_current =
            region["rpo_ms"].as_u64().is_some_and(|ms| Duration::from_millis(ms) < waited);
        if is_current && region["state"] == "secondary" && region["replicas"].as_u64() > Some(0) {
            return Ok(waited);
        }
        ensure!(waited < PATIENCE, "the secondary does not catch up: {region}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Commits through an endpoint; returns the timeline on which it did.
fn commit(port: u16) -> Result<String> {
    let sql =
        "insert into probe default values returning left(pg_walfile_name(pg_current_wal_lsn()), 8)";
    Ok(connect(port)?.query_one(sql, &[])?.get(0))
}

/// The time from the start of a command until a commit through this endpoint on a timeline after `before`.
fn until_write(
    port: u16,
    before: &str,
    command: impl FnOnce() -> Result<String>,
) -> Result<Duration> {
    let (has_failed, begun) = (AtomicBool::new(false), Instant::now());
    std::thread::scope(|scope| {
        let probing = scope.spawn(|| {
            while !has_failed.load(Ordering::SeqCst) && begun.elapsed() < PATIENCE {
                if commit(port).is_ok_and(|timeline| timeline.as_str() > before) {
                    return Some(begun.elapsed());
                }
                std::thread::sleep(Duration::from_millis(10));
            }
            None
        });
        let done = command().inspect_err(|_| has_failed.store(true, Ordering::SeqCst));
        let waited = probing.join().expect("no panic");
        done.and_then(|_| waited.context("writes did not come back"))
    })
}
