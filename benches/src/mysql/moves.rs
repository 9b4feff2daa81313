//! What a replica's moves cost its clients, under `oltp_write_only`.
//!
//! Pooled connections are in constant use, and are replaced only if the server closes them. One more client reads as fast
//! as it can and keeps reconnecting, so that its rate is that of the newest server.

use std::io::Read as _;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::clients::{Running, Session, Sysbench, login, number_after};
use super::systems::Ours;
use super::{Arguments, median};

/// In each of the four tables: 240 MB in all, so that a cold cache shows.
const ROWS: u32 = 250_000;
const POOLED: usize = 4;
const POOLED_PAUSE: Duration = Duration::from_millis(20);
const RECONNECT_EVERY: Duration = Duration::from_millis(250);
/// A replica that keeps up may not move for an hour, so it is made to.
const FORCED_MOVES: u32 = 9;
const FORCE_MOVE: &str = "CREATE OR REPLACE EVENT sbtest.e ON SCHEDULE EVERY 1 DAY DO DO 0";
/// Seconds from a move's switch: where the usual rate is taken, and those that are compared with it.
const BEFORE: (f64, f64) = (-25.0, -15.0);
const AFTER: [(f64, f64); 3] = [(0.0, 2.0), (2.0, 4.0), (10.0, 20.0)];

/// The reads of one short connection.
struct Sample {
    /// Seconds from the start.
    at: f64,
    server: String,
    per_second: f64,
    lag_seconds: f64,
}

/// Consecutive numbers give rows that are far apart.
fn read(session: &mut Session, number: u64) -> Result<()> {
    let id = number / 4 * 104_729 % u64::from(ROWS) + 1;
    session.query(&format!("SELECT c FROM sbtest.sbtest{} WHERE id = {id}", number % 4 + 1))?;
    Ok(())
}

/// Returns how often the connection was closed.
fn use_pooled(port: u16, end: Instant) -> Result<u32> {
    let mut session = login(port)?;
    let mut closed = 0;
    for number in (0..).take_while(|_| Instant::now() < end) {
        if let Err(error) = read(&mut session, number) {
            eprintln!("a pooled connection was closed: {error:#}");
            closed += 1;
            session = login(port)?;
        }
        std::thread::sleep(POOLED_PAUSE);
    }
    Ok(closed)
}

fn sample_reads(port: u16, end: Instant) -> Result<Vec<Sample>> {
    let start = Instant::now();
    let mut samples = Vec::new();
    let mut number = 0;
    while Instant::now() < end {
        let begun = Instant::now();
        let mut session = login(port)?;
        let state = session.query(
            "SELECT @@server_id AS server, COALESCE(MAX(replica_lag_in_milliseconds), 0) / 1000 AS lag \
             FROM information_schema.replica_host_status WHERE server_id = @@aurora_server_id",
        )?;
        let first = number;
        while begun.elapsed() < RECONNECT_EVERY {
            read(&mut session, number)?;
            number += 1;
        }
        samples.push(Sample {
            at: (begun - start).as_secs_f64(),
            server: state.get("server").context("no server")?.to_owned(),
            per_second: (number - first) as f64 / begun.elapsed().as_secs_f64(),
            lag_seconds: state.get("lag").context("no lag")?.parse()?,
        });
    }
    Ok(samples)
}

/// The mean rate in an interval around a moment.
fn rate(samples: &[Sample], moment: f64, (from, to): (f64, f64)) -> Option<f64> {
    let within = samples.iter().filter(|sample| (from..to).contains(&(sample.at - moment)));
    let rates: Vec<_> = within.map(|sample| sample.per_second).collect();
    (!rates.is_empty()).then(|| rates.iter().sum::<f64>() / rates.len() as f64)
}

fn summarize(samples: &[Sample]) -> Vec<String> {
    let switches = samples.windows(2).filter(|pair| pair[0].server != pair[1].server);
    let moves: Vec<_> = switches.map(|pair| pair[1].at).collect();
    let lags = || samples.iter().map(|sample| sample.lag_seconds);
    let mut lines = vec![
        format!("| Moves; of those, forced | {}; {FORCED_MOVES} |", moves.len()),
        format!(
            "| Lag, s: median; highest | {:.2}; {:.1} |",
            median(lags()),
            lags().fold(0.0, f64::max)
        ),
        format!(
            "| Reads a second | {:.0} |",
            median(samples.iter().map(|sample| sample.per_second))
        ),
    ];
    for after @ (from, to) in AFTER {
        let share = |at: &f64| Some(rate(samples, *at, after)? / rate(samples, *at, BEFORE)?);
        let shares = || moves.iter().filter_map(share);
        lines.push(format!(
            "| Read rate {from} to {to} s after a move, over that before: median; lowest | {:.2}; {:.2} |",
            median(shares()),
            shares().fold(f64::NAN, f64::min)
        ));
    }
    lines
}

/// Returns the lines of a table.
pub fn run(arguments: &Arguments, dir: &Path) -> Result<Vec<String>> {
    let ours = Ours::up(dir.join("cluster"), arguments, 1, &[])?;
    let sysbench = Sysbench { rows: ROWS, seconds: arguments.minutes * 60 };
    sysbench.prepare(ours.ports)?;
    let replica = ours.replica_ports()?[0];
    let mut load = sysbench.timed(ours.ports, "oltp_write_only");
    load.args(["--threads=4", &format!("--rate={}", arguments.rate), "run"]);
    let mut load = Running(load.stdout(Stdio::piped()).spawn()?);
    let time = Duration::from_secs(sysbench.seconds.into());
    let end = Instant::now() + time;
    let (samples, closed) = std::thread::scope(|scope| {
        let pooled = [(); POOLED].map(|()| scope.spawn(|| use_pooled(replica, end)));
        let sampler = scope.spawn(|| sample_reads(replica, end));
        for number in 1..=FORCED_MOVES {
            std::thread::sleep(time / (FORCED_MOVES + 1));
            eprintln!("move {number} of {FORCED_MOVES} ...");
            login(ours.ports.0)?.query(FORCE_MOVE)?;
        }
        let closed = pooled.into_iter().map(|client| client.join().expect("no panic"));
        anyhow::Ok((sampler.join().expect("no panic")?, closed.sum::<Result<u32>>()?))
    })?;
    let mut text = String::new();
    load.0.stdout.take().context("piped")?.read_to_string(&mut text)?;
    ensure!(!text.contains("FATAL"), "sysbench failed: {text}");
    let written = number_after(&text, "transactions:")? / time.as_secs_f64();
    let mut lines = vec![
        format!("| Minutes of oltp_write_only | {} |\n|---|---|", arguments.minutes),
        format!("| Transactions a second | {written:.0} |"),
        format!("| Times that one of {POOLED} pooled connections was closed | {closed} |"),
    ];
    lines.extend(summarize(&samples));
    Ok(lines)
}
