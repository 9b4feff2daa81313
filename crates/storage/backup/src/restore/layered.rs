//! A plan in format 2 or 3: where its log ends, and what its pages come from. Finding that reads at most two log
//! objects, however large the volume and however old its base.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use anyhow::Context as _;
use bytes::Bytes;
use types::{GroupId, Lsn, PageKey, Span, VolumeId};

use super::Report;
use super::pieces::Pieces;
use super::saved::SavedGroups;
use crate::bucket::Bucket;
use crate::engine::Engine;
use crate::format::chunk::Contents;
use crate::format::id::Id;
use crate::format::index::Image;
use crate::format::log::LogObject;
use crate::format::log_table::{LogRef, Point};
use crate::format::periods::Period;
use crate::format::root::Root;
use crate::format::series::Series;
use crate::layers::log::{LogKey, Which};
use crate::layers::objects::Objects;
use crate::restore_target::Target;
use crate::time::Time;

/// Log that is downloaded at once.
pub(super) const LOG_AHEAD_BYTES: u64 = 32 << 20;

/// What a plan's pages come from.
#[derive(Debug)]
pub(super) enum Base {
    Pieces(Pieces),
    Saves(SavedGroups),
}

/// See the module's description.
#[derive(Debug)]
pub(super) struct Layered {
    pub volume: VolumeId,
    /// The index that it was made from.
    index: Id,
    pub base: Base,
    /// The log that the base lacks, and where the plan ends.
    log: Vec<LogKey>,
    pub end: Point,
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
    match *target {
        Target::Lsn(limit) if limit < series.last.end => {
            let log = objects.find_log(root, (Which::First, numbers), |end, _| end > limit)?;
            let log =
                log.with_context(|| format!("the backup lists no log object with LSN {limit}"))?;
            let object = objects.log_object(&log)?;
            let spans = object.records.iter().map(|record| record.span);
            let last = spans.take_while(|span| span.end <= limit).last().unwrap_or(object.after);
            let commit = commits(&object, engine).rfind(|(span, _)| span.end <= limit);
            Ok((point_at(&log, last), commit.map(|(_, time)| time)))
        }
        Target::Time(limit) => {
            let period = series.periods().find(|period| period.covers(limit));
            let period = period.context("the moment has expired")?;
            find_moment(objects, (root, &period), limit, engine)
        }
        _ => Ok((series.last, Some(series.committed).filter(|time| *time > Time(0)))),
    }
}

/// Where a restore to one of a period's moments ends, and the time of its last commit if that is known.
pub(super) fn find_moment(
    objects: Objects<'_>,
    (root, period): (&Root, &Period),
    limit: Time,
    engine: Engine,
) -> anyhow::Result<(Point, Option<Time>)> {
    let numbers = period.first.next_log..period.last.next_log;
    let later = (Which::First, numbers.clone());
    let later = objects.find_log(root, later, |_, committed| committed > limit)?;
    let last_commit = |log: &LogRef| -> anyhow::Result<_> {
        let object = objects.log_object(log)?;
        let last = commits(&object, engine).take_while(|(_, time)| *time <= limit).last();
        Ok(last.map(|(span, time)| (point_at(log, span), Some(time))))
    };
    if let Some(found) = later.as_ref().map(last_commit).transpose()?.flatten() {
        return Ok(found);
    }
    let before = (Which::Last, numbers.start..later.map_or(numbers.end, |log| log.number()));
    let before = objects.find_log(root, before, |_, committed| committed > Time(0))?;
    Ok(before.as_ref().map(last_commit).transpose()?.flatten().unwrap_or((period.first, None)))
}

/// The point after one of a log object's records.
fn point_at(log: &LogRef, record: Span) -> Point {
    Point { record: record.start, end: record.end, ..log.point }
}

fn commits(object: &LogObject, engine: Engine) -> impl DoubleEndedIterator<Item = (Span, Time)> {
    let timed = move |record: &protocol::Record| {
        Some((record.span, engine.time_of(record, object.archived)?))
    };
    object.records.iter().filter_map(timed)
}

