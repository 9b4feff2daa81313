//! The part of a plan that is particular to format 2: where the log ends, and the pieces at that position. It reads
//! one manifest of each group and at most two log objects, however large the volume and however old its base.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use anyhow::Context as _;
use bytes::Bytes;
use types::{GroupId, Lsn, PageKey, Span, VolumeId};

use super::Report;
use super::deltas::{Deltas, Parts};
use super::plan::Target;
use crate::bucket::{Bucket, in_parallel};
use crate::engine::Engine;
use crate::format::chunk::{Contents, Extent};
use crate::format::id::{Id, Kind};
use crate::format::index::Image;
use crate::format::log::LogObject;
use crate::format::log_table::{LogRef, Point};
use crate::format::manifest::{FileRef, Manifest};
use crate::format::root::Root;
use crate::format::series::{Group, Series};
use crate::layers::log::{LogKey, Which};
use crate::layers::objects::Objects;
use crate::layers::piece::{Piece, Tables, pieces};
use crate::time::Time;

/// Log that is downloaded at once.
pub(super) const LOG_AHEAD_BYTES: u64 = 32 << 20;
/// Pieces that an eager restore builds at once.
const PIECES_AHEAD: usize = 8;
/// A lazy restore looks for missing objects in so many listings of each folder, each of one request.
const LISTINGS_MAX: usize = 4;
const LISTED_AT_ONCE: usize = 1000;
/// The most memory for putting changes into the log's order. A small volume takes a quarter of its size.
const SORT_BYTES_MAX: u64 = 256 << 20;

/// See the module's description.
#[derive(Debug)]
pub(super) struct Layered {
    volume: VolumeId,
    /// The index that it was made from.
    index: Id,
    /// Each group's pieces; none if it has no pages yet.
    groups: Vec<Vec<Piece>>,
    /// Their delta files, by lowest position.
    files: Vec<(GroupId, FileRef)>,
    /// The log from where the pieces end.
    log: Vec<LogKey>,
}

/// One group's share of a plan.
struct Share {
    pieces: Vec<Piece>,
    files: Vec<FileRef>,
    /// About how many bytes its pages have, and how many its chunks have as stored.
    bytes: u64,
    stored: u64,
}

impl Share {
    /// `None` if the manifest's chunks do not cover every key.
    fn new(manifest: Manifest, position: Lsn, upto: Lsn) -> Option<Share> {
        let (mut pieces, bytes) = pieces(&manifest, position, upto)?;
        let needed: BTreeSet<(Kind, Id)> = pieces.iter().flat_map(Piece::objects).collect();
        if needed.is_empty() {
            pieces.clear();
        }
        let chunks = manifest.chunks.iter();
        let chunks =
            chunks.filter(|chunk| chunk.id.is_some_and(|id| needed.contains(&(Kind::Chunks, id))));
        let stored = chunks.map(|chunk| chunk.stored).fold(0, u64::saturating_add);
        let files = manifest.runs.into_iter().flat_map(|run| run.files);
        let files = files.filter(|file| needed.contains(&(Kind::Deltas, file.address.0))).collect();
        Some(Share { pieces, files, bytes, stored })
    }
}

/// Where a restore to `target` ends, and the time of its last commit if that is known (rule B6).
pub(super) fn find_end(
    objects: Objects<'_>,
    (root, series): (&Root, &Series),
    target: &Target,
    engine: Engine,
) -> anyhow::Result<(Point, Option<Time>)> {
    if let Target::Snapshot(name) = target {
        let snapshot = root.snapshots.get(name).context("the snapshot is gone")?;
        return Ok((snapshot.point, Some(snapshot.committed).filter(|time| *time > Time(0))));
    }
    let first = series.first.context("the series has expired")?;
    let numbers = first.next_log..series.last.next_log;
    let read = |log: &LogRef| objects.read(&objects.log_key(log), LogObject::decode);
    let at = |log: &LogRef, span: Span| Point { record: span.start, end: span.end, ..log.point };
    let commits = |object: &LogObject| -> Vec<(Span, Time)> {
        let timed = |record: &protocol::Record| {
            Some((record.span, engine.time_of(record, object.archived)?))
        };
        object.records.iter().filter_map(timed).collect()
    };
    match *target {
        Target::Lsn(limit) if limit < series.last.end => {
            let log = objects.find_log(root, (Which::First, numbers), |end, _| end > limit)?;
            let log =
                log.with_context(|| format!("the backup lists no log object with LSN {limit}"))?;
            let object = read(&log)?;
            let spans = object.records.iter().map(|record| record.span);
            let last = spans.take_while(|span| span.end <= limit).last().unwrap_or(object.after);
            let commit = commits(&object).into_iter().rfind(|(span, _)| span.end <= limit);
            Ok((at(&log, last), commit.map(|(_, time)| time)))
        }
        Target::Time(limit) => {
            let later = (Which::First, numbers.clone());
            let later = objects.find_log(root, later, |_, committed| committed > limit)?;
            let last_commit = |log: &LogRef| -> anyhow::Result<_> {
                let last =
                    commits(&read(log)?).into_iter().take_while(|(_, time)| *time <= limit).last();
                Ok(last.map(|(span, time)| (at(log, span), Some(time))))
            };
            if let Some(found) = later.as_ref().map(last_commit).transpose()?.flatten() {
                return Ok(found);
            }
            let before =
                (Which::Last, numbers.start..later.map_or(numbers.end, |log| log.number()));
            let before = objects.find_log(root, before, |_, committed| committed > Time(0))?;
            Ok(before.as_ref().map(last_commit).transpose()?.flatten().unwrap_or((first, None)))
        }
        _ => Ok((series.last, Some(series.committed).filter(|time| *time > Time(0)))),
    }
}

