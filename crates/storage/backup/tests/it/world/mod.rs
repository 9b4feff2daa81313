//! A model of a volume and its bucket. Members lag, miss epochs, keep truncated parts and forget old log; the world
//! moves on between any two requests.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{bail, ensure};
use bytes::Bytes;
use encryption::MasterKeys;
use protocol::Record;
use protocol::changes::Journal;
use registry::{EngineVersion, GroupInfo, Member, VolumeInfo, WithEngine};
use types::{
    ClusterId, EngineError, Epoch, EpochStart, GroupId, History, Incarnation, Lsn, MembershipEpoch,
    PageKey, SegmentId, Span, Timeline, VolumeId,
};
use wire::{
    Batch, BatchBuilder, BatchHeader, Change, Extension, Message, Part, PartMeta, Refusal,
    SegmentReport,
};

use backup::archive::incremental::{Job, JobState};
use backup::bucket::Store;
use backup::restore::clone_point::ClonePoint;
use backup::source::Cluster;
use backup::{Bucket, Engine, Time};

use crate::stores::Uploader;

mod shared;

pub use shared::Shared;

pub const VOLUME: VolumeId = VolumeId(7);
pub const ENGINE: Engine = Engine { commit_time, restored_page: |_, page| page };
const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];
const KEYS: u64 = 24;

fn commit_time(body: &[u8]) -> Option<Time> {
    Some(Time(i64::from_le_bytes(*body.strip_prefix(b"C")?.first_chunk()?)))
}

pub fn key(number: u64) -> PageKey {
    PageKey([number as u8; PageKey::SIZE])
}

pub type Pages = BTreeMap<PageKey, Bytes>;

/// Applying a record twice, or skipping one, gives another page.
pub fn apply(pages: &mut Pages, changes: &[Change], body: &[u8]) {
    for change in changes {
        match change {
            Change::Apply(key) => {
                let page = pages.entry(*key).or_default();
                let sum = crc32c::crc32c_append(crc32c::crc32c(page), body);
                *page = sum.to_le_bytes().to_vec().into();
            }
            Change::Put(key, content) => drop(pages.insert(*key, content.clone())),
            Change::Delete { from, to } => pages.retain(|key, _| key < from || key >= to),
        }
    }
}

/// The model's redo.
pub struct Redo;

impl types::Engine for Redo {
    fn apply(
        &self,
        _: &PageKey,
        page: &mut Vec<u8>,
        _: Span,
        body: &[u8],
    ) -> Result<(), EngineError> {
        *page = crc32c::crc32c_append(crc32c::crc32c(page), body).to_le_bytes().to_vec();
        Ok(())
    }

    fn replaces(&self, _: &PageKey, _: &[u8]) -> bool {
        false
    }

    fn describe(&self, key: &PageKey) -> String {
        key.to_string()
    }
}

/// A record of the live log.
pub struct Written {
    pub record: Record,
    pub watermark: u64,
    /// By the true time, whatever the record says.
    pub committed: Option<Time>,
    pub acknowledged: Option<Time>,
}

#[derive(Default)]
struct Replica {
    history: History,
    /// With their watermarks.
    parts: Vec<(Part, u64)>,
    vdl: Span,
    watermark: u64,
    floor: Lsn,
}

impl Replica {
    fn scl(&self) -> Lsn {
        self.parts.last().map_or(Lsn::ZERO, |(part, _)| part.meta.span.end)
    }

    fn forget(&mut self) {
        let ends = self.parts.iter().map(|(part, _)| part.meta.span.end);
        self.floor = ends.filter(|end| *end <= self.vdl.end).max().unwrap_or_default();
    }

    fn report(&self) -> SegmentReport {
        SegmentReport {
            scl: self.scl(),
            sealed: self.history.last_epoch(),
            history: self.history.clone(),
            vdl: self.vdl,
            low_water: Lsn::ZERO,
            watermark: self.watermark,
            membership: MembershipEpoch::FIRST,
            since: MembershipEpoch::FIRST,
            full: true,
        }
    }
}

/// A group's parts, each with its watermark.
type GroupLog = Vec<(Part, u64)>;

