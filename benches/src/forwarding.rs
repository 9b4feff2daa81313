//! `forwarding`: plain reads at a forwarding replica's own port, beside another build. Both clusters stay up and
//! take turns. Every read fails unless the replica answers it.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::json;

use crate::arguments::Files;
use crate::pgbench::{Pgbench, SslMode};
use crate::report::{Column, Report, median};
use crate::sixfold::Sixfold;
use crate::system::{System as _, pg_bin, run as run_command};

/// The share of the other build's rate that reads should keep.
const TARGET: f64 = 0.9;
const PROTOCOLS: [&str; 3] = ["simple", "extended", "prepared"];
/// select-only's statement, with a division by zero on the writer.
const READ: &str = "\\set aid random(1, 100000)\n\
    select abalance / pg_is_in_recovery()::int from pgbench_accounts where aid = :aid;\n";
const READY_WITHIN: Duration = Duration::from_secs(120);
const COLUMNS: &[Column] = &[
    ("Protocol", "protocol", 0),
    ("Reads/s", "tps", 0),
    ("Other build", "baseline_tps", 0),
    ("Ratio", "ratio", 2),
    ("Target", "target", 2),
    ("Met", "met", 0),
];

/// How much load, and what to compare with.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench forwarding\n  \
    sixfold-bench forwarding --baseline /opt/sixfold-0.2.0/bin/sixfold")]
pub struct Arguments {
    /// Another build's sixfold binary, with its preload library beside it.
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Clients.
    #[arg(long, default_value_t = 8)]
    clients: u32,
    /// Seconds of each measurement.
    #[arg(long, default_value_t = 4)]
    seconds: u32,
    /// Rounds over all that is compared.
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    #[command(flatten)]
    files: Files,
}

/// A cluster, and the port of its replica, which has all rows in its cache.
fn up(binary: Option<&Path>) -> Result<(Sixfold, u16)> {
    let cluster = Sixfold::up_with(binary, &["--replicas", "1", "--write-forwarding"], &[])?;
    let at = |port| Pgbench { port, sslmode: SslMode::Disable };
    at(cluster.port()).initialise(1)?;
    at(cluster.port()).sql("create table loaded as select 1")?;
    let began = Instant::now();
    loop {
        let warm = |port| {
            at(port).sql("select count(abalance) from pgbench_accounts, loaded").map(|_| port)
        };
        match cluster.instance_port("replica-1").and_then(warm) {
            Ok(port) => return Ok((cluster, port)),
            Err(error) if began.elapsed() > READY_WITHIN => return Err(error),
            Err(_) => std::thread::sleep(Duration::from_millis(200)),
        }
    }
}

fn reads(port: u16, protocol: &str, script: &Path, arguments: &Arguments) -> Result<f64> {
    let options = format!(
        "-n -h 127.0.0.1 -p {port} -U postgres -M {protocol} -c {} -j {} -T {}",
        arguments.clients,
        arguments.clients.min(2),
        arguments.seconds
    );
    let mut pgbench = Command::new(pg_bin().join("pgbench"));
    pgbench.env("PGSSLMODE", "disable").args(options.split(' ')).arg("-f").arg(script);
    let output =
        run_command(pgbench.arg("postgres")).context("a read failed, or ran on the writer")?;
    let tps = output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next());
    Ok(tps.with_context(|| format!("pgbench printed no tps: {output}"))?.parse()?)
}

/// Measures.
///
/// # Errors
/// When a cluster or pgbench fails.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    ensure!(arguments.rounds > 0, "--rounds is 0");
    let mut script = tempfile::NamedTempFile::new()?;
    script.write_all(READ.as_bytes())?;
    let mut clusters = vec![up(arguments.files.sixfold())?];
    clusters.extend(arguments.baseline.as_deref().map(|binary| up(Some(binary))).transpose()?);
    for protocol in PROTOCOLS {
        let mut samples = [Vec::new(), Vec::new()];
        for _ in 0..arguments.rounds {
            for (build, (_, port)) in clusters.iter().enumerate() {
                let tps = reads(*port, protocol, script.path(), arguments)?;
                report.add(json!({"measure": "forwarding_round", "protocol": protocol, "baseline": build == 1, "tps": tps}))?;
                samples[build].push(tps);
            }
        }
        let [tps, baseline] = samples.map(median);
        let ratio = tps.zip(baseline).map(|(tps, baseline)| tps / baseline);
        let met = ratio.map(|ratio| if ratio >= TARGET { "Yes" } else { "**No**" });
        report.add(json!({
            "measure": "forwarding", "protocol": protocol, "tps": tps, "baseline_tps": baseline, "ratio": ratio,
            "target": TARGET, "met": met,
        }))?;
    }
    report.write_text(&arguments.files.table("forwarding"), &report.rows("forwarding", COLUMNS))
}
