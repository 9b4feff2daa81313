//! The work on one group: takes its base, moves fresh runs into its manifest, merges runs, rewrites the chunks that
//! have much above them, and ends an era when most of it is history (rule B16).
//!
//! A task needs only the bucket, the group's storage nodes and the group's entry in the index, and returns a new entry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use anyhow::ensure;
use registry::text;
use serde::{Deserialize, Serialize};
use types::{GroupId, Lsn, PageKey};

use super::tuning::{FAN_IN, Tuning};
use crate::bucket::in_parallel;
use crate::format::chunk::Chunk;
use crate::format::delta::{Action, ENTRY_BYTES};
use crate::format::envelope;
use crate::format::id::{Id, Kind};
use crate::format::manifest::{ChunkRef, FileRef, Manifest, Run, Visible};
use crate::format::series::{Era, Group, Series, Summary, Unread};
use crate::layers::objects::{Names, Objects};
use crate::layers::runs::{Cursor, RunWriter, UPLOADS_AT_ONCE};
use crate::source::{Cluster, Reader};

/// Fresh runs that may wait in the index while they are small.
const FRESH_RUNS_MAX: usize = 4;
/// Fresh runs that one task takes.
const ABSORBED_MAX: usize = 4 * FAN_IN;
/// No merge makes a run of more than so many cuts, and no era needs to be longer than the second number.
const RUN_CUTS_MAX: u64 = 128;
const ERA_CUTS_ENOUGH: u64 = 1024;
/// Delta files that are downloaded at once to count their changes.
const COUNTED_AT_ONCE: usize = 8;
/// A scan is tried this often, at another member each time.
const SCAN_TRIES: usize = 4;

/// Whether rewriting a chunk is worth it: the changes above it have reached half its size.
fn is_stale(chunk: &ChunkRef, object_bytes: u32) -> bool {
    chunk.above >= (chunk.bytes / 2).max(u64::from(object_bytes / 4))
}

/// Whether the last era should end. That copies the changes above the newest chunks, so twice as much must become
/// history. An era is also at least a share of the base and of the earlier ones, which keeps the index small.
pub(super) fn wants_new_era(group: &Group, tuning: Tuning) -> bool {
    let Summary { base, above, dead, .. } = group.summary;
    let earlier: u64 = group.eras.iter().rev().skip(1).map(|era| era.stored).sum();
    let share = (earlier / 32).min(ERA_CUTS_ENOUGH * tuning.cut_bytes);
    let least = (2 * above).max(base / 16).max(share).max(u64::from(tuning.object_bytes));
    group.unread.is_none() && dead >= least
}

/// Whether a task has something to do, given that the log is cut up to `cut`.
pub(super) fn is_due(group: &Group, cut: Lsn, encrypts: bool, tuning: Tuning) -> bool {
    let fresh_bytes: u64 = group.fresh.iter().map(Run::bytes).sum();
    let summary = &group.summary;
    let has_work = if wants_new_era(group, tuning) {
        summary.newest <= cut
    } else {
        summary.has_stale_chunks || (encrypts && summary.has_plain_chunks)
    };
    has_work
        || group.unread.is_some()
        || group.fresh.len() >= FRESH_RUNS_MAX
        || fresh_bytes >= u64::from(tuning.object_bytes / 4)
}

fn newest_chunks(manifest: &Manifest) -> BTreeSet<usize> {
    manifest.visible(Lsn::MAX).into_iter().map(|(_, at)| at).collect()
}

pub(super) fn summarize(manifest: &Manifest, dead: u64, object_bytes: u32) -> Summary {
    let mut summary = Summary { dead, ..Summary::default() };
    for chunk in newest_chunks(manifest).into_iter().map(|at| &manifest.chunks[at]) {
        summary.base += chunk.bytes;
        summary.above += chunk.above;
        summary.newest = summary.newest.max(chunk.read_point);
        summary.has_stale_chunks |= is_stale(chunk, object_bytes);
        summary.has_plain_chunks |= !chunk.encrypted;
    }
    summary
}

