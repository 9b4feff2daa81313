//! `prewarm`: the time from a writer's death until random point reads are back at 90 % of their rate, on a replica
//! whose cache is empty, with and without prewarming.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::{Value, json};

use crate::arguments::Files;
use crate::load;
use crate::report::{Column, Report, median};
use crate::sixfold::Sixfold;
use crate::system::connect;

const PATIENCE: Duration = Duration::from_secs(300);
/// The rate is sampled this often, over this many samples.
const SAMPLE: Duration = Duration::from_millis(100);
const WINDOW: usize = 5;
const SHARE: f64 = 0.9;

/// Of what size, and how often.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench prewarm\n  \
    sixfold-bench prewarm --scale 100 --az-latency 1ms")]
pub struct Arguments {
    /// pgbench scale factor: a scale is about 16 MB, all of it in the working set.
    #[arg(long, default_value_t = 50)]
    pub scale: u32,
    /// Clients.
    #[arg(long, default_value_t = 8)]
    pub clients: u32,
    /// Failovers with prewarming, and as many without.
    #[arg(long, default_value_t = 3)]
    pub rounds: u32,
    /// Seconds over which the rate before a failover is measured.
    #[arg(long, default_value_t = 3)]
    pub seconds: u32,
    /// Simulated round trip between zones.
    #[arg(long, default_value = "0ms")]
    pub az_latency: String,
    #[command(flatten)]
    pub files: Files,
}

const COLUMNS: [Column; 5] = [
    ("prewarm", "prewarm", 0),
    ("failovers", "runs", 0),
    ("reads/s before", "tps_before", 0),
    ("first read after, s", "first_s", 2),
    ("90 % of the rate after, s", "recovered_s", 2),
];

/// Runs the measurement.
///
/// # Errors
/// When the cluster does not come back.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    for prewarm in ["on", "off"] {
        let runs = failovers(arguments, prewarm, report)?;
        let of = |field: &str| median(runs.iter().filter_map(|run| run[field].as_f64()));
        report.add(json!({
            "measure": "prewarm", "prewarm": prewarm, "runs": runs.len(),
            "tps_before": of("tps_before"), "first_s": of("first_s"),
            "recovered_s": of("recovered_s"),
        }))?;
    }
    report.write_text(&arguments.files.table("prewarm"), &report.rows("prewarm", &COLUMNS))
}

/// The results of all rounds with prewarming `on` or `off`.
pub fn failovers(arguments: &Arguments, prewarm: &str, report: &mut Report) -> Result<Vec<Value>> {
    let options = ["--replicas", "1", "--az-latency", &arguments.az_latency];
    let options = [&options[..], &["--cache-size", "32GB"]].concat();
    let environment = [("SIXFOLD_PREWARM", prewarm), ("SIXFOLD_WORKING_SET_INTERVAL", "1s")];
    let cluster = Sixfold::up_with(arguments.files.sixfold(), &options, &environment)?;
    // The replica would otherwise keep the pages that it replays.
    let (mut down, mut runs) = (ready(&cluster, "replica")?, Vec::new());
    cluster.command(&["dev", "kill", &down])?;
    load::initialise(&cluster, arguments.scale)?;
    for round in 1..=arguments.rounds {
        cluster.command(&["dev", "wipe", &down])?;
        cluster.command(&["dev", "start", &down, "--no-wait"])?;
        ready(&cluster, "replica")?;
        down = ready(&cluster, "writer")?;
        let mut run = fail_over(&cluster, &down, arguments)?;
        (run["measure"], run["prewarm"]) = ("prewarm_run".into(), prewarm.into());
        run["round"] = round.into();
        report.add(run.clone())?;
        runs.push(run);
    }
    Ok(runs)
}

/// Waits for an instance that is ready in this role, and returns its name.
pub fn ready(cluster: &Sixfold, role: &str) -> Result<String> {
    let begun = Instant::now();
    loop {
        let status = cluster.status()?;
        let mut instances = status["instances"].as_array().context("instances")?.iter();
        if let Some(found) = instances.find(|one| one["role"] == role && one["state"] == "ready") {
            return Ok(found["name"].as_str().context("a name")?.to_owned());
        }
        ensure!(begun.elapsed() < PATIENCE, "no {role} is ready: {status:#}");
        std::thread::sleep(SAMPLE);
    }
}

/// Kills a warm writer under load.
fn fail_over(cluster: &Sixfold, writer: &str, arguments: &Arguments) -> Result<Value> {
    let port = cluster.endpoint_port();
    connect(port)?.batch_execute(
        "select sum(abalance) from pgbench_accounts;
         set enable_seqscan = off; select count(aid) from pgbench_accounts",
    )?;
    let (done, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let rows = u64::from(arguments.scale) * 100_000;
    std::thread::scope(|scope| {
        for seed in 0..arguments.clients {
            let (done, stop) = (&done, &stop);
            scope.spawn(move || {
                let mut random = u64::from(seed);
                while !stop.load(Relaxed) {
                    // A session ends with its server.
                    if read(port, rows, &mut random, done, stop).is_err() {
                        std::thread::sleep(Duration::from_millis(5));
                    }
                }
            });
        }
        let measured = measure(cluster, writer, &done, arguments.seconds);
        stop.store(true, Relaxed);
        measured
    })
}

fn read(port: u16, rows: u64, random: &mut u64, done: &AtomicU64, stop: &AtomicBool) -> Result<()> {
    let mut client = connect(port)?;
    let statement = client.prepare("select abalance from pgbench_accounts where aid = $1")?;
    while !stop.load(Relaxed) {
        *random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        client.query_one(&statement, &[&i32::try_from((*random >> 24) % rows + 1)?])?;
        done.fetch_add(1, Relaxed);
    }
    Ok(())
}

fn measure(cluster: &Sixfold, writer: &str, done: &AtomicU64, seconds: u32) -> Result<Value> {
    let sample = || (Instant::now(), done.load(Relaxed));
    let rate = |from: (Instant, u64), to: (Instant, u64)| {
        (to.1 - from.1) as f64 / (to.0 - from.0).as_secs_f64()
    };
    // Shared buffers fill, and the working set is saved.
    std::thread::sleep(Duration::from_secs(seconds.into()));
    let start = sample();
    std::thread::sleep(Duration::from_secs(seconds.into()));
    let (killed, mut first) = (sample(), None);
    let before = rate(start, killed);
    cluster.command(&["dev", "kill", writer])?;
    std::thread::sleep(SAMPLE);
    let mut samples = vec![sample()];
    loop {
        ensure!(killed.0.elapsed() < PATIENCE, "the rate does not come back");
        std::thread::sleep(SAMPLE);
        let now = sample();
        if now.1 > samples[0].1 {
            first.get_or_insert(now.0 - killed.0);
        }
        let window = samples[samples.len().saturating_sub(WINDOW)];
        if samples.len() >= WINDOW && rate(window, now) >= before * SHARE {
            let first = first.unwrap_or_default();
            return Ok(json!({
                "tps_before": before, "first_s": first.as_secs_f64(),
                "recovered_s": (window.0 - killed.0).max(first).as_secs_f64(),
            }));
        }
        samples.push(now);
    }
}
