//! The records of a restored volume: an image's chunks at the log's lowest positions, then the log without the
//! changes that a chunk already contains (rule B10).

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};
use std::ops::ControlFlow;

use anyhow::ensure;
use bytes::Bytes;
use protocol::Record;
use types::{GroupId, Lsn, PageKey, Span};
use wire::Change;

use super::Report;
use super::layered::Base;
use super::objects::Objects;
use super::plan::Plan;
use super::window::Parts;
use crate::bucket::Bucket;
use crate::engine::Engine;
use crate::format::chunk::{Contents, Extent};
use crate::format::log::LogObject;
use crate::layers;

/// Log positions that a chunk's record takes.
const STEP: u64 = 8;
/// Bytes of pages after which the next record begins.
const RECORD_BYTES: usize = 5 << 20;
/// The most memory for putting changes into the log's order. A small volume takes a quarter of its size.
const SORT_BYTES_MAX: u64 = 256 << 20;

/// Each chunk's first key and read point, by its group and the first key past it.
#[derive(Debug)]
pub struct Chunks(BTreeMap<(GroupId, PageKey), (PageKey, Lsn)>);

impl Chunks {
    /// The chunks of an image.
    #[must_use]
    pub fn of(contents: &Contents) -> Chunks {
        let entry = |of: &Extent| ((of.group, of.to), (of.from, of.read_point));
        Chunks(contents.0.iter().map(entry).collect())
    }

    /// The group's chunks from the one that has `key` on: range and read point.
    fn at(&self, group: GroupId, key: PageKey) -> impl Iterator<Item = (PageKey, PageKey, Lsn)> {
        let chunks = self.0.range((Excluded((group, key)), Included((group, PageKey::MAX))));
        chunks.map(|((_, to), (from, read_point))| (*from, *to, *read_point))
    }

    /// The part of these changes, made by a record that ends at `end`, that the chunks lack.
    #[must_use]
    pub fn missing(&self, group: GroupId, end: Lsn, changes: Vec<Change>) -> Vec<Change> {
        if self.at(group, PageKey::MIN).next().is_none() {
            return changes;
        }
        let mut missing = Vec::new();
        for change in changes {
            match change {
                Change::Apply(key) | Change::Put(key, _) => {
                    let chunk = self.at(group, key).next();
                    if chunk.is_none_or(|(.., read_point)| read_point < end) {
                        missing.push(change);
                    }
                }
                Change::Delete { from, to } => {
                    let touched = self.at(group, from).take_while(|(first, ..)| *first < to);
                    let older = touched.filter(|(.., read_point)| *read_point < end);
                    missing.extend(older.map(|(first, past, _)| Change::Delete {
                        from: from.max(first),
                        to: to.min(past),
                    }));
                }
            }
        }
        missing
    }
}

/// Hands `write` each record of the new volume, with a watermark that covers it.
///
/// # Errors
/// When an object is missing or corrupt, or `write` fails.
pub fn replay(
    bucket: &dyn Bucket,
    plan: &Plan,
    engine: Engine,
    report: Report<'_>,
    write: &mut dyn FnMut(Record, u64) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let image = &plan.image;
    let mut last = Span::ZERO;
    let mut put_pages = |group: GroupId, pages: Vec<(PageKey, Bytes)>| {
        let mut pages = pages.into_iter().peekable();
        while pages.peek().is_some() {
            let start = last.end.max(Lsn(STEP));
            let (span, prev) = (Span { start, end: start.plus(STEP) }, last.start);
            ensure!(
                span.end <= image.start_record,
                "the image does not fit below LSN {}",
                image.start
            );
            let (mut changes, mut bytes) = (Vec::new(), 0);
            while let Some((key, page)) = pages.next_if(|_| bytes < RECORD_BYTES) {
                bytes += size_of::<Change>() + page.len();
                changes.push(Change::Put(key, (engine.restored_page)(&key, page)));
            }
            last = span;
            write(Record { span, prev, parts: vec![(group, changes, Bytes::new())] }, 0)?;
        }
        Ok(())
    };
    let mut log = BTreeMap::new();
    let contents = match &plan.layered {
        Some(layered) => {
            // A restore that may only read the bucket has no pin, so its log may expire while the pages are written.
            log = layered.fetch_log(bucket)?;
            layered.pages((bucket, plan.redo.get()), &mut *report, put_pages)?;
            layered.contents(plan.has_redo())
        }
        None => Objects { bucket, index: &plan.index, image }
            .chunks(("restoring pages", &mut *report), |chunk| {
                put_pages(chunk.group, chunk.pages)
            })?,
    };
    write_log((bucket, &log), plan, engine, (&contents, last), report, write)
}

