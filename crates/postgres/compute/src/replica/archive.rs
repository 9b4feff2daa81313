//! Files of the log, rebuilt from the volume: segments as their writers had them, of any timeline, and the
//! timelines' histories. So a replica never depends on what a writer has kept.
//!
//! - D31: nothing is given out beyond the durable point, and nothing with a gap: each record must follow
//!   the one before it.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use link::Party;
use pgwal::ControlFile;
use pgwal::layout::{page, page_of, record_start, segment_name};
use seam::SharedBoard;
use types::{GroupId, Lsn, Timeline};
use volume::{LogReader, LogRecord, NodeReader, Standing};

use crate::bootstrap::rebuild::{begins, segments};
use crate::bootstrap::timelines::Lineage;
use crate::replica::view::Whereabouts;
use crate::server::files::write_file;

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
    /// Where the server was when the volume first had not the log that it needs, and when it counts as stuck there.
    pub missed: Mutex<Option<(Lsn, Instant)>>,
    /// The timeline that this very instance opens, and the end of its epoch's first record, which is durable.
    /// The server will make that timeline itself, and must not find it here.
    pub own: OnceLock<(Timeline, Lsn)>,
}

/// How long a server may stand where the volume has no log for it: its writer may still have some.
const MISSED_FOR: Duration = Duration::from_secs(20);

/// The same for a server that waits for the rest of a record which its writer has lost. Nobody has that.
const CUT_OFF_FOR: Duration = Duration::from_secs(2);

/// The same segment is not built more often: a server that cannot stream asks all the time.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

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
        let Some((first, ends)) = lineage.range(timeline) else { return Ok(false) };
        if start >= ends && self.board.replayed() < ends.0 {
            // It has received the beginning of a record that never became durable, and does not go back (D173).
            self.note_missed(Some(CUT_OFF_FOR));
            return Ok(false);
        }
        let end = ends.min(durable).min(Lsn(start.0.saturating_add(size)));
        if first.0 >= start.0.saturating_add(size) || end <= start || end.0 <= self.board.replayed()
        {
            return Ok(false);
        }
        let mut given = self.given.lock().unwrap_or_else(PoisonError::into_inner);
        let last = given.filter(|(of, at, _)| (*of, *at) == (timeline, start));
        if own.is_none() && last.is_some_and(|(_, _, since)| since.elapsed() < AGAIN_AFTER) {
            return Ok(false);
        }
        let replayed = Lsn(self.board.replayed());
        let rebuilt = self.rebuild((&lineage, durable), timeline, start..end, replayed);
        // Later segments of a large record do not help a server that lacks the first, and reads it again and again.
        if rebuilt.is_err() || start <= replayed {
            self.note_missed(rebuilt.is_err().then_some(MISSED_FOR));
        }
        let bytes = rebuilt?;
        tracing::info!(%timeline, from = %start, to = %end, "WAL segment rebuilt from the volume");
        write_file(&directory.join("RECOVERYXLOG"), &bytes)?;
        *given = Some((timeline, start, Instant::now()));
        Ok(true)
    }

    /// The name and the bytes of the segment in which the server's own WAL ends; `None` until all of it is durable.
    pub(super) fn complete_segment(&self, has: Lsn) -> anyhow::Result<Option<(String, Vec<u8>)>> {
        let standing = self.whereabouts.standing(GroupId(0));
        let Standing { history, durable, .. } = standing.map_err(|why| anyhow!(why))?;
        let size = u64::from(self.segment_size);
        let number = has.0 / size;
        let (start, end) = (Lsn(number * size), Lsn((number + 1) * size));
        if durable < end {
            return Ok(None);
        }
        let lineage = Lineage::of(&history, self.segment_size, durable);
        // The server looks for a segment under the newest timeline that has a part of it.
        let timeline = lineage.at(Lsn(end.0 - 1));
        let bytes = self.rebuild((&lineage, durable), timeline, start..end, has)?;
        Ok(Some((segment_name(timeline, number, self.segment_size), bytes)))
    }

    /// The segment that begins at `start`, with the log up to `end`. The server's own files have the log up to `has`.
    fn rebuild(
        &self,
        (lineage, durable): (&Lineage, Lsn),
        timeline: Timeline,
        Range { start, end }: Range<Lsn>,
        has: Lsn,
    ) -> anyhow::Result<Vec<u8>> {
        let rebuild = |from: Lsn| -> anyhow::Result<Vec<u8>> {
            let geometry = (self.system_id, self.segment_size);
            let records = self.records(from, end, durable)?;
            let all = segments(lineage, geometry, &records, start..end)?;
            let segment = all.into_iter().find(|segment| segment.start == start);
            Ok(segment.context("the records lie elsewhere")?.bytes)
        };
        match rebuild(start) {
            // The nodes' log begins within the segment in a new clone, and when other volumes' log has displaced it.
            Err(_) if start < has && has < end => {
                let (mut bytes, number) = (rebuild(has)?, start.0 / u64::from(self.segment_size));
                // The file of a later timeline may still be arriving.
                let timelines = [lineage.at(Lsn(has.0 - 1)), timeline];
                let names = timelines.map(|of| segment_name(of, number, self.segment_size));
                let paths = names.map(|name| self.pgdata.join("pg_wal").join(name));
                keep_replayed(&paths, start..has, self.redo()?, &mut bytes).map(|()| bytes)
            }
            rebuilt => rebuilt,
        }
    }

    /// Where the server would begin its replay after a crash.
    fn redo(&self) -> anyhow::Result<Lsn> {
        let control = std::fs::read(self.pgdata.join("global/pg_control"))?;
        Ok(ControlFile::decode_any(&control)?.checkpoint_copy.redo)
    }

    fn note_missed(&self, patience: Option<Duration>) {
        let at = Lsn(self.board.replayed());
        let mut before = self.missed.lock().unwrap_or_else(PoisonError::into_inner);
        let same = before.filter(|(lsn, _)| *lsn == at);
        *before = patience.map(|patience| same.unwrap_or((at, Instant::now() + patience)));
    }

    /// Why the server will never go on, if so: neither its writer nor the volume has the log that it needs.
    #[must_use]
    pub fn stuck(&self) -> Option<String> {
        let (at, deadline) =
            *self.missed.lock().unwrap_or_else(PoisonError::into_inner).as_ref()?;
        let stuck = at == Lsn(self.board.replayed()) && Instant::now() > deadline;
        stuck.then(|| format!("the WAL after {at} is no longer available"))
    }

    /// The records of which bytes lie in `start..end`.
    fn records(&self, start: Lsn, end: Lsn, durable: Lsn) -> anyhow::Result<Vec<LogRecord>> {
        let mut reader = NodeReader::new(self.party.clone(), self.whereabouts.addresses());
        let mut log = LogReader::new(&mut reader, start, |record| begins(record) >= end);
        for group in self.whereabouts.groups_with_log(&self.party, start) {
            let standing = self.whereabouts.standing_as_of(group, durable);
            log.pull(self.whereabouts.segment(group), &standing.map_err(|why| anyhow!(why))?)?;
        }
        let mut records = log.into_records();
        // A restored volume's log begins with a record that has no bytes.
        records.drain(..usize::from(records.first().is_some_and(|first| first.bytes.is_empty())));
        let first = records.first().with_context(|| format!("no log at {start}"))?;
        // The volume's log begins within a segment; what was replayed is not read again.
        let needed = record_start(start.max(Lsn(self.board.replayed())), self.segment_size);
        ensure!(begins(first) <= needed, "the log begins at {}, not {start}", begins(first));
        let last = records.last().map_or(start, |record| record.span.end);
        ensure!(last >= end, "the log ends at {last}, not {end}");
        Ok(records)
    }
}

