//! The cold rows: Sixfold on a new database host beside one stock server, all files out of the operating
//! system's page cache. The restart is not timed.

use std::time::Instant;

use anyhow::Result;

use super::Arguments;
use super::pair::{SCALE_BYTES, Subject};
use super::row::{Figure, Row, Target};
use crate::report::Report;

const SCALE: u32 = 30;
const CLIENTS: u32 = 8;
/// Fewer than the table has pages, so that most of them miss on a system of any speed.
const LOOKUPS: u32 = 24_000;

pub(super) fn run(arguments: &Arguments, report: &mut Report) -> Result<Vec<Row>> {
    let scale = arguments.sized(SCALE);
    let each = arguments.sized(LOOKUPS / CLIENTS);
    let title = format!("Cold scan of `pgbench_accounts`, scale {scale}");
    let mut scan = Row::new(title, "s", Figure::InverseRatio, Target::AtLeast(0.6));
    let title = format!("Cold point reads, first {}, {CLIENTS} clients", each * u64::from(CLIENTS));
    let mut points = Row::new(title, "tps", Figure::Ratio, Target::AtLeast(0.9));
    let mut subjects = Vec::new();
    for side in &arguments.systems {
        let subject = Subject::up(arguments, *side, "alone", scale * SCALE_BYTES)?;
        subject.clients().initialise(scale)?;
        subject.clients().sql("checkpoint")?;
        subject.settle()?;
        subjects.push(subject);
    }
    for _ in 0..arguments.bulk_rounds {
        for subject in &subjects {
            subject.restart_cold()?;
            let (before, started) = (subject.usage()?, Instant::now());
            subject.clients().sql("select sum(abalance) from pgbench_accounts")?;
            let seconds = started.elapsed().as_secs_f64();
            let mut result = subject.result("cold_scan", before)?;
            result["seconds"] = seconds.into();
            report.add(result)?;
            scan.add(subject.side, seconds);
            subject.settle()?;
        }
        for subject in &subjects {
            subject.restart_cold()?;
            let before = subject.usage()?;
            let tps = subject.clients().lookups(scale, CLIENTS, each)?;
            let mut result = subject.result("cold_points", before)?;
            result["tps"] = tps.into();
            report.add(result)?;
            points.add(subject.side, tps);
            subject.settle()?;
        }
    }
    Ok(vec![scan, points])
}
