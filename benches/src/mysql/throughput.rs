//! sysbench's transactions a second and their CPU time, on systems that take turns.

use anyhow::Result;

use super::clients::{Sysbench, catch_up, number_after, output};
use super::systems::System;
use super::{ROUNDS, WORKLOADS, median};
use crate::cpu;

struct Sample {
    per_second: f64,
    /// Per transaction, for each of [`System::pids`].
    cpu_microseconds: Vec<f64>,
}

/// CPU time counts until a replica has caught up.
fn measure(sysbench: Sysbench, system: &System, workload: &str, threads: u32) -> Result<Sample> {
    let cpu = || cpu::seconds_by_group(&system.pids);
    let before = cpu()?;
    let mut load = sysbench.timed(system.ports, workload);
    let text = output(load.arg(format!("--threads={threads}")).arg("run"))?;
    let transactions = number_after(&text, "transactions:")?;
    catch_up(system.ports)?;
    let used = cpu()?.into_iter().zip(before).map(|(after, before)| after - before);
    Ok(Sample {
        per_second: transactions / f64::from(sysbench.seconds),
        cpu_microseconds: used.map(|seconds| seconds * 1e6 / transactions).collect(),
    })
}

/// Rows of a table that has a column for each system.
pub fn rows(sysbench: Sysbench, systems: &[System], threads: &[u32]) -> Result<Vec<String>> {
    let mut rows = Vec::new();
    for workload in WORKLOADS {
        for threads in threads {
            eprintln!("{workload}, {threads} threads ...");
            let mut samples: Vec<_> = systems.iter().map(|_| Vec::new()).collect();
            for _ in 0..ROUNDS {
                for (system, samples) in systems.iter().zip(&mut samples) {
                    samples.push(measure(sysbench, system, workload, *threads)?);
                }
            }
            let mut rates = format!("| {workload}, {threads} threads, transactions/s |");
            let mut costs = "| CPU for each, µs: writer; replicas; the rest |".to_owned();
            for samples in samples {
                let rate = median(samples.iter().map(|sample| sample.per_second));
                let [writer, replicas, rest] = [0, 1, 2]
                    .map(|part| median(samples.iter().map(|sample| sample.cpu_microseconds[part])));
                rates += &format!(" {rate:.0} |");
                costs += &format!(" {writer:.0}; {replicas:.0}; {rest:.0} |");
            }
            eprintln!("{rates}\n{costs}");
            rows.extend([rates, costs]);
        }
    }
    Ok(rows)
}
