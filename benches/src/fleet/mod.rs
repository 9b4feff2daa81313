//! `fleet`: a volume of many groups on more than six nodes, and a control plane with hundreds.
//!
//! Reading order: [`nodes`] (a cluster with further nodes), then the parts: [`volume`], [`commits`], [`repair`], [`leader`].

mod commits;
mod leader;
mod nodes;
mod repair;
mod volume;

use anyhow::Result;
use clap::{Args, ValueEnum};

use crate::arguments::Files;
use crate::report::Report;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Real processes on 12 nodes with backup: load, failover, lose a node, add two, clone and restore.
    Volume,
    /// TPC-B on six nodes, with its tables in as many groups at every size.
    Commits,
    /// From a node's loss to six copies of everything.
    Repair,
    /// The control plane's longest lock, with stand-ins for 300 nodes and 1,000 writers.
    Control,
}

/// Of what sizes.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench fleet\n  \
    sixfold-bench fleet --parts volume --groups 10,1024 --megabytes 256\n  \
    sixfold-bench fleet --parts repair --nodes 6,12")]
pub struct Arguments {
    /// What to measure.
    #[arg(long, value_delimiter = ',', default_value = "volume,commits,repair,control")]
    parts: Vec<Part>,
    /// Groups of the volume. Each stands for 10 GiB of sparse tables; the last size is compared with the first.
    #[arg(long, value_delimiter = ',', default_value = "10,13108",
        value_parser = clap::value_parser!(u32).range(2..=13_108))]
    groups: Vec<u32>,
    /// Megabytes of rows that are loaded.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(64..))]
    megabytes: u64,
    /// Nodes of the clusters that are repaired; multiples of three.
    #[arg(long, value_delimiter = ',', default_value = "6,12,24",
        value_parser = clap::value_parser!(u32).range(6..=60))]
    nodes: Vec<u32>,
    /// Repetitions of TPC-B, of a repair and of the control plane's work; the tables show medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    files: Files,
}

/// Runs the measurements.
///
/// # Errors
/// When a step fails, or a commit is lost.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    let Arguments { parts, groups, megabytes, nodes, rounds, files } = arguments;
    let mut tables = Vec::new();
    for part in parts {
        tables.push(match part {
            Part::Volume => volume::run(files.sixfold(), groups, (*megabytes, *rounds), report)?,
            Part::Commits => commits::run(files.sixfold(), groups, *rounds, report)?,
            Part::Repair => repair::run(files.sixfold(), nodes, (*megabytes, *rounds), report)?,
            Part::Control => leader::run(groups, *rounds, report)?,
        });
    }
    report.write_text(&files.table("fleet"), &tables.join("\n"))
}