impl Layered {
    /// The restore that ends at `end`. Changes `image` to say where its log begins.
    pub fn new(
        objects: Objects<'_>,
        (root, series): (&Root, &Series),
        end: Point,
        image: &mut Image,
    ) -> anyhow::Result<Layered> {
        let up_to_end = |start: Point| if end.end <= start.end { end } else { start };
        let (start, base) = match &series.saves {
            Some(table) => {
                let saves = objects.saves_at(table, end.end)?;
                let lacks =
                    || format!("the index in {} does not cover LSN {}", objects.bucket, end.end);
                let has_base =
                    (0..table.base_groups).all(|group| saves.groups.contains_key(&group));
                let replay = saves.replay().filter(|_| has_base).with_context(lacks)?;
                (up_to_end(replay), Base::Saves(SavedGroups::new(saves, end.groups)))
            }
            None => {
                let (start, groups) = (up_to_end(series.cut), series.groups.iter());
                let groups = groups.take(end.groups as usize).collect();
                (start, Base::Pieces(Pieces::new(objects, groups, (end.end, start.end))?))
            }
        };
        let log = objects.log_keys(root, start.next_log..end.next_log)?;
        let log_bytes = log.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
        let (page_bytes, stored) = match &base {
            Base::Pieces(pieces) => (pieces.bytes, pieces.stored),
            Base::Saves(saves) => saves.bytes(),
        };
        let layered = Layered { volume: objects.volume, index: root.id(), base, log, end };
        let extents = layered.contents(false).0.into_iter();
        *image = Image {
            log: start.next_log..end.next_log,
            groups: end.groups,
            start_record: start.record,
            start: start.end,
            consistent: extents.map(|extent| extent.read_point).fold(start.end, Lsn::max),
            end_record: end.record,
            end: end.end,
            watermark: start.watermark,
            page_bytes,
            log_bytes,
            // Not the whole series: a restore is refused if this much does not fit on the nodes.
            stored_bytes: stored.saturating_add(log_bytes),
            ..image.clone()
        };
        Ok(layered)
    }

    /// The base as the chunks of an image. The log is replayed only where it is newer than those (rule B10).
    pub fn contents(&self, has_redo: bool) -> Contents {
        Contents(match &self.base {
            Base::Pieces(pieces) => pieces.extents(has_redo),
            Base::Saves(saves) => saves.extents(),
        })
    }

    /// Pins the base and the log.
    pub fn pin(&self, bucket: &dyn Bucket, now: Time) -> anyhow::Result<Id> {
        let mut needed = match &self.base {
            Base::Pieces(pieces) => pieces.needed(),
            Base::Saves(saves) => saves.needed(),
        };
        needed
            .log
            .extend(self.log.iter().filter_map(|(key, _)| Id::parse(key.rsplit('/').next()?)));
        Objects::new(bucket, self.volume).pin(self.index, &needed, now)
    }

    /// Fails if an object of the base is missing. In a large backup only some of them are looked for.
    pub fn check_present(&self, bucket: &dyn Bucket) -> anyhow::Result<()> {
        let objects = Objects::new(bucket, self.volume);
        match &self.base {
            Base::Pieces(pieces) => pieces.check_present(objects),
            Base::Saves(saves) => saves.check_present(objects),
        }
    }

    /// Hands `take` the pages of the base, a range at a time and in order.
    pub fn pages(
        &self,
        (bucket, redo): (&dyn Bucket, Option<&dyn types::Engine>),
        report: Report<'_>,
        take: impl FnMut(GroupId, Vec<(PageKey, Bytes)>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let objects = Objects::new(bucket, self.volume);
        match &self.base {
            Base::Pieces(pieces) => pieces.pages((objects, redo), report, take),
            Base::Saves(saves) => saves.pages((objects, redo), report, take),
        }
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
