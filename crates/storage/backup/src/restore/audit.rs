//! Reads every object that the series of a backup in format 2 need.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use anyhow::ensure;

use super::Report;
use super::layered::LOG_AHEAD_BYTES;
use crate::bucket::in_parallel;
use crate::format::chunk::Chunk;
use crate::format::id::{Id, Kind};
use crate::format::root::Root;
use crate::layers::needs::{self, Need};
use crate::layers::objects::{Missing, Objects};
use crate::layers::runs::Cursor;

/// Objects that are read at once.
const AHEAD: usize = 8;

/// Returns their number. A check may take longer than the grace period, so an object that is missing counts only if the
/// newest index still needs it.
pub(super) fn check(objects: Objects<'_>, report: Report<'_>) -> anyhow::Result<u64> {
    let mut root = objects.root()?;
    let mut waiting = needed(objects, &root)?;
    let total = waiting.len() as u64;
    while !waiting.is_empty() {
        report("checking pages", total - waiting.len() as u64, total)?;
        let batch: Vec<Need> = waiting.values().take(AHEAD).cloned().collect();
        let read = |need: &Need| Ok(check_object(objects, need).err());
        let errors = in_parallel(objects.bucket.concurrency(), batch.iter().collect(), read)?;
        if errors.iter().flatten().any(|error| error.is::<Missing>()) {
            let current = needed(objects, &objects.root()?)?;
            waiting.retain(|object, _| current.contains_key(object));
        }
        for (need, error) in batch.iter().zip(errors) {
            waiting.remove(&need.object()).and(error).map_or(Ok(()), Err)?;
        }
    }

    root = objects.root()?;
    let (mut count, mut checked) = (total, 0);
    for series in &root.series {
        let numbers = series.log();
        let start =
            series.first.filter(|first| first.next_log == numbers.start).unwrap_or(series.cut);
        if numbers.end <= checked {
            continue;
        }
        let (keys, mut done, mut end) = (objects.log_keys(&root, numbers.clone())?, 0, start.end);
        objects.read_log((start.span(), &keys), (LOG_AHEAD_BYTES, &BTreeMap::new()), |object| {
            report("checking the log", done, keys.len() as u64)?;
            done += 1;
            end = object.records.last().map_or(end, |record| record.span.end);
            Ok(ControlFlow::Continue(()))
        })?;
        let last = series.last.end;
        ensure!(end == last, "the log after {} ends at {end}, not {last}", start.end);
        (count, checked) = (count + done, numbers.end);
    }
    Ok(count)
}

fn needed(objects: Objects<'_>, root: &Root) -> anyhow::Result<BTreeMap<(Kind, Id), Need>> {
    let mut needed = BTreeMap::new();
    needs::visit(objects, root, &mut |need| {
        needed.insert(need.object(), need);
    })?;
    Ok(needed)
}

fn check_object(objects: Objects<'_>, need: &Need) -> anyhow::Result<()> {
    let (kind, id) = need.object();
    let key = objects.key(kind, id);
    let fits = match need {
        Need::Manifest(_) => objects.read(&key, Ok).map(|_| true)?,
        Need::Chunk(_, listed) => {
            let chunk = objects.read(&key, Chunk::decode)?;
            (chunk.from, chunk.to, chunk.read_point) == (listed.from, listed.to, listed.read_point)
        }
        Need::File(file) => {
            let (mut cursor, mut bounds) = (Cursor::new(objects, [file]), None);
            while let Some(entry) = cursor.next()? {
                bounds = Some(entry.bounds().join(bounds.unwrap_or(entry.bounds())));
            }
            bounds == Some(file.bounds)
        }
    };
    if fits { Ok(()) } else { Err(objects.misfit(&key, "it does not fit into its manifest")) }
}
