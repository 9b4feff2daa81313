//! sysbench on the simulated equal hosts of [`crate::hosts`]: Sixfold beside a stock source with two semi-synchronous replicas.
//!
//! All systems stay up, so that their buffer pools stay warm, and each is idle while another one is measured.
//!
//! Reading order: [`deploy`], [`measure`], [`tables`].

mod deploy;
mod measure;
mod tables;

use std::path::PathBuf;

use anyhow::{Context as _, Result};

use self::measure::Case;
use super::{ROUNDS, WORKLOADS};
use crate::hosts::plan::{Layout, SLOW_DISK};
use crate::hosts::site::{self, Site};

/// Of each host. The buffer pool takes a quarter.
const MEMORY_MEGABYTES: u64 = 2048;
/// A row of each of sysbench's four tables, with its index entries.
const ROW_BYTES: u64 = 4 * 250;

/// The options that only this part has.
#[derive(clap::Args, Clone, Debug)]
#[group(id = "hosts")]
pub struct Arguments {
    /// The systems that `hosts` measures, in turn.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "stock,separate,shared")]
    layouts: Vec<Layout>,
    /// Where `hosts` keeps its disks with the loaded data. It must not be in memory, and the user postgres must be able to reach it.
    #[arg(long, default_value = site::USUAL_DIR)]
    dir: PathBuf,
}

/// Returns the lines of its tables.
pub fn run(arguments: &super::Arguments) -> Result<Vec<String>> {
    let series = arguments.engine_version.as_deref();
    let series = series.context("`hosts` measures MySQL; add --engine-version 8.4 or 9.7")?;
    let name = format!("mysql-{series}-{}", arguments.rows);
    let data_megabytes = (u64::from(arguments.rows) * ROW_BYTES) >> 20;
    let site = Site::new(&arguments.hosts.dir, &name, MEMORY_MEGABYTES, data_megabytes)?;
    let _lock = site.enter()?;

    let mut systems = Vec::new();
    for layout in arguments.hosts.layouts.iter().copied() {
        let deployment = deploy::deploy(arguments, &site, layout)?;
        measure::warm_up(arguments, &deployment)?;
        systems.push((layout, deployment));
    }
    let mut results = Vec::new();
    for limits in [None, Some(SLOW_DISK)] {
        for workload in WORKLOADS {
            for threads in arguments.threads.iter().copied() {
                let case = Case { workload, threads, limits };
                let mut samples: Vec<_> =
                    systems.iter().map(|(layout, _)| (*layout, Vec::new())).collect();
                for _ in 0..ROUNDS {
                    for ((layout, deployment), (_, samples)) in systems.iter().zip(&mut samples) {
                        let sample = measure::measure(arguments, *layout, deployment, case);
                        // A process that has ended is the cause of any other failure.
                        let sample = deployment.check().and(sample)?;
                        eprintln!("{case}, {}: {:.0} tps", layout.name(), sample.tps);
                        samples.push(sample);
                    }
                }
                results.push(tables::Outcome { case, samples });
            }
        }
    }
    Ok(tables::lines(&results))
}