/// The task.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Compact {
    pub series: u64,
    pub id: u32,
    pub group: Group,
    /// The group's runs, fresh ones included, are complete up to here.
    #[serde(with = "text")]
    pub cut: Lsn,
}

/// Its result.
#[derive(Serialize, Deserialize)]
pub(super) struct CompactDone {
    pub series: u64,
    pub id: u32,
    /// How many fresh runs the manifest has taken.
    pub absorbed: usize,
    /// These take the place of the last era.
    pub eras: Vec<Era>,
    pub unread: Option<Unread>,
    pub summary: Summary,
    /// The highest read point of the base's chunks that it wrote.
    #[serde(with = "text")]
    pub consistent: Lsn,
}

struct Work<'a, 'n> {
    objects: Objects<'a>,
    names: &'n mut Names,
    tuning: Tuning,
    manifest: Manifest,
    dead: u64,
    uploaded: u64,
}

impl Compact {
    pub fn new(series: &Series, at: usize) -> Compact {
        let mut group = series.groups[at].clone();
        // It takes only so many, and needs to know whether more follow.
        group.fresh.truncate(ABSORBED_MAX + 1);
        Compact { series: series.number, id: at as u32, group, cut: series.cut.end }
    }

    /// Also returns the bytes that it uploaded.
    pub fn run(
        mut self,
        (objects, cluster): (Objects<'_>, impl Cluster),
        names: &mut Names,
        tuning: Tuning,
    ) -> anyhow::Result<(CompactDone, u64)> {
        let (last, mut unread) = (self.group.eras.last().copied(), self.group.unread);
        let is_empty = last.is_none() && unread.is_some();
        let manifest =
            if is_empty { Manifest::default() } else { objects.manifest(last.as_ref())? };
        let mut work =
            Work { objects, names, tuning, manifest, dead: self.group.summary.dead, uploaded: 0 };
        let absorbed = self.group.fresh.len().min(ABSORBED_MAX);
        let fresh = &self.group.fresh[..absorbed];
        let end =
            fresh.last().filter(|_| absorbed < self.group.fresh.len()).map_or(self.cut, Run::end);
        work.absorb(fresh)?;

        self.group.summary = work.summary();
        let (mut from, mut eras) = (last.map_or(Lsn::ZERO, |era| era.from), Vec::new());
        let mut is_waiting = wants_new_era(&self.group, tuning);
        // The new era has only the newest chunks, so it cannot begin before them. No more are written until it has.
        if is_waiting && self.group.summary.newest <= end {
            let old = work.store(from..end)?;
            work.drop_history()?;
            let dense = work.manifest.runs.iter().filter(|run| run.is_dense()).map(Run::stored);
            let shared: u64 =
                work.manifest.chunks.iter().map(|chunk| chunk.stored).chain(dense).sum();
            eras.push(Era { stored: old.stored - shared, ..old });
            (from, is_waiting) = (end, false);
        }
        work.merge_tiers()?;

        let mut consistent = Lsn::ZERO;
        if let Some(Unread(key)) = unread {
            let whole = std::iter::once(key..PageKey::MAX).collect();
            let reached =
                work.rewrite(Reader::new(cluster)?, (GroupId(self.id), self.cut), whole, true)?;
            unread = Some(Unread(reached)).filter(|_| reached < PageKey::MAX);
            consistent = work.summary().newest;
        } else if let ranges = work.stale_ranges()
            && !ranges.is_empty()
            && !is_waiting
        {
            work.rewrite(Reader::new(cluster)?, (GroupId(self.id), self.cut), ranges, false)?;
        }
        eras.push(work.store(from..Lsn::MAX)?);
        let (Compact { series, id, .. }, summary) = (self, work.summary());
        Ok((CompactDone { series, id, absorbed, eras, unread, summary, consistent }, work.uploaded))
    }
}

impl Work<'_, '_> {
    fn summary(&self) -> Summary {
        summarize(&self.manifest, self.dead, self.tuning.object_bytes)
    }