impl Layered {
    /// The restore that ends at `end`. Changes `image` to say where its pieces end and its log begins.
    pub fn new(
        objects: Objects<'_>,
        (root, series): (&Root, &Series),
        end: Point,
        image: &mut Image,
    ) -> anyhow::Result<Layered> {
        let start = if end.end <= series.cut.end { end } else { series.cut };
        let of_group = |group: &Group| {
            let era = group.eras.iter().find(|era| era.has(end.end));
            let lacks =
                || format!("the index in {} does not cover LSN {}", objects.bucket, end.end);
            anyhow::ensure!(era.is_some() || group.eras.is_empty(), lacks());
            let mut manifest = objects.manifest(era)?;
            manifest.runs.extend(group.fresh.iter().cloned());
            Share::new(manifest, end.end, start.end).with_context(lacks)
        };
        let groups = series.groups.iter().take(end.groups as usize).collect();
        let shares = objects.each(groups, of_group)?;
        let log = objects.log_keys(root, start.next_log..end.next_log)?;
        let log_bytes = log.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
        let read_points = shares.iter().flat_map(|share| &share.pieces).map(|piece| piece.after);
        *image = Image {
            log: start.next_log..end.next_log,
            groups: end.groups,
            start_record: start.record,
            start: start.end,
            consistent: read_points.fold(start.end, Lsn::max),
            end_record: end.record,
            end: end.end,
            watermark: start.watermark,
            page_bytes: shares.iter().map(|share| share.bytes).fold(0, u64::saturating_add),
            log_bytes,
            // Not the whole series: a restore is refused if this much does not fit on the nodes.
            stored_bytes: shares
                .iter()
                .map(|share| share.stored)
                .fold(log_bytes, u64::saturating_add),
            ..image.clone()
        };
        let (mut groups, mut files) = (Vec::new(), Vec::new());
        for (group, share) in (0..).map(GroupId).zip(shares) {
            files.extend(share.files.into_iter().map(|file| (group, file)));
            groups.push(share.pieces);
        }
        files.sort_by_key(|(_, file)| file.bounds.low);
        Ok(Layered { volume: objects.volume, index: root.id(), groups, files, log })
    }

    /// A group's pieces. Without redo they are only chunks, and [`Layered::deltas`] has the rest (rule B26).
    pub fn pieces(&self, group: GroupId, has_redo: bool) -> impl Iterator<Item = Piece> {
        self.groups.get(group.0 as usize).into_iter().flatten().map(move |piece| {
            if has_redo {
                piece.clone()
            } else {
                Piece { upto: piece.after, files: Vec::new(), ..*piece }
            }
        })
    }

    fn all_pieces(&self, has_redo: bool) -> impl Iterator<Item = (GroupId, Piece)> {
        let groups = (0..).take(self.groups.len()).map(GroupId);
        groups.flat_map(move |group| self.pieces(group, has_redo).map(move |piece| (group, piece)))
    }

    fn needed(&self) -> BTreeSet<(Kind, Id)> {
        self.groups.iter().flatten().flat_map(Piece::objects).collect()
    }

