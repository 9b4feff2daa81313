//! The rows for data that is larger than the caches: Sixfold reads from its storage nodes, and one stock server from the
//! operating system's page cache.

use anyhow::Result;

use super::Arguments;
use super::pair::Subject;
use super::row::{Figure, Row, Target};
use crate::cpu;
use crate::report::Report;

const SCALE: u32 = 30;
const CLIENTS: u32 = 8;
const BUFFERS_MB: u32 = 48;
const CACHE_MB: u32 = 64;

pub(super) fn run(arguments: &Arguments, report: &mut Report) -> Result<Vec<Row>> {
    let scale = arguments.sized(SCALE);
    let [buffers, cache] =
        [BUFFERS_MB, CACHE_MB].map(|size| format!("{}MB", arguments.sized(size)));
    let title = format!("select-only, scale {scale}, {buffers} of buffers, {cache} of cache");
    let mut speed = Row::new(title, "tps", Figure::Ratio, Target::AtLeast(0.35));
    let title = "Written to the database host's files per lookup".to_owned();
    let mut writes = Row::new(title, "bytes", Figure::Own, Target::None);
    let lookups =
        |subject: &Subject| subject.clients().timed("select-only", CLIENTS, arguments.seconds);
    let mut subjects = Vec::new();
    for side in &arguments.systems {
        let subject = Subject::with_caches(arguments, *side, "alone", (&buffers, &cache))?;
        subject.clients().initialise(scale)?;
        subject.clients().sql("checkpoint")?;
        // Until then the cache has what the load has left.
        lookups(&subject)?;
        subject.settle()?;
        subjects.push(subject);
    }
    for _ in 0..arguments.rounds {
        for subject in &subjects {
            let written = || cpu::bytes_written_by(&subject.system().compute_pids()?);
            let (before, written_before) = (subject.usage()?, written()?);
            let tps = lookups(subject)?;
            let bytes = written()?.saturating_sub(written_before) as f64
                / tps
                / f64::from(arguments.seconds);
            let mut result = subject.result("misses", before)?;
            (result["tps"], result["written_bytes_per_lookup"]) = (tps.into(), bytes.into());
            report.add(result)?;
            speed.add(subject.side, tps);
            writes.add(subject.side, bytes);
            subject.settle()?;
        }
    }
    Ok(vec![speed, writes])
}