/// Copies what the server has replayed of a segment from its own file, which the rebuilt one replaces.
///
/// It reads that again after a crash, and to commit a prepared transaction. So only a server that has replayed nothing
/// since `redo`, such as a new one, can do without.
fn keep_replayed(
    paths: &[PathBuf],
    replayed: Range<Lsn>,
    redo: Lsn,
    rebuilt: &mut [u8],
) -> anyhow::Result<()> {
    let offset = |at: Lsn| at.bytes_since(replayed.start) as usize;
    let length = offset(replayed.end);
    // A new file has zeros, and a recycled one the pages of an older segment.
    let is_written = |file: &Vec<u8>| {
        let has_page =
            |at: Lsn| file[offset(at) + page::ADDRESS..].starts_with(&at.0.to_le_bytes());
        file.len() == rebuilt.len()
            && has_page(replayed.start)
            && has_page(page_of(Lsn(replayed.end.0 - 1)))
    };
    let mut files = paths.iter().flat_map(std::fs::read);
    if let Some(file) = files.find(is_written) {
        rebuilt[..length].copy_from_slice(&file[..length]);
        return Ok(());
    }
    ensure!(
        redo >= replayed.end,
        "neither the volume nor this host has the WAL before {}",
        replayed.end
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use pgwal::SegmentBuilder;

    use super::*;

    const SIZE: u32 = 1 << 20;
    const START: Lsn = Lsn(5 << 20);
    const REPLAYED: Lsn = Lsn(START.0 + 20_000);

    /// A segment whose first page and the page of `at` have their headers.
    fn segment(at: Lsn) -> Vec<u8> {
        SegmentBuilder::new(Timeline(1), 7, SIZE, at).finish().remove(0).bytes
    }

    #[test]
    fn replayed_wal_is_never_replaced_by_zeros_or_by_an_older_segment() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let paths = [directory.path().join("own")];
        let kept = |redo| {
            let mut rebuilt = segment(REPLAYED);
            keep_replayed(&paths, START..REPLAYED, redo, &mut rebuilt).map(|()| rebuilt)
        };
        let recycled = segment(Lsn(REPLAYED.0 - u64::from(SIZE)));
        let arriving = segment(START.plus(800));
        for useless in [None, Some(vec![0; SIZE as usize]), Some(recycled), Some(arriving)] {
            useless.map(|file| std::fs::write(&paths[0], file)).transpose()?;
            assert!(kept(START).is_err(), "the server may read it again");
            assert!(kept(REPLAYED)? == segment(REPLAYED), "a new server needs only the headers");
        }
        let mut own = segment(REPLAYED);
        own[1000] = 1;
        std::fs::write(&paths[0], &own)?;
        assert!(kept(START)? == own);
        Ok(())
    }
}