    fn store(&mut self, positions: Range<Lsn>) -> anyhow::Result<Era> {
        let id = self.names.take()?;
        self.uploaded +=
            self.objects.put_json(&self.objects.key(Kind::Manifests, id), &self.manifest)?;
        Ok(Era {
            from: positions.start,
            to: positions.end,
            manifest: id,
            stored: self.manifest.stored(),
        })
    }

    /// Adds runs, and counts each of their changes for the chunks that lack it.
    fn absorb(&mut self, runs: &[Run]) -> anyhow::Result<()> {
        let visible = self.manifest.visible(Lsn::MAX);
        let files = runs.iter().flat_map(|run| &run.files).collect();
        let width = self.objects.bucket.concurrency().min(COUNTED_AT_ONCE);
        let (objects, manifest) = (self.objects, &self.manifest);
        for counts in in_parallel(width, files, |file| count(objects, (manifest, &visible), file))?
        {
            for (at, bytes) in counts {
                *at.map_or(&mut self.dead, |at| &mut self.manifest.chunks[at].above) += bytes;
            }
        }
        for run in runs {
            self.manifest.runs.extend(run.only(|file| file.dense));
            self.manifest.runs.extend(run.only(|file| !file.dense));
        }
        Ok(())
    }

    /// Merges runs until no tier is full. Nothing is left out, so the manifest serves all its positions as before.
    fn merge_tiers(&mut self) -> anyhow::Result<()> {
        loop {
            let mut tiers: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
            for (at, run) in
                self.manifest.runs.iter().enumerate().filter(|(_, run)| !run.is_dense())
            {
                tiers.entry(run.tier).or_default().push(at);
            }
            let runs = &self.manifest.runs;
            let is_small = |chosen: &[usize]| {
                chosen.iter().map(|at| runs[*at].bytes()).sum::<u64>()
                    <= RUN_CUTS_MAX * self.tuning.cut_bytes
            };
            let mut full =
                tiers.iter().filter_map(|(tier, all)| Some((*tier, all.last_chunk::<FAN_IN>()?)));
            let Some((tier, chosen)) = full.find(|(_, chosen)| is_small(&chosen[..])) else {
                return Ok(());
            };
            let cursors =
                chosen.iter().map(|at| Cursor::new(self.objects, &runs[*at].files)).collect();
            let mut writer = RunWriter::new(self.objects, self.names, self.tuning.object_bytes);
            writer.merge(cursors, |_| true)?;
            let merged = writer.end_run(tier + 1)?;
            self.uploaded += writer.flush()?;
            chosen.iter().rev().for_each(|at| drop(self.manifest.runs.remove(*at)));
            self.manifest.runs.extend(merged);
        }
    }

    /// Keeps only the newest chunks, and the changes above them.
    fn drop_history(&mut self) -> anyhow::Result<()> {
        let (old, visible) = (&self.manifest, self.manifest.visible(Lsn::MAX));
        let is_live = |bounds: &_| old.lacks(&visible, bounds, Lsn::MAX);
        let mut writer = RunWriter::new(self.objects, self.names, self.tuning.object_bytes);
        let (dense, others): (Vec<_>, Vec<_>) = old.runs.iter().partition(|run| run.is_dense());
        let mut runs: Vec<Run> =
            dense.iter().filter_map(|run| run.only(|file| is_live(&file.bounds))).collect();
        // A few at a time, which bounds memory.
        for some in others.chunks(FAN_IN) {
            let cursor = |run: &Run| {
                Cursor::new(self.objects, run.files.iter().filter(|file| is_live(&file.bounds)))
            };
            writer.merge(some.iter().copied().map(cursor).collect(), |entry| {
                is_live(&entry.bounds())
            })?;
            runs.extend(writer.end_run(0)?);
        }
        self.uploaded += writer.flush()?;
        for run in &mut runs {
            run.tier =
                (run.bytes() / self.tuning.cut_bytes).checked_ilog(FAN_IN as u64).unwrap_or(0);
        }
        let chunks = newest_chunks(old).into_iter().map(|at| old.chunks[at].clone()).collect();
        (self.manifest, self.dead) = (Manifest { chunks, runs }, 0);
        Ok(())
    }

