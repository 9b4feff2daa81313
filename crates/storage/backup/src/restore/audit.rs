//! Reads every object that the series of a backup in format 2 or 3 need.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use anyhow::ensure;
use types::Lsn;

use super::Report;
use super::layered::LOG_AHEAD_BYTES;
use crate::bucket::in_parallel;
use crate::format::chunk::Chunk;
use crate::format::root::Root;
use crate::format::save::FileParts;
use crate::format::save_table::SaveRef;
use crate::layers::needs::{self, Need};
use crate::layers::objects::{Missing, Objects};
use crate::layers::runs::Cursor;

/// Objects that are read at once.
const AHEAD: usize = 8;

/// An object to read.
#[derive(Clone)]
enum Object {
    Listed(Need),
    /// A save's list of files, which has been read to find its parts.
    Save,
    /// One part of a file of this group.
    Part(u32, FileParts),
}

/// Returns their number. A check may take longer than the grace period, so an object that is missing counts only if the
/// newest index still needs it.
pub(super) fn check(objects: Objects<'_>, report: Report<'_>) -> anyhow::Result<u64> {
    let mut waiting = needed(objects)?;
    let total = waiting.len() as u64;
    while !waiting.is_empty() {
        report("checking pages", total - waiting.len() as u64, total)?;
        let batch: Vec<_> =
            waiting.iter().take(AHEAD).map(|(key, of)| (key.clone(), of.clone())).collect();
        let read = |(key, object): &(String, Object)| Ok(check_object(objects, key, object).err());
        let errors = in_parallel(objects.bucket.concurrency(), batch.iter().collect(), read)?;
        if errors.iter().flatten().any(|error| error.is::<Missing>()) {
            let current = needed(objects)?;
            waiting.retain(|key, _| current.contains_key(key));
        }
        for ((key, _), error) in batch.iter().zip(errors) {
            waiting.remove(key).and(error).map_or(Ok(()), Err)?;
        }
    }
    Ok(total + check_log(objects, report)?)
}

fn check_log(objects: Objects<'_>, report: Report<'_>) -> anyhow::Result<u64> {
    let root = objects.root()?;
    let (mut stretches, mut count) = (root.needed_log(), 0);
    stretches.sort_by_key(|stretch| stretch.start.next_log);
    let mut checked = stretches.first().map(|stretch| stretch.start);
    for stretch in stretches {
        let start =
            checked.filter(|end| end.next_log > stretch.start.next_log).unwrap_or(stretch.start);
        if stretch.end.next_log <= start.next_log {
            continue;
        }
        let keys = objects.log_keys(&root, start.next_log..stretch.end.next_log)?;
        let (mut done, mut end) = (0, start.end);
        objects.read_log((start.span(), &keys), (LOG_AHEAD_BYTES, &BTreeMap::new()), |object| {
            report("checking the log", done, keys.len() as u64)?;
            done += 1;
            end = object.records.last().map_or(end, |record| record.span.end);
            Ok(ControlFlow::Continue(()))
        })?;
        let last = stretch.end.end;
        ensure!(end == last, "the log after {} ends at {end}, not {last}", start.end);
        (count, checked) = (count + done, Some(stretch.end));
    }
    Ok(count)
}

/// What the newest index needs, by key, without the log.
fn needed(objects: Objects<'_>) -> anyhow::Result<BTreeMap<String, Object>> {
    let (root, mut needed) = (objects.root()?, BTreeMap::new());
    needs::visit(objects, &root, &mut |need| {
        let (kind, id) = need.object();
        needed.insert(objects.key(kind, id), Object::Listed(need));
    })?;
    for batch in retained_saves(objects, &root)?.chunks(AHEAD) {
        let saves = objects.each(batch.iter().collect(), |save| Ok(objects.listed_save(save)))?;
        for (listed, save) in batch.iter().zip(saves) {
            let folder = objects.folder(listed.group);
            let save = match save {
                Err(error) if error.is::<Missing>() && !is_retained(objects, listed)? => continue,
                save => save?,
            };
            needed.insert(folder.list(listed.id), Object::Save);
            for (_, file) in save.files {
                for (first, bytes) in file.all() {
                    let part = FileParts { first, bytes: bytes.end - bytes.start, ..file };
                    needed.insert(folder.part(first), Object::Part(listed.group, part));
                }
            }
        }
    }
    Ok(needed)
}

fn is_retained(objects: Objects<'_>, save: &SaveRef) -> anyhow::Result<bool> {
    Ok(retained_saves(objects, &objects.root()?)?.contains(save))
}

/// The saves of every position that the index restores, oldest first.
fn retained_saves(objects: Objects<'_>, root: &Root) -> anyhow::Result<Vec<SaveRef>> {
    let (mut saves, mut seen) = (Vec::new(), BTreeSet::new());
    for series in &root.series {
        let Some(table) = &series.saves else { continue };
        for point in root.snapshot_points(series).chain(series.first) {
            saves.extend(objects.saves_at(table, point.end)?.groups.into_values());
        }
        if series.is_retained() {
            let first = series.first.map(|first| first.end);
            let pages = &table.pages[table.pages_for(first.unwrap_or(Lsn::ZERO)).start..];
            let all = objects.save_entries(pages)?.into_iter().chain(table.recent.iter().copied());
            saves.extend(all.filter(|save| Some(save.from) > first));
        }
    }
    saves.retain(|save| seen.insert(save.id));
    Ok(saves)
}

fn check_object(objects: Objects<'_>, key: &str, object: &Object) -> anyhow::Result<()> {
    let need = match object {
        Object::Listed(need) => need,
        Object::Save => return Ok(()),
        Object::Part(group, part) => {
            return objects.read_file((*group, *part), 0..part.bytes).map(drop);
        }
    };
    let fits = match need {
        Need::Manifest(_) => objects.read(key, Ok).map(|_| true)?,
        Need::Chunk(_, listed) => {
            let chunk = objects.read(key, Chunk::decode)?;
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
    if fits { Ok(()) } else { Err(objects.misfit(key, "it does not fit into its manifest")) }
}
