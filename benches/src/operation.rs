//! `operation`: the time from creating a cluster to its first query, the time to wake a paused one, and the CPU that
//! paused clusters cost all of Sixfold's processes together.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use postgres::NoTls;
use serde_json::{Value, json};

use crate::arguments::Files;
use crate::cpu;
use crate::report::{Column, Report, median};
use crate::sixfold::Sixfold;

const PATIENCE: Duration = Duration::from_secs(300);
/// Clusters that are cloned and started at once.
const BATCH: usize = 20;
const AUTO_PAUSE: &str = "--auto-pause=3s";

/// How many, and for how long.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench operation\n  \
    sixfold-bench operation --paused 10 --rounds 2 --backup")]
pub struct Arguments {
    /// Clusters that are created and woken.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Paused clusters, including those; the others are clones.
    #[arg(long, default_value_t = 100)]
    paused: usize,
    /// Seconds of each CPU measurement.
    #[arg(long, default_value_t = 8)]
    seconds: u64,
    /// Back up every volume, to a directory.
    #[arg(long)]
    backup: bool,
    #[command(flatten)]
    files: Files,
}

const COLUMNS: [Column; 3] =
    [("measurement", "what", 0), ("result", "result", 2), ("target", "target", 2)];

/// Runs the measurement.
///
/// # Errors
/// When a cluster does not start or pause.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    let bucket = tempfile::tempdir()?;
    let backup = format!("--backup=file://{}", bucket.path().display());
    let options = Vec::from_iter(arguments.backup.then_some(backup.as_str()));
    let dev = Sixfold::up_with(arguments.files.sixfold(), &options, &[])?;
    dev.command(&["cluster", "stop", "main"])?;
    let sample = Duration::from_secs(arguments.seconds);
    let without = core_percent(&dev, sample)?;

    let (mut created, mut endpoints) = (Vec::new(), Vec::new());
    for round in 0..arguments.rounds {
        let begun = Instant::now();
        let writer = create(&dev, &format!("db{round}"), &[])?;
        created.push(first_query(writer, begun)?);
        endpoints.push(writer);
    }
    wait_until_paused(&dev)?;
    let woken = endpoints.iter().map(|writer| first_query(*writer, Instant::now()));
    let woken = woken.collect::<Result<Vec<_>>>()?;
    wait_until_paused(&dev)?;
    for number in endpoints.len()..arguments.paused {
        let name = format!("db{number}");
        dev.command(&["volume", "clone", "db0", &name])?;
        create(&dev, &name, &["--existing-volume"])?;
        if number % BATCH == 0 {
            eprintln!("{number} of {} clusters", arguments.paused);
            wait_until_paused(&dev)?;
        }
    }
    let count = wait_until_paused(&dev)?;
    let with = core_percent(&dev, sample)?;
    for (what, result, target) in [
        ("create to first query, s".to_owned(), median(created), Some(5.0)),
        ("wake to first query, s".to_owned(), median(woken), Some(0.5)),
        ("no running cluster, % of a core".to_owned(), Some(without), None),
        (format!("{count} paused clusters add, % of a core"), Some(with - without), Some(5.0)),
    ] {
        report.add(
            json!({ "measure": "operation", "what": what, "result": result, "target": target }),
        )?;
    }
    report.write_text(&arguments.files.table("operation"), &report.rows("operation", &COLUMNS))
}

/// Requests a cluster with one instance; returns its writer endpoint.
fn create(dev: &Sixfold, name: &str, more: &[&str]) -> Result<SocketAddr> {
    let command = [&["cluster", "create", name, AUTO_PAUSE, "--no-wait", "--json"], more].concat();
    let shown: Value = serde_json::from_str(&dev.command(&command)?)?;
    Ok(shown["endpoints"][0]["addresses"][0].as_str().context("an endpoint")?.parse()?)
}

/// Seconds from `begun` to the first answer.
fn first_query(endpoint: SocketAddr, begun: Instant) -> Result<f64> {
    let mut config = postgres::Config::new();
    config.hostaddr(endpoint.ip()).port(endpoint.port()).user("postgres");
    let ask = || config.connect(NoTls)?.batch_execute("select count(*) from pg_class");
    while let Err(error) = ask() {
        ensure!(begun.elapsed() < PATIENCE, "{endpoint} does not answer: {error}");
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(begun.elapsed().as_secs_f64())
}

/// Returns the number of paused clusters.
fn wait_until_paused(dev: &Sixfold) -> Result<usize> {
    let begun = Instant::now();
    loop {
        let list: Value = serde_json::from_str(&dev.command(&["cluster", "list", "--json"])?)?;
        let all = list["clusters"].as_array().context("clusters")?;
        let Some(awake) = all.iter().find(|it| it["name"] != "main" && it["state"] != "paused")
        else {
            return Ok(all.len() - 1);
        };
        ensure!(begun.elapsed() < PATIENCE, "this cluster does not pause: {awake:#}");
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// Of the control plane, the storage nodes, the agent and the routers; each one's share goes to standard error.
fn core_percent(dev: &Sixfold, sample: Duration) -> Result<f64> {
    let status = dev.status()?;
    let processes = status["processes"].as_array().context("processes")?;
    let pid = |process: &Value| u32::try_from(process["pid"].as_u64()?).ok();
    let (names, pids): (Vec<_>, Vec<_>) =
        processes.iter().filter_map(|it| Some((&it["name"], pid(it)?))).unzip();
    cpu::wait_until_idle(&pids)?;
    let groups: Vec<_> = pids.iter().map(|pid| vec![*pid]).collect();
    let read = || cpu::seconds_by_group(&groups);
    let (before, begun) = (read()?, Instant::now());
    std::thread::sleep(sample);
    let (after, elapsed) = (read()?, begun.elapsed().as_secs_f64());
    let percent =
        after.iter().zip(before).map(|(after, before)| 100.0 * (after - before) / elapsed);
    let show = |(percent, name): &(f64, &Value)| eprintln!("{name}: {percent:.1} % of a core");
    Ok(percent.zip(names).inspect(show).map(|(percent, _)| percent).sum())
}
