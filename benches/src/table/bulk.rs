//! The bulk rows. Each system starts empty, runs the three steps without a pause, and is stopped before the next
//! one starts: its peak memory is this work's, and its background work slows only itself.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::pair::{SCALE_BYTES, Subject};
use super::row::{Figure, Row, Target};
use super::{Arguments, Side};
use crate::report::Report;
use crate::{cpu, disk};

const SCALE: u32 = 30;
const INSERTED: u32 = 2_000_000;
const UPDATED: u32 = 700_000;
/// A row with its index entry.
const ROW_BYTES: u64 = 100;

pub(super) fn run(arguments: &Arguments, report: &mut Report) -> Result<Vec<Row>> {
    let [scale, inserted, updated] = [SCALE, INSERTED, UPDATED].map(|count| arguments.sized(count));
    let timed = |title| Row::new(title, "s", Figure::Ratio, Target::AtMost(1.3));
    let own = |title, unit, bound| Row::new(title, unit, Figure::Own, Target::AtMost(bound));
    let mut steps = [
        (timed(format!("`pgbench -i -s {scale}`")), "load", None),
        (
            timed(format!("`insert ... select` of {} rows", count(inserted))),
            "insert",
            Some(format!(
                "create table bulk (id int primary key, body text); \
                 insert into bulk select n, md5(n::text) from generate_series(1, {inserted}) n"
            )),
        ),
        (
            timed(format!("`update` of {} of those rows", count(updated))),
            "update",
            Some(format!("update bulk set body = md5(body) where id <= {updated}")),
        ),
    ];
    let mut memory = own("A storage node's peak memory in that work".to_owned(), "MB", 400.0);
    let title = format!("Disk of all copies over database size, {} s later", arguments.rest);
    let mut space = own(title, "×", 4.0);
    for _ in 0..arguments.bulk_rounds {
        for side in &arguments.systems {
            let data_bytes = scale * SCALE_BYTES + (inserted + updated) * ROW_BYTES;
            let subject = Subject::up(arguments, *side, "standbys2", data_bytes)?;
            subject.settle()?;
            for (row, name, sql) in &mut steps {
                let (before, started) = (subject.usage()?, Instant::now());
                match sql {
                    None => subject.clients().initialise(scale)?,
                    Some(sql) => drop(subject.clients().sql(sql)?),
                }
                let seconds = started.elapsed().as_secs_f64();
                let mut result = subject.result(name, before)?;
                result["seconds"] = seconds.into();
                report.add(result)?;
                row.add(*side, seconds);
            }
            rest(arguments, report, &subject, (&mut memory, &mut space))?;
        }
    }
    Ok(steps.into_iter().map(|(row, _, _)| row).chain([memory, space]).collect())
}

/// Lets the system rest, then measures its disk use and its nodes' peak memory.
fn rest(
    arguments: &Arguments,
    report: &mut Report,
    subject: &Subject,
    (memory, space): (&mut Row, &mut Row),
) -> Result<()> {
    let before = subject.usage()?;
    std::thread::sleep(Duration::from_secs(arguments.rest));
    let disk_bytes = disk::used(&subject.copies())?;
    let size = subject.clients().sql("select sum(pg_database_size(oid)) from pg_database")?;
    let database_bytes: f64 = size.trim().parse().context("the database's size")?;
    space.add(subject.side, disk_bytes as f64 / database_bytes);
    let mut result = subject.result("rest", before)?;
    result["disk_bytes"] = disk_bytes.into();
    result["database_bytes"] = database_bytes.into();
    if subject.side == Side::Sixfold {
        let peak = subject.node_peak_megabytes()?;
        memory.add(Side::Sixfold, peak);
        result["node_peak_mb"] = peak.into();
        result["nodes_written_bytes"] =
            cpu::bytes_written_by(&subject.system().storage_pids()?)?.into();
    }
    report.add(result)
}

fn count(rows: u64) -> String {
    match rows {
        _ if rows.is_multiple_of(1_000_000) => format!("{} M", rows / 1_000_000),
        _ if rows.is_multiple_of(1_000) => format!("{} k", rows / 1_000),
        _ => rows.to_string(),
    }
}
