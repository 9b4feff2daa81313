//! Finds log objects by number, position or commit time, and reads them in order.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use anyhow::Context as _;
use bytes::Bytes;
use types::{GroupId, Lsn, Span};
use wire::{Batch, PackedBatch};

use super::objects::Objects;
use crate::bucket::in_parallel;
use crate::format::batch_log::BatchLog;
use crate::format::id::Kind;
use crate::format::log::LogObject;
use crate::format::log_table::{LogRef, Page};
use crate::format::root::Root;
use crate::format::{FormatError, envelope};
use crate::source::Tailer;
use crate::time::Time;

/// What a log object of format 1 is taken to hold; its name does not say.
const UNLISTED_BYTES: u64 = 2 << 20;

/// A log object's key, and about how many bytes its content has.
pub(crate) type LogKey = (String, u64);

/// Which of the matching log objects a search returns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Which {
    First,
    Last,
}

fn overlap(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start.max(other.start) < one.end.min(other.end)
}

/// The keys of those log objects with these numbers that were written in format 1.
pub(crate) fn unlisted_keys(root: &Root, numbers: Range<u64>) -> Vec<LogKey> {
    let key = |number| (root.base.log_name(number).key(root.base.volume), UNLISTED_BYTES);
    (numbers.start..numbers.end.min(root.log.first)).map(key).collect()
}

/// A log object of any format, as records.
fn open_log(key: &str, object: Bytes) -> Result<LogObject, FormatError> {
    match envelope::open_up_to(envelope::VERSION_3, key, object)? {
        (envelope::VERSION_3, content) => records(&BatchLog::decode(content)?),
        (_, content) => LogObject::decode(content),
    }
}

/// Joins the parts of an object's batches into its records.
pub(crate) fn records(log: &BatchLog) -> Result<LogObject, FormatError> {
    let mut groups: BTreeMap<GroupId, Vec<Batch>> = BTreeMap::new();
    for (upto, encoded) in &log.batches {
        let packed = PackedBatch::parse(encoded.clone());
        let mut batch = packed.map_err(|_| FormatError::Malformed("a batch is damaged"))?.unpack();
        batch.parts.retain(|part| part.meta.span.end <= *upto);
        groups.entry(batch.header.segment.group).or_default().push(batch);
    }
    let mut tailer = Tailer::new(log.after, log.watermark);
    for (group, batches) in groups {
        tailer.take(group, batches, log.end);
    }
    let records = std::iter::from_fn(|| tailer.release()).collect();
    if tailer.position.end != log.end {
        return Err(FormatError::Malformed("its batches lack a record"));
    }
    Ok(LogObject { after: log.after, watermark: log.watermark, archived: log.archived, records })
}

impl Objects<'_> {
    /// One log object, which must exist.
    pub(crate) fn log_object(self, log: &LogRef) -> anyhow::Result<LogObject> {
        let key = self.log_key(log);
        let object = self.bucket.get(&key)?.ok_or_else(|| self.missing(&key))?;
        open_log(&key, object).with_context(|| self.unusable(&key))
    }

    fn page(self, page: &Page) -> anyhow::Result<Vec<LogRef>> {
        self.read(&self.key(Kind::Manifests, page.id), Page::decode)
    }

    /// The log objects with these numbers, without those of format 1.
    pub(crate) fn logs(self, root: &Root, numbers: Range<u64>) -> anyhow::Result<Vec<LogRef>> {
        let pages = root.log.pages.iter().filter(|page| overlap(&page.numbers, &numbers));
        let paged = self.each(pages.collect(), |page| self.page(page))?;
        let listed = paged.into_iter().flatten().chain(root.log.recent.iter().copied());
        Ok(listed.filter(|log| numbers.contains(&log.number())).collect())
    }

    /// The keys of the log objects with these numbers.
    pub(crate) fn log_keys(self, root: &Root, numbers: Range<u64>) -> anyhow::Result<Vec<LogKey>> {
        let mut keys = unlisted_keys(root, numbers.clone());
        keys.extend(self.logs(root, numbers)?.iter().map(|log| (self.log_key(log), log.bytes)));
        Ok(keys)
    }

    /// Adds the steps of the clock to an index that an earlier release wrote. That reads its whole table of log objects.
    pub(crate) fn find_steps(self, root: &mut Root) -> anyhow::Result<()> {
        if root.knows_steps {
            return Ok(());
        }
        for at in 0..root.series.len() {
            let series = &root.series[at];
            let Some(first) = series.first else { continue };
            let logs = self.logs(root, first.next_log..series.last.next_log)?;
            root.series[at].find_steps(&logs);
        }
        root.knows_steps = true;
        Ok(())
    }

    /// A log object among `numbers` whose end and latest commit time match. What matches one must match any greater.
    pub(crate) fn find_log(
        self,
        root: &Root,
        (which, numbers): (Which, Range<u64>),
        matches: impl Fn(Lsn, Time) -> bool,
    ) -> anyhow::Result<Option<LogRef>> {
        let may_match =
            |page: &&Page| overlap(&page.numbers, &numbers) && matches(page.end, page.committed);
        let pages = root.log.pages.iter().filter(may_match);
        let mut places: Vec<Option<&Page>> = pages.map(Some).chain([None]).collect();
        if which == Which::Last {
            places.reverse();
        }
        for place in places {
            let logs = place.map_or_else(|| Ok(root.log.recent.clone()), |page| self.page(page))?;
            let mut found = logs.into_iter().filter(|log| {
                numbers.contains(&log.number()) && matches(log.point.end, log.committed)
            });
            if let Some(log) = if which == Which::First { found.next() } else { found.next_back() }
            {
                return Ok(Some(log));
            }
        }
        Ok(None)
    }

    /// Hands `take` these log objects, which follow `after`, until it breaks. Up to `ahead_bytes` are downloaded at
    /// once, unless they are `cached`. A bad object beyond the one at which it breaks does not matter.
    pub(crate) fn read_log(
        self,
        (mut after, mut keys): (Span, &[LogKey]),
        (ahead_bytes, cached): (u64, &BTreeMap<String, Bytes>),
        mut take: impl FnMut(LogObject) -> anyhow::Result<ControlFlow<()>>,
    ) -> anyhow::Result<()> {
        while !keys.is_empty() {
            let mut bytes = 0u64;
            let fits = |(_, more): &&LogKey| {
                bytes = bytes.saturating_add(*more);
                bytes <= ahead_bytes
            };
            let (batch, rest) = keys.split_at(keys.iter().take_while(fits).count().max(1));
            let fetch = |(key, _): &LogKey| match cached.get(key) {
                Some(object) => Ok(object.clone()),
                None => self.bucket.get(key)?.ok_or_else(|| self.missing(key)),
            };
            let fetched = in_parallel(self.bucket.concurrency(), batch.iter().collect(), |key| {
                Ok(fetch(key))
            })?;
            for ((key, _), object) in batch.iter().zip(fetched) {
                let object = open_log(key, object?).with_context(|| self.unusable(key))?;
                if object.after != after {
                    return Err(self.misfit(key, "it does not follow the log object before it"));
                }
                after = object.records.last().map_or(after, |record| record.span);
                if take(object)?.is_break() {
                    return Ok(());
                }
            }
            keys = rest;
        }
        Ok(())
    }
}
