//! Follows a live volume's durable log closely, with the timeline of each record (rules X1 and X2).
//!
//! It polls only group 0 and the groups that had parts lately. When the chain of records breaks, the nodes are asked which others have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use backup::Time;
use backup::format::chunk::Chunk;
use backup::format::log::LogObject;
use backup::source::{Cluster, HOLD_KEYS, Pulled, Reader, Survey, Tailer, weight};
use protocol::Record;
use types::{GroupId, History, Lsn, Span, Timeline};
use wire::Change;

use crate::message::{Cursor, Seed};

/// About the size of one message of log, and of one chunk.
const LOG_BYTES: usize = 256 << 10;
const CHUNK_BYTES: u32 = 2 << 20;
/// Log that is requested from all groups together, and the least from one.
const PULL_BYTES: u32 = 1 << 20;
const PULL_BYTES_MIN: u32 = 64 << 10;
/// A group is polled for so many turns after its last part.
const ACTIVE_TURNS: u64 = 100;

/// What a turn found.
#[derive(Debug)]
pub enum Found {
    /// The next records, all of this timeline.
    Log(Timeline, LogObject),
    /// Nothing more is known to be durable.
    Nothing,
    /// The nodes no longer have the next record.
    Forgotten,
}

/// See the module's description.
#[derive(Debug)]
pub struct Feed<C> {
    reader: Reader<C>,
    tailer: Tailer,
    /// The last record returned. The tailer may be one further.
    position: Span,
    /// The first record of a new timeline, which waits for the next message.
    next: Option<Record>,
    /// The newest history seen, which is at least that of the durable point.
    history: History,
    /// Of the groups that are polled, or had parts after the position.
    surveys: BTreeMap<GroupId, Arc<Survey>>,
    /// The last turn in which each group had parts.
    active: BTreeMap<GroupId, u64>,
    turn: u64,
}

impl<C: Cluster> Feed<C> {
    /// A feed of the records after this one.
    ///
    /// # Errors
    /// When the control plane does not answer.
    pub fn after(cluster: C, position: Span) -> anyhow::Result<Feed<C>> {
        Ok(Feed {
            reader: Reader::new(cluster)?,
            tailer: Tailer::new(position, 0),
            position,
            next: None,
            history: History::default(),
            surveys: BTreeMap::new(),
            active: BTreeMap::new(),
            turn: 0,
        })
    }

    /// A feed from the durable point on, with the start of a seeding there.
    ///
    /// # Errors
    /// When too few members answer, or the volume is empty.
    pub fn seeding(cluster: C) -> anyhow::Result<(Feed<C>, Seed)> {
        let mut feed = Feed::after(cluster, Span::ZERO)?;
        feed.survey_all()?;
        let (start, watermark) = (feed.reader.durable, feed.reader.watermark);
        ensure!(start.end > Lsn::ZERO, "the volume has no commits yet");
        // Groups that are added after this have nothing at or below the start.
        feed.reader.refresh()?;
        (feed.tailer, feed.position) = (Tailer::new(start, watermark), start);
        let (timeline, groups) = (feed.timeline_of(start), feed.groups());
        Ok((feed, Seed { start, watermark, timeline, groups }))
    }

    /// A feed after the durable record that ends at `end`, if the nodes still have that.
    ///
    /// # Errors
    /// When too few members answer.
    pub fn find(cluster: C, end: Lsn) -> anyhow::Result<Option<Feed<C>>> {
        let mut feed = Feed::after(cluster, Span::ZERO)?;
        feed.survey_all()?;
        let mut found = Some(feed.reader.durable).filter(|durable| durable.end == end);
        for survey in feed.surveys.values().filter(|survey| survey.complete >= end) {
            let before = Lsn(end.0.saturating_sub(1));
            if found.is_none()
                && let Pulled::Batches(batches, upto) = feed.reader.pull(survey, before, 1)?
            {
                let mut spans =
                    batches.iter().flat_map(|batch| &batch.parts).map(|of| of.meta.span);
                found = spans.find(|span| span.end == end && end <= upto);
            }
        }
        Ok(found.map(|position| Feed { tailer: Tailer::new(position, 0), position, ..feed }))
    }

    /// The last record returned.
    pub fn position(&self) -> Span {
        self.position
    }

    /// The volume's durable point, as far as it is known.
    pub fn durable(&self) -> Lsn {
        self.reader.durable.end
    }

    /// The number of the volume's groups.
    pub fn groups(&self) -> u32 {
        self.reader.groups()
    }

    /// A live record was written by the last epoch that began at or before its start.
    fn timeline_of(&self, record: Span) -> Timeline {
        let epoch = self.history.entries().iter().rfind(|entry| entry.begins <= record.start);
        epoch.map_or(Timeline(1), |entry| entry.timeline)
    }

