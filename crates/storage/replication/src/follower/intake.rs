//! Turns a source's messages into the records of the follower's volume, after checking them (rules X2 and X3). Pure.
//!
//! A seeded volume looks like a restored one: the chunks at the log's lowest positions, one empty record in place of
//! the start, then the log without the changes that a chunk already has.

use backup::format::chunk::{Chunk, Contents};
use backup::format::log::LogObject;
use backup::restore::replay::Chunks;
use bytes::Bytes;
use protocol::Record;
use types::{GroupId, Lsn, Span, Timeline};
use wire::Change;

use crate::message::{Cursor, Message, Seed};

/// Log positions that a chunk's record takes.
const STEP: u64 = 8;
/// More groups than any volume has.
const GROUPS_MAX: u32 = 1 << 20;

/// What the follower does to its volume, in this order.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// It makes everything so far durable, and opens an epoch of this timeline there.
    Timeline(Timeline),
    /// It adds groups until there are this many.
    Groups(u32),
    /// It appends a record, with the engine's watermark.
    Append(Record, u64),
}

/// Why a message cannot be taken. Nothing of it has been.
#[derive(Debug, PartialEq, Eq)]
pub enum Fault {
    /// This volume can never follow the source.
    Reseed(String),
    /// The connection must be made again.
    Broken(String),
}

#[derive(Debug)]
enum Stage {
    Empty,
    Copying(Seed, Cursor, Contents),
    /// Chunks were read up to this position, so the volume is consistent only from there on.
    CatchingUp(Chunks, Lsn),
    Current(Lsn),
}

/// See the module's description.
#[derive(Debug)]
pub struct Intake {
    /// The last record appended.
    last: Span,
    /// The timeline of the volume's newest epoch.
    timeline: Timeline,
    stage: Stage,
    /// Bytes of pages received.
    copied: u64,
}

fn broken<T>(why: impl Into<String>) -> Result<T, Fault> {
    Err(Fault::Broken(why.into()))
}

impl Intake {
    /// For a volume that was just opened with this last record and timeline.
    ///
    /// # Errors
    /// When it holds part of a seeding: which part was known only to the follower that wrote it.
    pub fn new(last: Span, timeline: Timeline, seeded: bool) -> Result<Intake, Fault> {
        let stage = match seeded {
            true => Stage::Current(Lsn::ZERO),
            false if last == Span::ZERO => Stage::Empty,
            false => return Err(Fault::Reseed("its seeding was interrupted".to_owned())),
        };
        Ok(Intake { last, timeline, stage, copied: 0 })
    }

    /// What a new connection asks for: the log after a record, and the pages that are still missing.
    #[must_use]
    pub fn wanted(&self) -> (Option<Span>, Option<Cursor>) {
        match &self.stage {
            Stage::Empty => (None, None),
            Stage::Copying(seed, cursor, _) => (Some(seed.start), Some(*cursor)),
            Stage::CatchingUp(..) | Stage::Current(_) => (Some(self.last), None),
        }
    }

    /// Whether the volume holds a whole database when it is durable up to here.
    #[must_use]
    pub fn is_whole_at(&self, durable: Lsn) -> bool {
        matches!(self.stage, Stage::CatchingUp(_, from) | Stage::Current(from) if durable >= from)
    }

    /// Bytes of pages received.
    #[must_use]
    pub fn copied(&self) -> u64 {
        self.copied
    }

    /// Takes the next message.
    ///
    /// # Errors
    /// When it does not fit what came before.
    pub fn take(&mut self, message: Message) -> Result<Vec<Action>, Fault> {
        match message {
            Message::Seed(seed) => self.begin(seed),
            Message::Chunk(chunk) => self.chunk(chunk),
            Message::Log(timeline, groups, log) => self.log(timeline, groups, log),
            Message::Status(status) => Ok(vec![groups(status.groups)?]),
            Message::Forgotten => Err(Fault::Reseed(format!(
                "the primary region no longer has the log after {}",
                self.wanted().0.unwrap_or(self.last).end
            ))),
            Message::Refused(why) => broken(format!("it refuses: {why}")),
            Message::Hello(_) | Message::Confirm(..) => broken("it sent a follower's message"),
        }
    }

    /// Timelines never fall, so a volume that has opened a later one cannot take this one's records.
    fn enter(&self, timeline: Timeline) -> Result<Option<Action>, Fault> {
        if timeline < self.timeline {
            let own = self.timeline;
            return Err(Fault::Reseed(format!(
                "it is on timeline {own}, the primary on {timeline}"
            )));
        }
        Ok((timeline > self.timeline).then_some(Action::Timeline(timeline)))
    }