    /// The key ranges to rewrite, those with the most above one chunk first. Small chunks after one go with it.
    fn stale_ranges(&self) -> Vec<Range<PageKey>> {
        let (object_bytes, encrypts) = (self.tuning.object_bytes, self.objects.bucket.encrypts());
        let chunk = |(_, at): &(Range<PageKey>, usize)| &self.manifest.chunks[*at];
        let is_due =
            |chunk: &ChunkRef| is_stale(chunk, object_bytes) || (encrypts && !chunk.encrypted);
        let may_join =
            |chunk: &ChunkRef| is_due(chunk) || chunk.bytes < u64::from(object_bytes / 8);
        let visible: Visible = self.manifest.visible(Lsn::MAX);
        let mut ranges = Vec::new();
        // Such a chunk does not wait for its neighbours.
        let is_urgent = |chunk: &ChunkRef| chunk.above >= 2 * u64::from(object_bytes);
        let joins = |one: &_, next: &_| {
            may_join(chunk(one)) && may_join(chunk(next)) && !is_urgent(chunk(next))
        };
        for some in visible.chunk_by(joins) {
            let Some((first, _)) = some.iter().find(|range| is_due(chunk(range))) else { continue };
            let above = some.iter().map(|range| chunk(range).above).max();
            ranges.push((above, first.start..some[some.len() - 1].0.end));
        }
        ranges.sort_by_key(|(above, _)| std::cmp::Reverse(*above));
        ranges.into_iter().map(|(_, keys)| keys).collect()
    }

    /// Reads these ranges from the live volume, a chunk of each in turn, as far as one task goes. Returns the key at
    /// which it stopped.
    fn rewrite(
        &mut self,
        mut reader: Reader<impl Cluster>,
        (group, cut): (GroupId, Lsn),
        ranges: Vec<Range<PageKey>>,
        is_base: bool,
    ) -> anyhow::Result<PageKey> {
        let (before, known) = (newest_chunks(&self.manifest), self.manifest.chunks.len());
        let (mut floor, mut reached, mut waiting) =
            (self.summary().newest.max(cut), PageKey::MIN, Vec::new());
        let mut ranges = VecDeque::from(ranges);
        while self.manifest.chunks.len() - known < self.tuning.chunks_per_task
            && let Some(keys) = ranges.pop_front()
        {
            let bytes_max = self.tuning.object_bytes;
            // A base keeps its read point while the nodes serve it. With newer ones it would chase a growing table.
            let same_point = (is_base && self.manifest.chunks.len() > known)
                .then(|| reader.scan_range(group, keys.clone(), bytes_max, Some(floor)));
            let chunk = match same_point {
                Some(Ok(chunk)) => chunk,
                _ => scan(&mut reader, (group, floor), &keys, bytes_max)?,
            };
            (reached, floor) = (chunk.to, chunk.read_point);
            ranges.extend((reached < keys.end).then_some(reached..keys.end));
            let id = self.names.take()?;
            waiting.push(self.add_chunk(id, chunk));
            if waiting.len() == UPLOADS_AT_ONCE {
                self.upload(std::mem::take(&mut waiting))?;
            }
        }
        self.upload(waiting)?;
        for at in before.difference(&newest_chunks(&self.manifest)) {
            self.dead += self.manifest.chunks[*at].bytes + self.manifest.chunks[*at].above;
        }
        Ok(reached)
    }

