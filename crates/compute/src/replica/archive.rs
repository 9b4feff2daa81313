//! Files of the log, rebuilt from the volume: segments as their writers had them, of any timeline, and the
//! timelines' histories. So a replica never depends on what a writer has kept.
//!
//! - D31: nothing is given out beyond the durable point, and nothing with a gap: each record must follow
//!   the one before it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use link::Party;
use pgwal::Record;
use pgwal::build::SegmentBuilder;
use pgwal::layout::{page_of, record_start};
use seam::SharedBoard;
use types::{GroupId, Lsn, Span, Timeline};
use wire::Message;

use crate::cache::Standing;
use crate::lineage::Lineage;
use crate::pages::PageReader;
use crate::replica::view::Whereabouts;
use crate::skeleton::write_file;

/// About how much of a group's log is asked for at once.
const PULL_BYTES: u32 = 8 << 20;

/// See the module's description.
#[derive(Debug)]
pub struct Archive {
    /// Who has the log.
    pub whereabouts: Arc<Whereabouts>,
    /// How to introduce ourselves.
    pub party: Party,
    /// Where the server is.
    pub board: SharedBoard,
    /// The server's data directory.
    pub pgdata: PathBuf,
    /// Identifies the cluster in its log.
    pub system_id: u64,
    /// `wal_segment_size`.
    pub segment_size: u32,
    /// The segment given out last, and when.
    pub given: Mutex<Option<(Timeline, Lsn, Instant)>>,
    /// Where the server was when the volume first had not the log that it needs, and when.
    pub missed: Mutex<Option<(Lsn, Instant)>>,
    /// The timeline that this very instance opens, and the end of its epoch's first record, which is durable.
    /// The server will make that timeline itself, and must not find it here.
    pub own: OnceLock<(Timeline, Lsn)>,
}

/// How long a server may stand where the volume has no log for it: its writer may still have some.
const MISSED_FOR: Duration = Duration::from_secs(20);

/// The same segment is not built more often: a server that cannot stream asks all the time.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// A record found in the volume.
struct Found {
    span: Span,
    prev: Lsn,
    bytes: Bytes,
}

impl Found {
    /// Where its stretch of the log begins: before itself, when it follows a record that a crash has cut off.
    fn begins(&self) -> Lsn {
        Record::overwrites(&self.bytes).unwrap_or(self.span.start)
    }
}

impl Archive {
    /// Puts a file where PostgreSQL looks for it; false when there is none, or nothing new in it.
    ///
    /// # Errors
    /// When the volume cannot be asked, or does not have the log any more.
    pub fn restore(&self, timeline: u32, segment: Option<(u32, u32)>) -> anyhow::Result<bool> {
        let own = self.own.get().copied();
        let known = own.map_or(Lsn::ZERO, |(_, end)| end);
        let standing = self.whereabouts.standing_as_of(GroupId(0), known);
        let Standing { history, durable, .. } = standing.map_err(|why| anyhow!(why))?;
        let durable = durable.max(known);
        let lineage = Lineage::of(&history, self.segment_size, durable);
        let timeline = Timeline(timeline);
        if own.is_some_and(|(own, _)| timeline >= own) {
            return Ok(false);
        }
        let directory = self.pgdata.join("pg_wal");
        let Some((high, low)) = segment else {
            let Some(text) = lineage.history_file(timeline) else { return Ok(false) };
            write_file(&directory.join("RECOVERYHISTORY"), text.as_bytes())?;
            return Ok(true);
        };
        let size = u64::from(self.segment_size);
        let number = u64::from(high) * ((1 << 32) / size) + u64::from(low);
        let start = Lsn(number.checked_mul(size).context("a segment past the end of the log")?);
        let Some((begins, ends)) = lineage.range(timeline) else { return Ok(false) };
        let end = ends.min(durable).min(Lsn(start.0.saturating_add(size)));
        if begins.0 >= start.0.saturating_add(size)
            || end <= start
            || end.0 <= self.board.replayed()
        {
            return Ok(false);
        }
        let mut given = self.given.lock().unwrap_or_else(PoisonError::into_inner);
        let last = given.filter(|(of, at, _)| (*of, *at) == (timeline, start));
        if own.is_none() && last.is_some_and(|(_, _, since)| since.elapsed() < AGAIN_AFTER) {
            return Ok(false);
        }
        let records = self.records(start, end, durable);
        self.note_missed(records.is_err());
        let records = records?;
        let bytes = self.build(&lineage, &records, start)?;
        let last = records.last().map_or(start, |record| record.span.end);
        tracing::info!(%timeline, from = %start, to = %last, "log rebuilt from the volume");
        write_file(&directory.join("RECOVERYXLOG"), &bytes)?;
        *given = Some((timeline, start, Instant::now()));
        Ok(true)
    }