#[derive(Default)]
pub struct World {
    random: u64,
    pub now: Time,
    pub log: Vec<Written>,
    /// Records of the log that are durable.
    pub durable: usize,
    watermark: u64,
    pub history: History,
    /// Each group's live parts, and its members.
    groups: Vec<(GroupLog, [Replica; 6])>,
    /// Each member's journal, with the reports that it has noted.
    journals: BTreeMap<usize, (Journal, Vec<SegmentReport>)>,
    /// Reports that members have sent.
    pub reports_sent: usize,
    pub objects: BTreeMap<String, Bytes>,
    pub writing: bool,
    pub faulty: bool,
    /// Whether requests let the world move.
    pub moving: bool,
    pub truncated: usize,
    pub deleted_chunks: usize,
    pub retention: Duration,
    /// Microseconds that the archiver's clock is ahead.
    pub skew: i64,
    /// The same of the writer's.
    pub writer_skew: i64,
    /// Whether a listing may lack names. The next one of the same folder is complete.
    pub lists_too_few: bool,
    short_listings: BTreeSet<String>,
    pub names_left_out: u64,
    /// The keys of all objects, in the order in which they were written.
    pub written_keys: Vec<String>,
    /// Whether members are told the durable point.
    pub announcing: bool,
    pub bucket_is_down: bool,
    /// The archiver crashes after so many points just before and just after its writes and deletions.
    pub crash_in: Option<usize>,
    /// Follows the volume's name.
    pub suffix: &'static str,
    /// Until then, the bucket answers every request with an error, as S3 does with 503.
    pub unavailable_until: Time,
    /// Requests to the bucket.
    pub requests: u64,
    pub is_directory: bool,
    /// Whether the volume follows another region.
    pub follows: bool,
    /// Whether a scan returns as much as it is asked for, instead of a few pages.
    pub scans_fully: bool,
    /// Whether requests overlap, so that the world moves only during some of them.
    pub overlaps: bool,
    /// Pages that a load adds at the end of the keys during each scan, and each upload of a part of a file.
    pub added_per_scan: u64,
    /// The members' stores, the size of their blocks, and their keys.
    pub uploaders: BTreeMap<usize, Uploader>,
    pub block_bytes: usize,
    pub masters: Option<Arc<MasterKeys>>,
    /// Where they save to, if not here.
    pub real_bucket: Option<Arc<Store>>,
    /// The member and the group of each save that was asked for.
    pub saves: Vec<(usize, u32)>,
    /// A member that answers nothing.
    pub down: Option<usize>,
    /// Whether the members speak only wire version 4.
    pub is_old: bool,
}

impl World {
    pub fn new(seed: u64) -> World {
        let now = Time(1 << 50);
        let mut world =
            World { random: seed, now, writing: true, moving: true, ..World::default() };
        (world.retention, world.announcing) = (Duration::from_secs(40), true);
        world.block_bytes = 128;
        world.groups.push(Default::default());
        world.recover();
        world
    }

