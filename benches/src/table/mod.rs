//! `table`: Sixfold through its router beside a stock primary with two standbys and `ANY 1`.
//!
//! Reading order: here, [`pair`] (setting up both systems), [`oltp`], [`bulk`], [`costs`], [`load`], [`cold`] and [`misses`] (the measurements),
//! [`row`] (ratios, targets and Markdown), [`plot`].

mod bulk;
mod cold;
mod costs;
mod load;
mod misses;
mod oltp;
mod pair;
mod plot;
pub mod row;

use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum};

use crate::arguments::Files;
use crate::pgbench::SslMode;
use crate::prewarm;
use crate::report::Report;
use row::{Figure, Row, Side, Target};

/// Which rows, how long, how large.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench table\n  \
    sixfold-bench table --rows tpcb --clients 32 --seconds 30\n  \
    sixfold-bench table --rows bulk --systems sixfold --rest 0\n  \
    sixfold-bench table --az-latency 1ms\n  \
    sixfold-bench table --size 10\n  \
    sixfold-bench table --data-over-cache 10\n  \
    sixfold-bench table --sslmode require --dev-arg=--secure\n\n\
    Each measurement is a JSON line on standard output. The plot is written next to the table.")]
pub struct Arguments {
    /// Rows to measure [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Rows>,
    /// Systems to measure; with only one there are no ratios.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "stock,sixfold")]
    systems: Vec<Side>,
    /// Numbers of clients of the tpcb rows.
    #[arg(long, value_delimiter = ',', default_value = "1,8,32")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=290))]
    clients: Vec<u32>,
    /// Seconds of each tpcb and select measurement.
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Repetitions of the tpcb and select rows; the table shows medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Repetitions of the bulk, costs, cold and load rows.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    bulk_rounds: u32,
    /// Seconds between the bulk work and the measurement of disk use.
    #[arg(long, default_value_t = 30)]
    rest: u64,
    /// Multiply every scale factor and row count by this.
    #[arg(long, default_value_t = 1.0, value_parser = positive)]
    size: f64,
    /// Make shared_buffers of both systems, and Sixfold's page cache, this many times smaller than the data.
    #[arg(long, value_name = "FACTOR", value_parser = positive)]
    data_over_cache: Option<f64>,
    /// Round-trip time between zones, for both systems; a bare number is milliseconds.
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = input::duration::milliseconds)]
    az_latency: Duration,
    /// libpq's sslmode, for both systems.
    #[arg(long, value_enum, default_value_t = SslMode::Disable)]
    sslmode: SslMode,
    /// Pass an argument to `sixfold dev up`; may be repeated.
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    dev_arg: Vec<String>,
    #[command(flatten)]
    files: Files,
}

/// Rows that are measured together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Rows {
    /// pgbench's tpcb-like.
    Tpcb,
    /// pgbench's select-only.
    Select,
    /// Load, insert and update, with the nodes' memory and disk use.
    Bulk,
    /// The CPU time of bulk work, with and without backup and a replica. It needs both systems.
    Costs,
    /// A scan and point reads after a restart with empty caches.
    Cold,
    /// Lookups in seven times as much data as the cache holds.
    Misses,
    /// tpcb-like on ten times as much data as the caches hold.
    SmallCache,
    /// A large load with backup and a replica, beside another session's commits.
    Load,
    /// From the writer's death to 90 % of the read rate.
    Failover,
}

impl Arguments {
    fn wants(&self, rows: Rows) -> bool {
        self.rows.is_empty() || self.rows.contains(&rows)
    }

    /// A scale factor or row count at `--size`.
    fn sized(&self, count: u32) -> u64 {
        ((f64::from(count) * self.size).round() as u64).max(1)
    }

    /// The settings, for the line under the table.
    fn summary(&self) -> String {
        let cache = self.data_over_cache.map_or_else(
            || "shared_buffers=1GB".to_owned(),
            |factor| format!("data {factor} times the cache"),
        );
        let cores = std::thread::available_parallelism().map_or(0, usize::from);
        let mut parts = vec![
            format!("{cores} cores"),
            cache,
            format!("sslmode={}", self.sslmode.as_str()),
            format!("{:?} between zones", self.az_latency).replace("0ns", "no delay"),
            format!("pgbench rows are medians of {} runs of {} s", self.rounds, self.seconds),
            format!("the others of {}", self.bulk_rounds),
        ];
        if !self.dev_arg.is_empty() {
            parts.push(format!("dev up {}", self.dev_arg.join(" ")));
        }
        parts.join("; ")
    }
}

fn positive(text: &str) -> Result<f64, String> {
    let number = text.parse().ok().filter(|number: &f64| number.is_finite() && *number > 0.0);
    number.ok_or_else(|| "expected a number above zero, such as 10 or 0.1".to_owned())
}

fn failover(arguments: &Arguments, report: &mut Report) -> Result<Row> {
    let settings = prewarm::Arguments {
        scale: u32::try_from(arguments.sized(20))?,
        clients: 8,
        rounds: arguments.rounds,
        seconds: 3,
        az_latency: format!("{}us", arguments.az_latency.as_micros()),
        files: arguments.files.clone(),
    };
    let title = "From a failover to 90 % of the read rate".to_owned();
    let mut row = Row::new(title, "s", Figure::Own, Target::AtMost(1.5));
    for run in prewarm::failovers(&settings, "on", report)? {
        row.add(Side::Sixfold, run["recovered_s"].as_f64().context("the time")?);
    }
    Ok(row)
}

/// Measures, and writes the table and its plot.
///
/// # Errors
/// When a system or pgbench fails.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    let mut rows = Vec::new();
    if arguments.wants(Rows::Tpcb) || arguments.wants(Rows::Select) {
        rows.extend(oltp::run(arguments, report).context("pgbench rows")?);
    }
    if arguments.wants(Rows::Bulk) {
        rows.extend(bulk::run(arguments, report).context("bulk rows")?);
    }
    let mut per_gigabyte = String::new();
    if arguments.wants(Rows::Costs) && arguments.systems.len() > 1 {
        let (costs, table) = costs::run(arguments, report).context("rows of CPU costs")?;
        rows.extend(costs);
        per_gigabyte = table + "\n";
    }
    if arguments.wants(Rows::Cold) {
        rows.extend(cold::run(arguments, report).context("cold rows")?);
    }
    if arguments.wants(Rows::Misses) {
        rows.extend(misses::run(arguments, report).context("rows of cache misses")?);
    }
    if arguments.wants(Rows::SmallCache) {
        rows.push(oltp::with_small_caches(arguments, report).context("the row of small caches")?);
    }
    if arguments.wants(Rows::Load) {
        rows.extend(load::run(arguments, report).context("rows of the large load")?);
    }
    if arguments.wants(Rows::Failover) && arguments.systems.contains(&Side::Sixfold) {
        rows.push(failover(arguments, report).context("the failover row")?);
    }
    let text = format!("{}\n{per_gigabyte}{}.\n", row::markdown(&rows), arguments.summary());
    eprintln!("\n{text}");
    let table = arguments.files.table("table");
    report.write_text(&table, &text)?;
    let plot = table.with_extension("svg");
    std::fs::write(&plot, plot::svg(&rows))
        .with_context(|| format!("cannot write {}", plot.display()))?;
    eprintln!("the plot is in {}", plot.display());
    Ok(())
}