    fn survey(&mut self, group: GroupId) -> anyhow::Result<()> {
        let survey = self.reader.survey(group)?;
        if survey.history.last_epoch() > self.history.last_epoch() {
            self.history = survey.history.clone();
        }
        self.surveys.insert(group, Arc::new(survey));
        Ok(())
    }

    fn survey_all(&mut self) -> anyhow::Result<()> {
        self.reader.survey_all()?;
        let all = self.reader.surveys();
        if all.newest_history().last_epoch() > self.history.last_epoch() {
            self.history = all.newest_history().clone();
        }
        let ahead = all.beyond(self.tailer.position.end).into_iter();
        self.surveys = ahead.map(|survey| (survey.group, survey)).collect();
        Ok(())
    }

    /// Looks for the next records; `everywhere` when there may be some that the polled groups know nothing of.
    ///
    /// # Errors
    /// When too few members answer. The feed stays usable.
    pub fn turn(&mut self, everywhere: bool) -> anyhow::Result<Found> {
        self.turn += 1;
        let found = self.look(everywhere);
        let is_stuck = matches!(found, Ok(Found::Nothing)) && self.position.end < self.durable();
        if found.is_err() || is_stuck {
            // There may be new members, or a new group. If the control plane is down, the old ones must do.
            self.reader.refresh().ok();
        }
        found
    }

    fn look(&mut self, everywhere: bool) -> anyhow::Result<Found> {
        if let Some(log) = self.release() {
            return Ok(log);
        }
        self.active.retain(|_, turn| self.turn - *turn < ACTIVE_TURNS);
        let polled: BTreeSet<GroupId> = self.active.keys().copied().chain([GroupId(0)]).collect();
        polled.into_iter().try_for_each(|group| self.survey(group))?;
        if let found @ (Found::Log(..) | Found::Forgotten) = self.pull()? {
            return Ok(found);
        }
        if !everywhere && self.position.end >= self.durable() {
            return Ok(Found::Nothing);
        }
        self.survey_all()?;
        self.pull()
    }

    fn pull(&mut self) -> anyhow::Result<Found> {
        let after = self.tailer.position.end;
        if after >= self.durable() {
            return Ok(Found::Nothing);
        }
        let is_due = |of: &&Arc<Survey>| self.tailer.wants(of.group) && of.complete > after;
        let due: Vec<_> = self.surveys.values().filter(is_due).collect();
        let bytes_max = (PULL_BYTES / due.len().max(1) as u32).max(PULL_BYTES_MIN);
        let mut outcome = Ok(Found::Nothing);
        let mut stale = Vec::new();
        for survey in due {
            match self.reader.pull(survey, after, bytes_max) {
                Ok(Pulled::Batches(batches, upto)) => {
                    self.tailer.take(survey.group, batches, upto);
                    self.active.insert(survey.group, self.turn);
                }
                Ok(Pulled::Forgotten) => outcome = Ok(Found::Forgotten),
                Err(error) => {
                    stale.push(survey.group);
                    outcome = Err(error);
                }
            }
        }
        self.surveys.retain(|group, _| !stale.contains(group));
        self.release().map_or(outcome, Ok)
    }

    fn release(&mut self) -> Option<Found> {
        let first = self.next.take().or_else(|| self.tailer.release())?;
        let (after, timeline) = (self.position, self.timeline_of(first.span));
        let (mut bytes, mut records) = (weight(&first), vec![first]);
        while bytes < LOG_BYTES
            && let Some(record) = self.tailer.release()
        {
            if self.timeline_of(record.span) != timeline {
                self.next = Some(record);
                break;
            }
            bytes += weight(&record);
            records.push(record);
        }
        // A consumer's hold belongs to its own region's volume. The tailer has dropped the held records.
        let is_hold = |change: &Change| matches!(change, Change::Delete { from, .. } if HOLD_KEYS.contains(from));
        for (_, changes, _) in records.iter_mut().flat_map(|record| &mut record.parts) {
            changes.retain(|change| !is_hold(change));
        }
        self.position = records.last()?.span;
        let watermark = self.tailer.watermark;
        Some(Found::Log(timeline, LogObject { after, watermark, archived: Time(0), records }))
    }
}

/// The next chunk of a seeding that starts after the record `start`.
///
/// # Errors
/// When it cannot be read now.
pub fn chunk<C: Cluster>(reader: &mut Reader<C>, start: Span, at: Cursor) -> anyhow::Result<Chunk> {
    let chunk = reader.scan(at.group, at.from, CHUNK_BYTES).and_then(|chunk| {
        ensure!(
            chunk.read_point >= start.end,
            "its members do not know {} to be durable",
            start.end
        );
        Ok(chunk)
    });
    if chunk.is_err() {
        // Other groups may know a later durable point, and there may be new members.
        reader.refresh().ok();
        reader.survey_all().ok();
    }
    chunk.with_context(|| format!("cannot copy group {}", at.group))
}
