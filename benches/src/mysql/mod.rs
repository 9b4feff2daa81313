//! `mysql`: the MySQL edition.
//!
//! Reading order: [`clients`], [`systems`], [`stock`], [`throughput`], then the parts [`compare`], [`hosts`], [`replay`] and [`moves`].

mod clients;
mod compare;
mod hosts;
mod moves;
mod replay;
mod stock;
mod systems;
mod throughput;

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use clients::Sysbench;
use systems::Ours;

use crate::arguments::Files;
use crate::sixfold::open_to_everyone;

/// Each figure is the median of so many measurements.
const ROUNDS: usize = 3;
const WORKLOADS: [&str; 2] = ["oltp_write_only", "oltp_read_write"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Sixfold beside stock servers, each with two replicas.
    Compare,
    /// Sixfold beside stock servers on simulated equal hosts. It needs root and --engine-version, and runs alone.
    Hosts,
    /// sysbench with and without the binary log, on clusters without replicas.
    Binlog,
    /// Replicas after statements that are slow to replay.
    Replay,
    /// A replica's clients while it moves to new servers.
    Moves,
}

/// Options of `sixfold-bench mysql`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench mysql\n  \
    sixfold-bench mysql --engine-version 8.4 --parts compare\n  \
    sixfold-bench mysql --engine-version 9.7 --parts hosts --rows 100000 --threads 16\n  \
    sixfold-bench mysql --parts moves --minutes 30")]
pub struct Arguments {
    /// What to measure.
    #[arg(long, value_delimiter = ',', default_value = "compare,binlog,replay")]
    parts: Vec<Part>,
    /// Measures this series of MySQL, and not MariaDB.
    #[arg(long, value_parser = ["8.4", "9.7"])]
    engine_version: Option<String>,
    /// Seconds of each measurement.
    #[arg(long, default_value_t = 6)]
    seconds: u32,
    /// Rows in each of sysbench's four tables.
    #[arg(long, default_value_t = 25_000)]
    rows: u32,
    /// Write transactions before reopening is first measured; it is measured again after ten times as many.
    #[arg(long, default_value_t = 2000)]
    transactions: u32,
    /// Numbers of sysbench threads.
    #[arg(long, value_delimiter = ',', default_value = "8,32")]
    threads: Vec<u32>,
    /// The length of `moves`.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=1440))]
    minutes: u32,
    /// Write transactions a second during `moves`; 0 is as many as possible.
    #[arg(long, default_value_t = 0)]
    rate: u32,
    #[command(flatten)]
    hosts: hosts::Arguments,
    #[command(flatten)]
    files: Files,
}

impl Arguments {
    fn server_name(&self) -> &'static str {
        if self.engine_version.is_some() { "MySQL" } else { "MariaDB" }
    }

    fn sysbench(&self) -> Sysbench {
        Sysbench { rows: self.rows, seconds: self.seconds }
    }
}

fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    crate::report::median(values).unwrap_or(f64::NAN)
}

fn binlog(arguments: &Arguments, dir: &Path) -> Result<Vec<String>> {
    let on = Ours::up(dir.join("on"), arguments, 0, &[])?;
    let off = Ours::up(dir.join("off"), arguments, 0, &["--set=log_bin=OFF"])?;
    let systems = [on.system()?, off.system()?];
    systems.iter().try_for_each(|system| arguments.sysbench().prepare(system.ports))?;
    let mut lines = vec!["| No replicas | Binary log on | Off |\n|---|---|---|".to_owned()];
    lines.extend(throughput::rows(arguments.sysbench(), &systems, &arguments.threads)?);
    Ok(lines)
}

/// Measures, prints the tables and writes them.
///
/// # Errors
/// When a system does not start or a client fails.
pub fn run(arguments: &Arguments) -> Result<()> {
    ensure!(
        arguments.parts.len() == 1 || !arguments.parts.contains(&Part::Hosts),
        "`hosts` takes a core away from the other parts; give it alone, as --parts hosts"
    );
    let mut tables = Vec::new();
    for part in &arguments.parts {
        let dir = tempfile::Builder::new().prefix("sixfold-bench-").tempdir()?;
        open_to_everyone(dir.path())?;
        let lines = match part {
            Part::Compare => compare::run(arguments, dir.path())?,
            Part::Hosts => hosts::run(arguments)?,
            Part::Binlog => binlog(arguments, dir.path())?,
            Part::Replay => replay::run(arguments, dir.path())?,
            Part::Moves => moves::run(arguments, dir.path())?,
        };
        let table = lines.join("\n") + "\n";
        println!("{table}");
        tables.push(table);
    }
    let path = arguments.files.table("mysql");
    fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))?;
    Ok(fs::write(path, tables.join("\n"))?)
}
