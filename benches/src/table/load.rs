//! The rows of a large load with default sizes, backup and a replica: its time, what it does to another session's
//! commits, and TPC-B right after it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use super::pair::Subject;
use super::row::{Figure, Row, Target};
use super::{Arguments, Side};
use crate::load::quantile;
use crate::report::Report;
use crate::system::connect;

const SCALE: u32 = 300;
const CLIENTS: u32 = 8;
const BETWEEN_COMMITS: Duration = Duration::from_millis(20);

pub(super) fn run(arguments: &Arguments, report: &mut Report) -> Result<Vec<Row>> {
    let scale = arguments.sized(SCALE);
    let row = |title: &str, unit, figure, target| Row::new(title.to_owned(), unit, figure, target);
    let title = format!("`pgbench -i -s {scale}` with backup and a replica");
    let mut time = row(&title, "s", Figure::Ratio, Target::AtMost(1.1));
    let mut worst =
        row("Slowest one-row commit during it", "s", Figure::Ratio, Target::AtMost(1.0));
    let title = format!("tpcb-like right after it, {CLIENTS} clients");
    let mut after = row(&title, "tps", Figure::Ratio, Target::AtLeast(1.0));
    let mut memory = row("A node's peak memory in it", "MB", Figure::Own, Target::AtMost(400.0));
    let title = "Throttlings, suspects and timeouts in it";
    let mut warnings = row(title, "lines", Figure::Own, Target::None);
    for _ in 0..arguments.bulk_rounds {
        for side in &arguments.systems {
            let subject = Subject::with_defaults(arguments, *side)?;
            subject.clients().sql("create table ticks (at timestamptz)")?;
            subject.settle()?;
            let before = subject.usage()?;
            let (seconds, commits) = load_beside_commits(&subject, scale)?;
            let mut result = subject.result("large_load", before)?;
            let tps = subject.clients().timed("tpcb-like", CLIENTS, arguments.seconds)?;
            let slowest = commits.last().copied().unwrap_or(seconds);
            time.add(*side, seconds);
            worst.add(*side, slowest);
            after.add(*side, tps);
            if *side == Side::Sixfold {
                let logged = subject.stall_warnings()?;
                warnings.add(*side, logged as f64);
                memory.add(*side, subject.node_peak_megabytes()?);
            }
            result["seconds"] = seconds.into();
            result["commit_p50_s"] = quantile(&commits, 0.5).into();
            result["commit_p99_s"] = quantile(&commits, 0.99).into();
            result["commit_max_s"] = slowest.into();
            result["tps_after"] = tps.into();
            report.add(result)?;
        }
    }
    Ok(vec![time, worst, after, memory, warnings])
}

/// The seconds of the load, and those of each commit beside it, ascending.
fn load_beside_commits(subject: &Subject, scale: u64) -> Result<(f64, Vec<f64>)> {
    let mut client = connect(subject.clients().port)?;
    let is_loaded = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let commits = scope.spawn(|| -> Result<Vec<f64>> {
            let mut seconds = Vec::new();
            while !is_loaded.load(Relaxed) {
                let started = Instant::now();
                client.batch_execute("insert into ticks values (now())")?;
                seconds.push(started.elapsed().as_secs_f64());
                std::thread::sleep(BETWEEN_COMMITS);
            }
            seconds.sort_by(f64::total_cmp);
            Ok(seconds)
        });
        let started = Instant::now();
        let seconds = subject.clients().initialise(scale).map(|()| started.elapsed().as_secs_f64());
        is_loaded.store(true, Relaxed);
        Ok((seconds?, commits.join().map_err(|_| anyhow!("the committing client panicked"))??))
    })
}