    /// A number below `bound`, by SplitMix64.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.random ^ self.random >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ z >> 31) % bound
    }

    fn fails(&mut self, one_in: u64) -> bool {
        self.moving && self.faulty && self.below(one_in) == 0
    }

    pub fn tick(&mut self) {
        if !self.moving {
            return;
        }
        self.now.0 += 1 + self.below(20_000) as i64;
        match self.below(1000) {
            0..150 if self.writing => self.write(),
            150..153 if self.writing => self.recover(),
            153 if self.writing && self.groups.len() < 4 => self.groups.push(Default::default()),
            154..160 if self.faulty => self.forget(),
            _ => {
                let group = self.below(self.groups.len() as u64) as usize;
                let (member, behind) = (self.below(6) as usize, self.below(3) as usize / 2);
                // One member is much slower than the others.
                if member != group || self.below(30) == 0 {
                    self.replicate(group, member, behind);
                    self.advance();
                }
            }
        }
    }

    fn writers_clock(&self) -> [u8; 8] {
        (self.now.0 + self.writer_skew).to_le_bytes()
    }

    fn write(&mut self) {
        let last = self.log.last().map_or(Span::ZERO, |written| written.record.span);
        let start = last.end.max(Lsn(1 << 20)).plus(8 * (self.below(4) / 3));
        let span = Span { start, end: start.plus(8 + 8 * self.below(2)) };
        self.watermark += 1;
        let committed = (self.below(3) == 0).then_some(self.now);
        let kind: &[u8] = if committed.is_some() { b"C" } else { b"W" };
        let body = Bytes::from([kind, &self.writers_clock()].concat());
        let count = self.groups.len() as u64;
        let mut groups = vec![self.below(count), self.below(count)];
        groups.sort_unstable();
        groups.dedup();
        let mut parts = Vec::new();
        for group in groups.iter().copied() {
            let at = self.below(KEYS);
            let changes = vec![match self.below(12) {
                0 => Change::Delete { from: key(at), to: key(at + 1 + self.below(KEYS / 2)) },
                1 => Change::Put(key(at), body.clone()),
                _ => Change::Apply(key(at)),
            }];
            let others = groups.iter().filter(|other| **other != group);
            let shared = others.map(|other| GroupId(*other as u32)).collect();
            let meta = PartMeta { span, prev: last.start, shared };
            let part = Part { meta, changes: changes.clone(), body: body.clone() };
            self.groups[group as usize].0.push((part, self.watermark));
            parts.push((GroupId(group as u32), changes, body.clone()));
        }
        let record = Record { span, prev: last.start, parts };
        self.log.push(Written { record, watermark: self.watermark, committed, acknowledged: None });
    }

    /// Commits whole pages of group 0, and tells every member so.
    pub fn commit(&mut self, pages: Vec<(PageKey, Bytes)>) {
        self.commit_to(0, pages);
    }

    /// The same for any group, which is added if need be.
    pub fn commit_to(&mut self, group: usize, pages: Vec<(PageKey, Bytes)>) {
        self.groups.resize_with(self.groups.len().max(group + 1), Default::default);
        let last = self.log.last().map_or(Span::ZERO, |written| written.record.span);
        let start = last.end.max(Lsn(1 << 20));
        let bytes: usize = pages.iter().map(|(_, page)| page.len()).sum();
        let (span, prev) = (Span { start, end: start.plus(8 + bytes as u64) }, last.start);
        let changes: Vec<_> = pages.into_iter().map(|(key, page)| Change::Put(key, page)).collect();
        let body = Bytes::from([&b"C"[..], &self.writers_clock()].concat());
        let meta = PartMeta { span, prev, shared: Default::default() };
        self.watermark += 1;
        let part = Part { meta, changes: changes.clone(), body: body.clone() };
        self.groups[group].0.push((part, self.watermark));
        let record = Record { span, prev, parts: vec![(GroupId(group as u32), changes, body)] };
        let (watermark, committed) = (self.watermark, Some(self.now));
        self.log.push(Written { record, watermark, committed, acknowledged: None });
        for _ in 0..2 {
            (0..6).for_each(|member| self.replicate(group, member, 0));
            self.advance();
        }
    }

    pub fn load(&mut self) {
        for _ in 0..self.added_per_scan {
            let mut key = PageKey::MIN;
            key.0[4..12].copy_from_slice(&(self.log.len() as u64).to_be_bytes());
            self.commit(vec![(key, vec![7; 1024].into())]);
        }
    }

    /// A member adopts the history and gets all of its group's parts but the last `behind`.
    fn replicate(&mut self, group: usize, member: usize, behind: usize) {
        let vdl = self.log[..self.durable].last().map_or(Span::ZERO, |last| last.record.span);
        let (parts, members) = &mut self.groups[group];
        let replica = &mut members[member];
        if replica.history != self.history {
            let same = replica.parts.iter().zip(&*parts).take_while(|(a, b)| a.1 == b.1).count();
            replica.parts.truncate(same);
            replica.history = self.history.clone();
        }
        let held = replica.parts.len();
        replica.parts.extend_from_slice(&parts[held..parts.len().saturating_sub(behind).max(held)]);
        replica.watermark = self.watermark;
        if self.announcing {
            replica.vdl = vdl;
        }
    }

    /// The writer acknowledges one more commit, and tells no member that it is durable; returns when that was.
    pub fn die_after_a_commit(&mut self) -> Time {
        (self.writing, self.announcing) = (false, false);
        self.write();
        while self.log.last().is_some_and(|last| last.committed.is_none()) {
            self.write();
        }
        while self.durable < self.log.len() {
            self.tick();
        }
        self.now
    }

    /// Every member drops its durable log.
    pub fn forget_everything(&mut self) {
        self.groups.iter_mut().flat_map(|(_, members)| members).for_each(Replica::forget);
    }

    /// Every member drops the first `count` records, as far as they are durable.
    pub fn forget_up_to(&mut self, count: usize) {
        let end = self.log[..count].last().map_or(Lsn::ZERO, |last| last.record.span.end);
        for replica in self.groups.iter_mut().flat_map(|(_, members)| members) {
            replica.forget();
            replica.floor = replica.floor.min(end);
        }
    }

    fn crash_point(&mut self) -> anyhow::Result<()> {
        let is_due = self.crash_in == Some(0);
        self.crash_in = self.crash_in.and_then(|points| points.checked_sub(1));
        ensure!(!is_due, "injected: crash");
        Ok(())
    }

    fn advance(&mut self) {
        while let Some(written) = self.log.get_mut(self.durable) {
            let end = written.record.span.end;
            let holds = |member: &&Replica| member.history == self.history && member.scl() >= end;
            let holders =
                |group: GroupId| self.groups[group.0 as usize].1.iter().filter(holds).count();
            if written.record.parts.iter().any(|(group, ..)| holders(*group) < 4) {
                return;
            }
            written.acknowledged = Some(self.now);
            self.durable += 1;
        }
    }

    /// A new epoch keeps some of what is not durable. Two members of each group do not hear of it yet.
    pub fn recover(&mut self) {
        let kept =
            self.durable + self.below((self.log.len() - self.durable) as u64 + 1) as usize / 2;
        self.truncated += self.log.len() - kept;
        self.log.truncate(kept);
        let begins = self.log.last().map_or(Lsn::ZERO, |last| last.record.span.end);
        let epoch = self.history.last_epoch().next();
        let timeline = Timeline(1 + 2 * epoch.0 as u32 / 3);
        self.history = self.history.with(EpochStart { epoch, begins, timeline });
        for group in 0..self.groups.len() {
            self.groups[group].0.retain(|(part, _)| part.meta.span.end <= begins);
            let first = self.below(6) as usize;
            (first..first + 4).for_each(|member| self.replicate(group, member % 6, 0));
        }
        self.advance();
    }

    /// Some members of a group drop their durable log.
    fn forget(&mut self) {
        let group = self.below(self.groups.len() as u64) as usize;
        let count = if self.below(12) == 0 { 6 } else { 1 };
        self.groups[group].1.iter_mut().take(count).for_each(Replica::forget);
    }

    /// What a member's page files hold when it is cloned at `at`, if it is fit for that.
    pub fn cloned(&self, group: usize, member: usize, point: &ClonePoint) -> Option<Pages> {
        let (replica, complete_to) = (&self.groups[group].1[member], point.complete_to[group]);
        let is_fit = replica.history.last_epoch() >= point.epoch && replica.scl() >= complete_to;
        let mut pages = Pages::new();
        for (part, _) in replica.parts.iter().filter(|_| complete_to > Lsn::ZERO) {
            if part.meta.span.end <= point.at.end {
                apply(&mut pages, &part.changes, &part.body);
            }
        }
        (is_fit || complete_to == Lsn::ZERO).then_some(pages)
    }

    /// What a member reports of its segments.
    pub fn reports(&self, member: usize) -> Vec<SegmentReport> {
        self.groups.iter().map(|(_, members)| members[member].report()).collect()
    }

    fn answer(&mut self, member: usize, message: &Message) -> Message {
        let overlap = self.below(3) as usize * usize::from(self.moving);
        let cuts = [overlap, 1 + self.below(4) as usize];
        let replica = |segment: &SegmentId| &self.groups[segment.group.0 as usize].1[member];
        match message {
            Message::AskStanding { segment } => {
                Message::Report { segment: *segment, report: replica(segment).report() }
            }
            Message::Pull { segment, history, after, .. } => {
                pull(replica(segment), *segment, history, *after, cuts)
            }
            Message::Scan { segment, read_point, complete_to, from, to, bytes_max } => {
                let replica = replica(segment);
                if replica.scl() < *complete_to {
                    let (scl, asked) = (replica.scl(), *complete_to);
                    return Message::Refused(Refusal::Behind { scl, asked });
                }
                let mut pages = Pages::new();
                let parts = replica.parts.iter().map(|(part, _)| part);
                for part in parts.take_while(|part| part.meta.span.end <= *read_point) {
                    apply(&mut pages, &part.changes, &part.body);
                }
                let mut found = pages.range(*from..*to);
                let page_bytes = pages.values().map(Bytes::len).max().unwrap_or(1);
                let fitting = (*bytes_max as usize).div_ceil(page_bytes);
                let entries = found.by_ref().take(if self.scans_fully { fitting } else { cuts[1] });
                let entries =
                    entries.map(|(key, page)| (*key, *read_point, page.clone())).collect();
                Message::Entries { entries, next: found.next().map(|(key, _)| *key) }
            }
            Message::Chunk(_) if self.is_old => {
                Message::Refused(Refusal::Version { ours: 4, theirs: 5 })
            }
            Message::Chunk(bytes) => match Extension::decode(bytes.clone()) {
                Ok(Extension::PullPacked { segment, history, after, .. }) => {
                    packed(pull(replica(&segment), segment, &history, after, cuts))
                }
                Ok(Extension::AskChanges { run, revision, .. }) => {
                    self.changes(member, run, revision).into()
                }
                other => panic!("an archiver does not send {other:?}"),
            },
            other => panic!("an archiver only reads, but sent {other:?}"),
        }
    }

    fn changes(&mut self, member: usize, run: u64, revision: u64) -> Extension {
        if self.faulty && self.below(50) == 0 {
            self.journals.remove(&member); // the node has restarted
        }
        let (reports, next_run) = (self.reports(member), self.below(u64::MAX));
        let new = || (Journal::new(next_run), Vec::new());
        let (journal, noted) = self.journals.entry(member).or_insert_with(new);
        for (group, report) in (0..).map(GroupId).zip(&reports) {
            if noted.get(group.0 as usize) != Some(report) {
                journal.note(SegmentId { volume: VOLUME, group }, true);
            }
        }
        *noted = reports;
        let changed = journal.since(VOLUME, run, revision);
        let answer = changed.answer(|group| noted.get(group.0 as usize).cloned());
        if let Extension::Changes { reports, .. } = &answer {
            self.reports_sent += reports.len();
        }
        answer
    }
}

