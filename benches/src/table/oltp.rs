//! The pgbench rows. Both systems stay up, and each run on one is followed by the same run on the other.

use anyhow::Result;

use super::pair::{SCALE_BYTES, Subject, cache_size};
use super::row::{Figure, Row, Target};
use super::{Arguments, Rows, Side};
use crate::report::Report;

const SCALE: u32 = 20;
const SELECT_CLIENTS: u32 = 8;

fn load(arguments: &Arguments, up: impl Fn(Side, u64) -> Result<Subject>) -> Result<Vec<Subject>> {
    let scale = arguments.sized(SCALE);
    let mut subjects = Vec::new();
    for side in &arguments.systems {
        let subject = up(*side, scale * SCALE_BYTES)?;
        subject.clients().initialise(scale)?;
        subject.clients().sql("checkpoint")?;
        subject.settle()?;
        subjects.push(subject);
    }
    Ok(subjects)
}

pub(super) fn with_small_caches(arguments: &Arguments, report: &mut Report) -> Result<Row> {
    let subjects = load(arguments, |side, bytes| {
        let size = cache_size(bytes, 10.0);
        Subject::with_caches(arguments, side, "standbys2", (&size, &size))
    })?;
    let mut row = measure(arguments, report, &subjects, ("tpcb-like", 32), Target::AtLeast(1.0))?;
    row.title += ", a tenth cached";
    Ok(row)
}

pub(super) fn run(arguments: &Arguments, report: &mut Report) -> Result<Vec<Row>> {
    let subjects = load(arguments, |side, bytes| Subject::up(arguments, side, "standbys2", bytes))?;
    let mut rows = Vec::new();
    if arguments.wants(Rows::Tpcb) {
        for clients in &arguments.clients {
            let target = match clients {
                1 | 8 => Target::AtLeast(1.0),
                32 => Target::AtLeast(1.2),
                _ => Target::None,
            };
            rows.push(measure(arguments, report, &subjects, ("tpcb-like", *clients), target)?);
        }
    }
    if arguments.wants(Rows::Select) {
        let load = ("select-only", SELECT_CLIENTS);
        rows.push(measure(arguments, report, &subjects, load, Target::AtLeast(0.95))?);
    }
    Ok(rows)
}

fn measure(
    arguments: &Arguments,
    report: &mut Report,
    subjects: &[Subject],
    (workload, clients): (&str, u32),
    target: Target,
) -> Result<Row> {
    let (scale, plural) = (arguments.sized(SCALE), if clients == 1 { "" } else { "s" });
    let title = format!("{workload}, scale {scale}, {clients} client{plural}");
    let mut row = Row::new(title, "tps", Figure::Ratio, target);
    for round in 1..=arguments.rounds {
        for subject in subjects {
            let before = subject.usage()?;
            let tps = subject.clients().timed(workload, clients, arguments.seconds)?;
            let mut result = subject.result(workload, before)?;
            result["clients"] = clients.into();
            result["round"] = round.into();
            result["tps"] = tps.into();
            report.add(result)?;
            row.add(subject.side, tps);
            subject.settle()?;
        }
    }
    Ok(row)
}
