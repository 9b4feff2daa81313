//! One run of sysbench on one system, which is idle before it and afterwards.

use std::fmt;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::hosts::counters::{Counters, Sample};
use crate::hosts::deployment::Deployment;
use crate::hosts::pause;
use crate::hosts::plan::Layout;
use crate::hosts::throttle::{self, DiskLimits};
use crate::mysql::Arguments;
use crate::mysql::clients::{Ports, catch_up, login, number_after, output};

/// A workload on disks of one speed.
#[derive(Clone, Copy)]
pub struct Case {
    pub workload: &'static str,
    pub threads: u32,
    pub limits: Option<DiskLimits>,
}

impl fmt::Display for Case {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}, {} threads, ", self.workload, self.threads)?;
        match self.limits {
            Some(limits) => write!(formatter, "{} IOPS", limits.operations),
            None => write!(formatter, "unlimited disks"),
        }
    }
}

/// Reads the tables and their indexes into the buffer pool of every server.
pub fn warm_up(arguments: &Arguments, deployment: &Deployment) -> Result<()> {
    settle(deployment)?;
    for port in [deployment.port].iter().chain(&deployment.replica_ports) {
        let mut session = login(*port)?;
        for table in 1..=4 {
            for index in ["PRIMARY".to_owned(), format!("k_{table}")] {
                let query =
                    format!("SELECT SUM(k) FROM sbtest.sbtest{table} FORCE INDEX ({index})");
                session.query(&query)?;
            }
        }
    }
    let ports = Ports(deployment.port, deployment.port);
    let mut load = arguments.sysbench().command(ports, "oltp_write_only");
    output(load.args(["--threads=8", "--time=2", "run"]))?;
    settle(deployment)
}

/// CPU time counts until the system is idle again.
///
/// Stock's replicas receive and acknowledge during the run, but apply only afterwards. On real hosts each would have its own
/// core for that. Here they would take the clients' core, and slow the source down.
pub fn measure(
    arguments: &Arguments,
    layout: Layout,
    deployment: &Deployment,
    case: Case,
) -> Result<Sample> {
    let tell_appliers = |verb: &str| -> Result<()> {
        if layout == Layout::Stock {
            for port in &deployment.replica_ports {
                login(*port)?.query(&format!("{verb} REPLICA SQL_THREAD"))?;
            }
        }
        Ok(())
    };
    let mut load =
        arguments.sysbench().timed(Ports(deployment.port, deployment.port), case.workload);
    load.arg(format!("--threads={}", case.threads)).args(["--percentile=99", "run"]);

    tell_appliers("STOP")?;
    let (before, text, mut after) = throttle::with_limits(&deployment.hosts, case.limits, || {
        Ok((Counters::read(deployment)?, output(&mut load)?, Counters::read(deployment)?))
    })?;
    tell_appliers("START")?;
    settle(deployment)?;
    after.cpu_seconds = Counters::read(deployment)?.cpu_seconds;

    let count = number_after(&text, "transactions:")?;
    ensure!(count > 0.0, "no transaction has committed: {text}");
    let seconds = number_after(&text.replace("s\n", "\n"), "total time:")?;
    let p99_ms = number_after(&text, "99th percentile:")?;
    Ok(Sample { tps: count / seconds, p99_ms, ..after.since(&before, count) })
}

/// Lets the system finish what its load has left, so that no other measurement pays for it.
fn settle(deployment: &Deployment) -> Result<()> {
    for replica in &deployment.replica_ports {
        catch_up(Ports(deployment.port, *replica))?;
    }
    deployment.wait_until_idle()?;
    pause(Duration::ZERO)
}