    fn note_missed(&self, missed: bool) {
        let at = Lsn(self.board.replayed());
        let mut before = self.missed.lock().unwrap_or_else(PoisonError::into_inner);
        let same = before.filter(|(lsn, _)| *lsn == at);
        *before = missed.then(|| same.unwrap_or((at, Instant::now())));
    }

    /// Why the server will never go on, if so: neither its writer nor the volume has the log that it needs.
    #[must_use]
    pub fn stuck(&self) -> Option<String> {
        let (at, since) = *self.missed.lock().unwrap_or_else(PoisonError::into_inner).as_ref()?;
        let stuck = at == Lsn(self.board.replayed()) && since.elapsed() > MISSED_FOR;
        stuck.then(|| format!("nobody has the log behind {at} any more"))
    }

    /// The records of which bytes lie in `start..end`, without a gap.
    fn records(&self, start: Lsn, end: Lsn, durable: Lsn) -> anyhow::Result<Vec<Found>> {
        let mut found = BTreeMap::new();
        let mut reader = PageReader::new(self.party.clone(), self.whereabouts.addresses());
        for group in self.whereabouts.groups() {
            let standing = self.whereabouts.standing_as_of(group, durable);
            let standing = standing.map_err(|why| anyhow!(why))?;
            self.pull(&mut reader, (group, &standing), (start, end), &mut found)?;
        }
        let records: Vec<Found> = found.into_values().collect();
        let first = records.first().with_context(|| format!("no log at {start}"))?;
        // The volume's log begins within a segment; what was replayed is not read again.
        let begins = record_start(start.max(Lsn(self.board.replayed())), self.segment_size);
        ensure!(first.begins() <= begins, "the log begins at {}, not {start}", first.begins());
        for pair in records.windows(2) {
            let [before, after] = pair else { continue };
            let follows = after.prev == before.span.start
                && after.begins() == record_start(before.span.end, self.segment_size);
            ensure!(follows, "between {} and {} a record is missing", before.span, after.span);
        }
        let last = records.last().map_or(start, |record| record.span.end);
        ensure!(last >= end, "the log ends at {last}, not {end}");
        match records.iter().find(|record| record.bytes.is_empty()) {
            Some(record) => bail!("no group has the bytes of record {}", record.span),
            None => Ok(records),
        }
    }

    /// Adds one group's parts.
    fn pull(
        &self,
        reader: &mut PageReader,
        (group, standing): (GroupId, &Standing),
        (start, end): (Lsn, Lsn),
        found: &mut BTreeMap<Lsn, Found>,
    ) -> anyhow::Result<()> {
        let mut after = start;
        while after < standing.complete_to {
            let message = Message::Pull {
                segment: self.whereabouts.segment(group),
                history: standing.history.clone(),
                after,
                bytes_max: PULL_BYTES,
            };
            let Message::Fill { batches, .. } = reader.ask(&standing.readers, &message)? else {
                bail!("a question for the log was answered by something else");
            };
            let Some(last) = batches.last().map(|batch| batch.header.last) else {
                bail!("group {group} does not give its log after {after}");
            };
            ensure!(last > after, "the log of group {group} does not go on after {after}");
            after = last;
            for part in batches.into_iter().flat_map(|batch| batch.parts) {
                let span = part.meta.span;
                if span.end <= start {
                    continue;
                }
                let new = Found { span, prev: part.meta.prev, bytes: part.body };
                if new.begins() >= end {
                    return Ok(());
                }
                match found.entry(span.start) {
                    std::collections::btree_map::Entry::Vacant(place) => drop(place.insert(new)),
                    std::collections::btree_map::Entry::Occupied(mut known) => {
                        if known.get().bytes.is_empty() {
                            known.insert(new);
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// The segment that starts at `start`, with these records.
    fn build(&self, lineage: &Lineage, records: &[Found], start: Lsn) -> anyhow::Result<Vec<u8>> {
        let first = records.first().context("a segment of no records")?.begins();
        let timeline = lineage.at(first);
        let mut builder = SegmentBuilder::new(timeline, self.system_id, self.segment_size, first);
        for record in records {
            builder.set_timeline(lineage.at(record.span.start));
            if record.begins() != record.span.start {
                builder.push_cut_off(record.prev, page_of(record.span.start))?;
            }
            let span = builder.push(&record.bytes);
            ensure!(span == record.span, "record {} was laid out at {span}", record.span);
        }
        let segment = builder.finish().into_iter().find(|segment| segment.start == start);
        Ok(segment.context("the records lie elsewhere")?.bytes)
    }
}
