//! One measurement: warm-up, and then the rate, the latency and the costs of a period in the middle of pgbench's run.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::counters::{Counters, Sample};
use super::deployment::Deployment;
use super::ours::CachePlace;
use super::plan::Run;
use super::workload::{Clients, Transaction};
use super::{Arguments, CHECKPOINT_SECONDS, ours, pause, throttle};
use crate::load::quantile;
use crate::system::connect;

const ADAPTING_MAX: Duration = Duration::from_secs(240);

/// How many checkpoints have begun. PostgreSQL 17 has moved these counters.
fn checkpoints(session: &mut postgres::Client) -> Result<i64> {
    let new = session.query_one("select num_timed + num_requested from pg_stat_checkpointer", &[]);
    let old = "select checkpoints_timed + checkpoints_req from pg_stat_bgwriter";
    Ok(new.or_else(|_| session.query_one(old, &[]))?.try_get(0)?)
}

pub(super) fn measure(arguments: &Arguments, deployment: &Deployment, run: Run) -> Result<Sample> {
    let (seconds, which) = match run.round {
        None => (
            arguments.seconds.min(CHECKPOINT_SECONDS),
            format!("trying commit_delay = {}", run.commit_delay),
        ),
        Some(round) if run.case.writes() => (arguments.seconds, format!("round {round}")),
        Some(round) => (arguments.seconds / 4, format!("round {round}")),
    };
    eprintln!("  {}: {which}, for {seconds} s ...", run.case.title());
    let (port, mut session) = (deployment.port, connect(deployment.port)?);
    let mut measure = || {
        adapt(arguments, deployment, run)?;
        session.batch_execute(&run.case.prewarming(arguments))?;
        Clients::start(arguments, port, run, arguments.warm_up)?.finish()?;
        settle(deployment)?;
        let (before, after, checkpoints, clients) =
            throttle::with_limits(&deployment.hosts, run.case.limits(), || {
                let clients =
                    Clients::start(arguments, port, run, arguments.warm_up + seconds + 2)?;
                pause(Duration::from_secs(arguments.warm_up.into()))?;
                let earlier_checkpoints = checkpoints(&mut session)?;
                let before = Counters::read(deployment)?;
                pause(Duration::from_secs(seconds.into()))?;
                let checkpoints = checkpoints(&mut session)? - earlier_checkpoints;
                Ok((before, Counters::read(deployment)?, checkpoints, clients))
            })?;
        Ok(Sample { checkpoints, ..sample(&before, &after, &clients.finish()?)? })
    };
    let sample = measure();
    // A process that has ended is the cause of any other failure.
    deployment.check().and(sample)
}

/// Runs the clients until Sixfold has moved its cache to where such disks make it put that, if it does so in time.
fn adapt(arguments: &Arguments, deployment: &Deployment, run: Run) -> Result<()> {
    if arguments.set.iter().any(|setting| setting == "sixfold.page_cache=disk") {
        return Ok(());
    }
    let (begun, limits) = (Instant::now(), run.case.limits());
    let wanted = if limits.is_some() { CachePlace::Memory } else { CachePlace::Disk };
    while let Some(place) = ours::cache_place(deployment)?.filter(|place| *place != wanted) {
        if begun.elapsed() > ADAPTING_MAX {
            eprintln!("    the cache has not moved; it is measured as it is: {place:?}");
            return Ok(());
        }
        if place == CachePlace::Moving && limits.is_some() {
            // Emptying the files is a one-off cost, and takes minutes under the limits.
            pause(Duration::from_secs(1))?;
        } else {
            throttle::with_limits(&deployment.hosts, limits, || {
                Clients::start(arguments, deployment.port, run, 8)?.finish()
            })?;
        }
    }
    if begun.elapsed() > Duration::from_secs(1) {
        eprintln!("    waited {} s for the cache to move", begun.elapsed().as_secs());
    }
    Ok(())
}

/// Lets the system finish what earlier work has left, so that the measurement does not pay for it.
fn settle(deployment: &Deployment) -> Result<()> {
    connect(deployment.port)?.batch_execute("checkpoint")?;
    deployment.wait_for_replay()?;
    // A standby would otherwise write the pages of the unlimited warm-up while it is being measured.
    for port in &deployment.replica_ports {
        connect(*port)?.batch_execute("checkpoint")?;
    }
    deployment.wait_until_idle()
}

fn sample(before: &Counters, after: &Counters, transactions: &[Transaction]) -> Result<Sample> {
    let within = transactions.iter().filter(|one| (before.time..after.time).contains(&one.end));
    let mut latencies: Vec<f64> = within.map(|one| one.latency.as_secs_f64() * 1e3).collect();
    latencies.sort_by(f64::total_cmp);
    let latency = |share| quantile(&latencies, share).context("no transaction has committed");
    Ok(Sample {
        p50_ms: latency(0.5)?,
        p99_ms: latency(0.99)?,
        ..after.since(before, latencies.len() as f64)
    })
}