    /// The pieces as the chunks of an image. The log is replayed only where it is newer than those (rule B10).
    pub fn contents(&self, has_redo: bool) -> Contents {
        let extent = |(group, piece): (GroupId, Piece)| Extent {
            group,
            from: piece.from,
            to: piece.to,
            read_point: piece.after.max(piece.upto),
        };
        Contents(self.all_pieces(has_redo).map(extent).collect())
    }

    /// Pins its chunks and delta files.
    pub fn pin(&self, bucket: &dyn Bucket, now: Time) -> anyhow::Result<Id> {
        Objects::new(bucket, self.volume).pin(self.index, &self.needed(), now)
    }

    /// Fails if one of them is missing. In a large backup only the oldest of them are looked for.
    pub fn check_present(&self, bucket: &dyn Bucket) -> anyhow::Result<()> {
        let (objects, needed) = (Objects::new(bucket, self.volume), self.needed());
        let check = |kind: Kind| {
            let own = needed.iter().filter(|(of, _)| *of == kind);
            let mut waiting = own.map(|(_, id)| *id).peekable();
            for _ in 0..LISTINGS_MAX {
                let Some(mut before) = waiting.peek().map(Id::to_string) else { break };
                before.pop();
                let entries = bucket.list_after(&kind.of(self.volume), &before, LISTED_AT_ONCE)?;
                let found: BTreeSet<Id> =
                    entries.iter().filter_map(|entry| Id::parse(entry)).collect();
                let is_listed =
                    |id: &Id| entries.len() < LISTED_AT_ONCE || Some(id) <= found.last();
                while let Some(id) = waiting.next_if(is_listed) {
                    if !found.contains(&id) {
                        return Err(objects.missing(&objects.key(kind, id)));
                    }
                }
            }
            Ok(())
        };
        objects.each(vec![Kind::Chunks, Kind::Deltas], check).map(drop)
    }

    /// Hands `take` the pages of each piece, in order.
    pub fn pages(
        &self,
        (bucket, redo): (&dyn Bucket, Option<&dyn types::Engine>),
        report: Report<'_>,
        mut take: impl FnMut(GroupId, Vec<(PageKey, Bytes)>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (objects, tables) = (Objects::new(bucket, self.volume), Tables::default());
        let all: Vec<_> = self.all_pieces(redo.is_some()).collect();
        for (done, batch) in (0..).step_by(PIECES_AHEAD).zip(all.chunks(PIECES_AHEAD)) {
            report("restoring pages", done, all.len() as u64)?;
            let build = |(group, piece): &(GroupId, Piece)| {
                Ok((*group, piece.pages(objects, &tables, redo)?))
            };
            for (group, pages) in in_parallel(bucket.concurrency(), batch.iter().collect(), build)?
            {
                take(group, pages)?;
            }
        }
        Ok(())
    }

    /// Hands `take` the records that bring the chunks up to the start of the plan's `image`.
    pub fn deltas(
        &self,
        (bucket, image): (&dyn Bucket, &Image),
        report: Report<'_>,
        take: impl FnMut(Span, Parts) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let objects = Objects::new(bucket, self.volume);
        let deltas =
            Deltas { objects, groups: &self.groups, files: &self.files, upto: image.start };
        deltas.records((image.page_bytes / 4).min(SORT_BYTES_MAX), report, take)
    }

    /// Downloads the first log objects, which are all unless the archiver was behind.
    pub fn fetch_log(&self, bucket: &dyn Bucket) -> anyhow::Result<BTreeMap<String, Bytes>> {
        let (objects, mut total) = (Objects::new(bucket, self.volume), 0u64);
        let first = self.log.iter().take_while(|(_, bytes)| {
            total = total.saturating_add(*bytes);
            total <= LOG_AHEAD_BYTES
        });
        let fetch = |(key, _): &LogKey| Ok(bucket.get(key)?.map(|object| (key.clone(), object)));
        Ok(objects.each(first.collect(), fetch)?.into_iter().flatten().collect())
    }

    /// Hands `take` the log objects that follow the record `after`, until it breaks.
    pub fn log(
        &self,
        (bucket, after): (&dyn Bucket, Span),
        fetched: &BTreeMap<String, Bytes>,
        report: Report<'_>,
        mut take: impl FnMut(LogObject) -> anyhow::Result<ControlFlow<()>>,
    ) -> anyhow::Result<()> {
        let mut done = 0;
        let ahead = (LOG_AHEAD_BYTES, fetched);
        Objects::new(bucket, self.volume).read_log((after, &self.log), ahead, |object| {
            report("restoring the log", done, self.log.len() as u64)?;
            done += 1;
            take(object)
        })
    }
}
