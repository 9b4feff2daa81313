//! `hosts`, the default: Sixfold and a stock primary with two standbys, on hosts with equal limits of memory and disk.
//!
//! Without such limits both systems find all data in the machine's page cache, which hides what a storage layer is for.
//! Network delay and a volume's base latency are not modelled.
//!
//! Reading order: [`plan`] (what is measured), [`site`] and [`host`] with [`cgroup`], [`disk`] and [`throttle`] (the simulated
//! hosts), [`deployment`] with [`stock`] and [`ours`] (the systems on them), [`data`] and [`workload`], [`counters`], [`measure`],
//! and [`results`]. The MySQL edition's benchmark uses the same hosts.

mod cgroup;
pub(crate) mod counters;
mod data;
pub(crate) mod deployment;
mod disk;
pub(crate) mod host;
mod measure;
pub(crate) mod ours;
pub(crate) mod plan;
mod results;
pub(crate) mod site;
mod stock;
pub(crate) mod throttle;
mod workload;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use self::deployment::Deployment;
use self::plan::{Case, Layout, Run};
use self::results::Results;
use self::site::Site;
use crate::arguments::Files;
use crate::report::Report;

/// Both systems take a checkpoint this often.
const CHECKPOINT_SECONDS: u32 = 30;

/// Which cases, on how large hosts, and for how long.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench hosts\n  \
    sixfold-bench hosts --cases tpcb --layouts stock,separate\n  \
    sixfold-bench hosts --seconds 30 --rounds 1 --commit-delays 0\n\n\
    It needs root, two cores, loop devices and cgroups. With the defaults it takes over an hour. The disks stay in --dir.\n\
    Run the same command again to resume it. A new build of Sixfold is measured again, on the data that is there.")]
pub struct Arguments {
    /// Cases to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "tpcb,mix,point,fast-disk")]
    cases: Vec<Case>,
    /// Systems to measure, in turn.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "stock,separate,shared")]
    layouts: Vec<Layout>,
    /// Megabytes of memory that each host has, including its page cache. The shared layout needs 1024.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(256..=1 << 20))]
    memory: u64,
    /// How many times a host's memory the data is.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=100))]
    data_over_memory: u64,
    /// Number of clients.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=80))]
    clients: u32,
    /// Seconds of each measurement with writes, which has a checkpoint every 30. Point reads take a quarter of that.
    #[arg(long, default_value_t = 5 * CHECKPOINT_SECONDS, value_parser = clap::value_parser!(u32).range(4..))]
    seconds: u32,
    /// Seconds of warm-up before each measurement, first without the disks' limits and then with them.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    warm_up: u32,
    /// Repetitions; the tables show medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Values of commit_delay to try on stock, in microseconds. It is then measured with the best one.
    #[arg(long, value_delimiter = ',', default_value = "0,2000,6000")]
    #[arg(value_parser = clap::value_parser!(u32).range(..=100_000))]
    commit_delays: Vec<u32>,
    /// A further parameter for Sixfold's servers, such as sixfold.page_cache=disk; may be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
    /// Where the hosts' disks and the results are kept. It must not be in memory, and the user postgres must be able to reach it.
    #[arg(long, default_value = site::USUAL_DIR)]
    dir: PathBuf,
    /// Discard earlier results, and keep the data.
    #[arg(long)]
    again: bool,
    #[command(flatten)]
    files: Files,
}

impl Arguments {
    /// Data of another size is loaded into a directory of its own.
    fn site(&self) -> Result<Site> {
        let name = format!("{}x{}MB", self.data_over_memory, self.memory);
        Site::new(&self.dir, &name, self.memory, self.data_over_memory * self.memory)
    }
}

/// Takes the measurements that are missing, and writes the tables.
///
/// # Errors
/// When the machine lacks something, a system fails, or the benchmark is interrupted.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    ensure!(
        arguments.memory >= ours::SHARED_MEMORY_MIN || !arguments.layouts.contains(&Layout::Shared),
        "two storage nodes and an instance need a host with {} MB; raise --memory, or give --layouts stock,separate",
        ours::SHARED_MEMORY_MIN
    );
    let site = arguments.site()?;
    let _lock = site.enter()?;

    let mut results = Results::open(arguments, &site.dir)?;
    // On limited disks Sixfold moves its cache into memory, and otherwise it fills the disk again. So it changes only once.
    let (limited, unlimited): (Vec<Case>, Vec<Case>) =
        arguments.cases.iter().partition(|case| case.limits().is_some());
    for cases in [limited, unlimited] {
        for round in 1..=arguments.rounds {
            for layout in &arguments.layouts {
                take_turn(arguments, *layout, &cases, round, &mut results)
                    .with_context(|| format!("cannot measure {}", layout.name()))?;
            }
        }
    }
    let text = results.tables(arguments);
    eprintln!("\n{text}");
    report.write_text(&arguments.files.table("hosts"), &text)
}

/// Starts one system, takes its missing measurements of this round, and stops it.
fn take_turn(
    arguments: &Arguments,
    layout: Layout,
    cases: &[Case],
    round: u32,
    results: &mut Results,
) -> Result<()> {
    let is_missing =
        |case: &&Case| layout.runs(**case) && !results.has_round(layout, **case, round);
    let missing: Vec<Case> = cases.iter().filter(is_missing).copied().collect();
    if missing.is_empty() {
        return Ok(());
    }
    let deployment = match layout {
        Layout::Stock => stock::deploy(arguments)?,
        Layout::Separate | Layout::Shared => ours::deploy(arguments, layout)?,
    };
    for case in missing {
        let commit_delay = match layout {
            Layout::Stock if case.writes() => {
                best_commit_delay(arguments, &deployment, case, results)?
            }
            _ => 0,
        };
        let run = Run { layout, case, round: Some(round), commit_delay };
        results.add(run, measure::measure(arguments, &deployment, run)?)?;
    }
    Ok(())
}

/// Tries each candidate for one checkpoint's time, unless that has been done.
fn best_commit_delay(
    arguments: &Arguments,
    stock: &Deployment,
    case: Case,
    results: &mut Results,
) -> Result<u32> {
    if let [only] = arguments.commit_delays[..] {
        return Ok(only);
    }
    let mut best = (0, 0.0);
    for commit_delay in arguments.commit_delays.iter().copied() {
        let trial = Run { layout: Layout::Stock, case, round: None, commit_delay };
        if results.rate_of(trial).is_none() {
            results.add(trial, measure::measure(arguments, stock, trial)?)?;
        }
        let rate = results.rate_of(trial).context("the trial has no result")?;
        if rate > best.1 {
            best = (commit_delay, rate);
        }
    }
    Ok(best.0)
}

/// Sleeps, and fails after Ctrl-C, so that the hosts are removed on the way out.
pub(crate) fn pause(duration: Duration) -> Result<()> {
    let end = Instant::now() + duration;
    loop {
        ensure!(::system::signals::requests() == 0, "interrupted; run the same command to resume");
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(());
        }
        std::thread::sleep(left.min(Duration::from_millis(100)));
    }
}
