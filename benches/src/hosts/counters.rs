//! The CPU time and the disk operations that a system has used, and what a transaction costs according to them.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use super::deployment::{Deployment, Role};
use super::host::{self, DATABASE_HOST};
use crate::cpu;

/// What was measured. Costs are per transaction.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sample {
    pub tps: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub checkpoints: i64,
    pub database_cpu_us: f64,
    pub replica_cpu_us: f64,
    pub storage_cpu_us: f64,
    pub database_host_reads: f64,
    pub database_host_writes: f64,
    pub other_hosts_reads: f64,
    pub other_hosts_writes: f64,
    /// The share of the time in which cores were busy. Near one, they are the limit rather than the disks.
    pub database_core_busy: f64,
    pub other_cores_busy: f64,
}

/// Counters at one moment.
pub(crate) struct Counters {
    /// Since the Unix epoch, as in pgbench's log.
    pub time: Duration,
    /// In the order of [`Role::ALL`].
    pub cpu_seconds: Vec<f64>,
    /// Reads and writes of the database host, and of all others.
    operations: [[u64; 2]; 2],
    /// Idle and total ticks of the database host's core, and of all others.
    ticks: [[u64; 2]; 2],
}

impl Counters {
    pub fn read(deployment: &Deployment) -> Result<Counters> {
        let mut operations = [[0; 2]; 2];
        for host in &deployment.hosts {
            let sums = &mut operations[usize::from(host.name != DATABASE_HOST)];
            sums.iter_mut().zip(host.disk.traffic()?).for_each(|(sum, way)| *sum += way.operations);
        }
        Ok(Counters {
            time: SystemTime::UNIX_EPOCH.elapsed()?,
            cpu_seconds: cpu::seconds_by_group(&Role::ALL.map(|role| deployment.pids(role)))?,
            operations,
            ticks: ticks()?,
        })
    }

    /// The rate and the costs of the `count` transactions since `before`. It has no latencies and no checkpoints.
    pub fn since(&self, before: &Counters, count: f64) -> Sample {
        let cpu_us =
            |role: usize| (self.cpu_seconds[role] - before.cpu_seconds[role]) * 1e6 / count;
        let operations = |hosts: usize, way: usize| {
            (self.operations[hosts][way] - before.operations[hosts][way]) as f64 / count
        };
        let busy = |cores: usize| {
            let [idle, all] = [0, 1]
                .map(|kind| self.ticks[cores][kind] as f64 - before.ticks[cores][kind] as f64);
            1.0 - idle / all
        };
        Sample {
            tps: count / (self.time - before.time).as_secs_f64(),
            database_cpu_us: cpu_us(0),
            replica_cpu_us: cpu_us(1),
            storage_cpu_us: cpu_us(2),
            database_host_reads: operations(0, 0),
            database_host_writes: operations(0, 1),
            other_hosts_reads: operations(1, 0),
            other_hosts_writes: operations(1, 1),
            database_core_busy: busy(0),
            other_cores_busy: busy(1),
            ..Sample::default()
        }
    }
}

/// A figure of a sample.
pub(crate) type Measure = fn(&Sample) -> f64;

/// The columns of a table of costs: title, digits behind the point, and figure.
pub(crate) const COSTS: [(&str, usize, Measure); 9] = [
    ("Database's CPU, µs", 0, |sample| sample.database_cpu_us),
    ("Replicas' CPU, µs", 0, |sample| sample.replica_cpu_us),
    ("Storage's CPU, µs", 0, |sample| sample.storage_cpu_us),
    ("Database host's reads", 2, |sample| sample.database_host_reads),
    ("Its writes", 2, |sample| sample.database_host_writes),
    ("Other hosts' reads", 2, |sample| sample.other_hosts_reads),
    ("Their writes", 2, |sample| sample.other_hosts_writes),
    ("Database's core busy", 2, |sample| sample.database_core_busy),
    ("Other cores busy", 2, |sample| sample.other_cores_busy),
];

fn ticks() -> Result<[[u64; 2]; 2]> {
    let (database_core, other_cores) =
        (host::database_core()?, rustix::thread::sched_getaffinity(None)?);
    let mut ticks = [[0; 2]; 2];
    for line in std::fs::read_to_string("/proc/stat")?.lines() {
        let Some((name, counts)) = line.split_once(' ') else { continue };
        let Some(Ok(core)) = name.strip_prefix("cpu").map(str::parse::<usize>) else { continue };
        if core == database_core || other_cores.is_set(core) {
            let counts: Vec<u64> = counts.split(' ').map(str::parse).collect::<Result<_, _>>()?;
            let counts: [u64; 8] =
                *counts.first_chunk().context("/proc/stat has too few columns")?;
            let ([_, _, _, idle, waiting, ..], sums) =
                (counts, &mut ticks[usize::from(core != database_core)]);
            sums[0] += idle + waiting;
            sums[1] += counts.iter().sum::<u64>();
        }
    }
    Ok(ticks)
}