fn restore_pages(engine: Engine, changes: &mut [Change]) {
    for change in changes {
        if let Change::Put(key, page) = change {
            *page = (engine.restored_page)(key, std::mem::take(page));
        }
    }
}

/// Hands `write` the records that follow the image, whose pages were written by the records up to `last`.
///
/// # Errors
/// When an object is missing or corrupt, or `write` fails.
pub fn replay_log(
    bucket: &dyn Bucket,
    plan: &Plan,
    engine: Engine,
    image: (&Contents, Span),
    report: Report<'_>,
    write: &mut dyn FnMut(Record, u64) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    write_log((bucket, &BTreeMap::new()), plan, engine, image, report, write)
}

fn write_log(
    (bucket, fetched): (&dyn Bucket, &BTreeMap<String, Bytes>),
    plan: &Plan,
    engine: Engine,
    (contents, mut last): (&Contents, Span),
    report: Report<'_>,
    write: &mut dyn FnMut(Record, u64) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (image, chunks) = (&plan.image, Chunks::of(contents));
    let objects = Objects { bucket, index: &plan.index, image };
    let mut write_early = |span: Span, mut parts: Parts| {
        ensure!(last.end <= span.start, "the image does not fit below LSN {}", span.start);
        parts.iter_mut().for_each(|(_, changes, _)| restore_pages(engine, changes));
        let prev = std::mem::replace(&mut last, span).start;
        write(Record { span, prev, parts }, image.watermark)
    };
    let stored = layers::objects::Objects::new(bucket, plan.index.volume);
    let (memory_bytes, mut unapplied) = ((image.page_bytes / 4).min(SORT_BYTES_MAX), None);
    match plan.layered.as_ref().filter(|_| !plan.has_redo()).map(|layered| &layered.base) {
        Some(Base::Pieces(pieces)) => {
            pieces.deltas((stored, image.start), (memory_bytes, &mut *report), write_early)?;
        }
        Some(Base::Saves(saves)) => {
            let unapplied = unapplied.insert(saves.unapplied(stored, memory_bytes));
            while let Some((span, parts)) = unapplied.next(image.start)? {
                report("restoring changes", span.end.0, image.start.0)?;
                write_early(span, parts)?;
            }
        }
        None => {}
    }
    // An empty record stands for the last one before the log, to which the next one links.
    let span = Span { start: image.start_record, end: image.start };
    if last != span {
        let parts = vec![(GroupId(0), Vec::new(), Bytes::new())];
        write(Record { span, prev: last.start, parts }, image.watermark)?;
    }
    if plan.end == image.start {
        return Ok(());
    }

    let mut reached = image.start;
    let take = |object: LogObject| {
        for mut record in object.records {
            let end = record.span.end;
            let found = unapplied.as_mut().map(|unapplied| unapplied.next(end)).transpose()?;
            let mut found = found.flatten().map(|(_, parts)| parts).unwrap_or_default();
            for (group, changes, _) in &mut record.parts {
                if end <= image.consistent {
                    *changes = chunks.missing(*group, end, std::mem::take(changes));
                }
                if let Some((_, own, _)) = found.iter_mut().find(|(of, ..)| of == group) {
                    changes.append(own);
                }
                restore_pages(engine, changes);
            }
            write(record, object.watermark)?;
            reached = end;
            if end >= plan.end {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    };
    match &plan.layered {
        Some(layered) => layered.log((bucket, span), fetched, report, take)?,
        None => objects.log(("restoring the log", report), take)?,
    }
    ensure!(reached == plan.end, "the log of {bucket} ends at {reached}, not at {}", plan.end);
    Ok(())
}