fn packed(answer: Message) -> Message {
    let Message::Fill { report, batches, .. } = answer else { return answer };
    let pack = |Batch { header, parts }| {
        let mut builder = BatchBuilder::new(header.base);
        parts.iter().for_each(|part| builder.push(part));
        builder.finish(&header)
    };
    Extension::Packed { report, batches: batches.into_iter().map(pack).collect() }.into()
}

/// Batches that overlap, begin before `after`, and reach beyond the durable point.
fn pull(
    replica: &Replica,
    segment: SegmentId,
    history: &History,
    after: Lsn,
    [back, length]: [usize; 2],
) -> Message {
    let mut batches = Vec::new();
    if *history == replica.history && after < replica.scl() {
        if after < replica.floor {
            return Message::Refused(Refusal::Forgotten { horizon: replica.floor, asked: after });
        }
        let all = &replica.parts;
        let next = all.partition_point(|(part, _)| part.meta.span.end <= after);
        for at in (next..all.len()).step_by(length).take(3) {
            let first = at.saturating_sub(back);
            let run = &all[first..all.len().min(at + length)];
            let (last, watermark) = run.last().expect("a part");
            let header = BatchHeader {
                segment,
                epoch: Epoch(1),
                membership: MembershipEpoch::FIRST,
                base: all[..first].last().map_or(Lsn::ZERO, |(part, _)| part.meta.span.end),
                last: last.meta.span.end,
                vdl: Span::ZERO,
                low_water: Lsn::ZERO,
                watermark: *watermark,
            };
            batches
                .push(Batch { header, parts: run.iter().map(|(part, _)| part.clone()).collect() });
        }
    }
    Message::Fill { segment, report: replica.report(), batches }
}