    fn append(&mut self, span: Span, parts: Vec<(GroupId, Vec<Change>, Bytes)>) -> Record {
        Record { span, prev: std::mem::replace(&mut self.last, span).start, parts }
    }

    fn begin(&mut self, seed: Seed) -> Result<Vec<Action>, Fault> {
        if !matches!(self.stage, Stage::Empty) || seed.groups == 0 || seed.start.start == Lsn::ZERO
        {
            return broken("it began a seeding that was not asked for");
        }
        let actions =
            self.enter(seed.timeline)?.into_iter().chain([groups(seed.groups)?]).collect();
        self.timeline = seed.timeline;
        self.stage = Stage::Copying(seed, Cursor::first(seed.groups), Contents::default());
        Ok(actions)
    }

    fn chunk(&mut self, chunk: Chunk) -> Result<Vec<Action>, Fault> {
        let Stage::Copying(seed, cursor, contents) = &mut self.stage else {
            return broken("it sent pages that were not asked for");
        };
        let (seed, start) = (*seed, self.last.end.max(Lsn(STEP)));
        let span = Span { start, end: start.plus(STEP) };
        if (chunk.group, chunk.from) != (cursor.group, cursor.from)
            || chunk.read_point < seed.start.end
        {
            return broken("it sent pages out of order");
        }
        if span.end > seed.start.start {
            return broken(format!("the pages do not fit below LSN {}", seed.start.start));
        }
        let (extent, next, is_empty) =
            (chunk.extent(), cursor.after(chunk.to), chunk.pages.is_empty());
        let bytes: u64 = chunk.pages.iter().map(|(_, page)| page.len() as u64).sum();
        let pages = chunk.pages.into_iter().map(|(key, page)| Change::Put(key, page)).collect();
        let record =
            Record { span, prev: self.last.start, parts: vec![(chunk.group, pages, Bytes::new())] };
        check_length(&record)?;
        contents.0.push(extent);
        if let Some(next) = next {
            *cursor = next;
        } else {
            let consistent =
                contents.0.iter().map(|of| of.read_point).fold(seed.start.end, Lsn::max);
            self.stage = Stage::CatchingUp(Chunks::of(contents), consistent);
        }
        let mut actions = Vec::new();
        if !is_empty {
            self.copied += bytes;
            actions.push(Action::Append(self.append(span, record.parts), 0));
        }
        if next.is_none() {
            let start = self.append(seed.start, vec![(GroupId(0), Vec::new(), Bytes::new())]);
            actions.push(Action::Append(start, seed.watermark));
        }
        Ok(actions)
    }

    fn log(
        &mut self,
        timeline: Timeline,
        count: u32,
        log: LogObject,
    ) -> Result<Vec<Action>, Fault> {
        if matches!(self.stage, Stage::Empty | Stage::Copying(..)) {
            return broken("it sent log before the pages");
        }
        // A backlog's first message may begin before the position that was asked for.
        let LogObject { after, watermark, mut records, .. } = log;
        let known = records.partition_point(|record| record.span.end <= self.last.end);
        let before = records.drain(..known).next_back().map_or(after, |record| record.span);
        if before != self.last {
            return broken(format!("its log continues after {before}, not after {}", self.last));
        }
        let used = records.iter().flat_map(|record| &record.parts).map(|(group, ..)| group.0);
        let count = used.fold(count, |count, group| count.max(group.saturating_add(1)));
        records.iter().try_for_each(check_length)?;
        let mut actions = vec![groups(count)?];
        if !records.is_empty() {
            actions.extend(self.enter(timeline)?);
            self.timeline = timeline;
        }
        for Record { span, mut parts, .. } in records {
            match &self.stage {
                Stage::CatchingUp(chunks, consistent) if span.end <= *consistent => {
                    for (group, changes, _) in &mut parts {
                        *changes = chunks.missing(*group, span.end, std::mem::take(changes));
                    }
                }
                Stage::CatchingUp(_, consistent) => self.stage = Stage::Current(*consistent),
                _ => {}
            }
            actions.push(Action::Append(self.append(span, parts), watermark));
        }
        Ok(actions)
    }
}

fn check_length(record: &Record) -> Result<(), Fault> {
    volume::write::limits::check_length(record).or_else(|error| broken(error.to_string()))
}

fn groups(count: u32) -> Result<Action, Fault> {
    if count > GROUPS_MAX { broken("it names too many groups") } else { Ok(Action::Groups(count)) }
}