    /// Returns its key and its object.
    fn add_chunk(&mut self, id: Id, chunk: Chunk) -> (String, bytes::Bytes) {
        let (key, content) = (self.objects.key(Kind::Chunks, id), chunk.encode());
        let Chunk { from, to, read_point, pages, .. } = chunk;
        drop(pages);
        let object = envelope::seal(&key, &content);
        let (bytes, stored) = (content.len() as u64, object.len() as u64);
        let encrypted = self.objects.bucket.encrypts();
        let listed =
            ChunkRef { id: Some(id), from, to, read_point, bytes, stored, above: 0, encrypted };
        self.manifest.chunks.push(listed);
        (key, object)
    }

    fn upload(&mut self, waiting: Vec<(String, bytes::Bytes)>) -> anyhow::Result<()> {
        let objects = self.objects;
        self.uploaded +=
            objects.each(waiting, |(key, object)| objects.put(&key, object))?.iter().sum::<u64>();
        Ok(())
    }
}

/// The bytes of a file's changes that each chunk lacks, and under `None` those that none lacks.
fn count(
    objects: Objects<'_>,
    (manifest, visible): (&Manifest, &Visible),
    file: &FileRef,
) -> anyhow::Result<BTreeMap<Option<usize>, u64>> {
    if !manifest.lacks(visible, &file.bounds, Lsn::MAX) {
        return Ok([(None, file.bytes)].into());
    }
    if file.dense {
        let (touched, mut counts) = (Manifest::touched(visible, &file.bounds), BTreeMap::new());
        for (_, at) in touched {
            let lacking = Some(*at).filter(|at| manifest.chunks[*at].read_point < file.bounds.high);
            *counts.entry(lacking).or_default() += file.bytes / touched.len() as u64;
        }
        return Ok(counts);
    }
    if let [(keys, at)] = Manifest::touched(visible, &file.bounds)
        && file.bounds.last < keys.end
        && manifest.chunks[*at].read_point < file.bounds.low
    {
        return Ok([(Some(*at), file.bytes)].into());
    }
    let (mut cursor, mut counts) = (Cursor::new(objects, [file]), BTreeMap::new());
    // A large record of many pages is stored about once.
    let mut counted = BTreeSet::new();
    while let Some(entry) = cursor.next()? {
        let is_large = matches!(&entry.action, Action::Apply(body) if body.len() > 4096);
        let is_repeated = is_large && !counted.insert(entry.span.end);
        let bytes = (ENTRY_BYTES + if is_repeated { 0 } else { entry.payload_bytes() }) as u64;
        let (bounds, mut is_dead) = (entry.bounds(), true);
        for (keys, at) in Manifest::touched(visible, &bounds) {
            let chunk = &manifest.chunks[*at];
            if chunk.read_point < entry.span.end {
                let is_deleted = bounds.first <= keys.start && keys.end <= bounds.last;
                *counts.entry(Some(*at)).or_default() +=
                    if is_deleted { chunk.bytes.max(bytes) } else { bytes };
                is_dead = false;
            }
        }
        *counts.entry(None).or_default() += if is_dead { bytes } else { 0 };
    }
    Ok(counts)
}

/// The next chunk of a range, read at `floor` or later.
fn scan(
    reader: &mut Reader<impl Cluster>,
    (group, floor): (GroupId, Lsn),
    keys: &Range<PageKey>,
    bytes_max: u32,
) -> anyhow::Result<Chunk> {
    let mut attempt = || {
        // A group that is not written hears of the durable point late.
        for other in (0..reader.groups()).map(GroupId) {
            if reader.durable.end >= floor {
                break;
            }
            reader.survey(other)?;
        }
        let chunk = reader.scan_range(group, keys.clone(), bytes_max, None)?;
        ensure!(
            chunk.read_point >= floor,
            "the storage nodes do not know yet that LSN {floor} is durable"
        );
        ensure!(chunk.to <= keys.end, "a storage node has sent pages beyond those asked for");
        Ok(chunk)
    };
    (1..SCAN_TRIES).fold(attempt(), |tried, _| tried.or_else(|_: anyhow::Error| attempt()))
}
