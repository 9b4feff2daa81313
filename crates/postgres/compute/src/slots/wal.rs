//! WAL segments that a new writer does not have, rebuilt from the held log.
//!
//! - D63: older segments are rebuilt when a consumer opens them, so opening a volume does not depend on how far its
//!   slots are behind. Only the segment that the server goes on writing is completed beforehand.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Context as _;
use link::Party;
use pgwal::layout::{segment_name, segment_start};
use protocol::holds::{self, Scan};
use types::{History, Lsn, Timeline};
use volume::{HeldPages, LogRecord, NodeReader, ReadAt};

use crate::bootstrap::epoch_start::Beginning;
use crate::bootstrap::rebuild;
use crate::bootstrap::timelines::Lineage;
use crate::ingest::state::Shared;
use crate::server::attachment::Attachment;
use crate::server::files::write_file;

/// Rebuilds segments for a running writer.
#[derive(Debug)]
pub(super) struct HeldWal {
    pub(super) pgdata: PathBuf,
    pub(super) shared: Arc<Shared>,
    pub(super) party: Party,
    pub(super) history: History,
    pub(super) attachment: Attachment,
    /// One segment at a time: consumers often want the same one, and each takes memory.
    pub(super) rebuilding: Mutex<()>,
}

impl HeldWal {
    /// Puts the segment with this name's three numbers into `pg_wal`; false when the volume does not hold it.
    pub(super) fn rebuild(&self, timeline: Timeline, high: u32, low: u32) -> anyhow::Result<bool> {
        let _rebuilding = self.rebuilding.lock().unwrap_or_else(PoisonError::into_inner);
        let Attachment { system_id, segment_size, .. } = self.attachment;
        let size = u64::from(segment_size);
        let start = Lsn((u64::from(high) << 32).saturating_add(u64::from(low) * size));
        let name = segment_name(timeline, start.0 / size, segment_size);
        let path = self.pgdata.join("pg_wal").join(&name);
        if path.exists() {
            return Ok(true);
        }
        let durable = self.shared.vdl().end;
        let lineage = Lineage::of(&self.history, segment_size, durable);
        let Some((first, last)) = lineage.range(timeline) else { return Ok(false) };
        let next = Lsn(start.0.saturating_add(size));
        let end = last.min(next);
        if first >= next || end <= start || end > durable {
            return Ok(false);
        }
        let Some(records) = self.records(start, end)? else { return Ok(false) };
        let segments =
            rebuild::segments(&lineage, (system_id, segment_size), &records, start..next)?;
        let segment = segments.iter().find(|segment| segment.start == start);
        // PostgreSQL removes files with this prefix after a crash.
        let temporary = path.with_file_name("xlogtemp.held");
        write_file(&temporary, &segment.context("the records lie elsewhere")?.bytes)?;
        // volatile: the data directory is a cache, which the next start lays out again
        std::fs::rename(&temporary, &path).with_context(|| format!("cannot create {name}"))?;
        tracing::info!(segment = name, "WAL segment rebuilt from the held log");
        Ok(true)
    }

    /// The held records with bytes in `start..end`; `None` when there are none.
    fn records(&self, start: Lsn, end: Lsn) -> anyhow::Result<Option<Vec<LogRecord>>> {
        let floor = || self.shared.router().catalog.holds.floor();
        let _hold = self.shared.hold_reads();
        let mut nodes = NodeReader::new(self.party.clone(), self.shared.addresses());
        let mut pages = HeldPages::new(&mut nodes, || {
            let (read_point, complete_to, readers) = self.shared.readers(holds::GROUP);
            ReadAt { segment: self.shared.segment(holds::GROUP), read_point, complete_to, readers }
        });
        loop {
            let Some(before) = floor().filter(|floor| *floor < end) else { return Ok(None) };
            match held_records(&mut pages, start.max(before), end) {
                Err(_) if floor() != Some(before) => {} // some were released meanwhile
                records => return records.map(Some),
            }
        }
    }
}

/// Puts the held log into the segment that a new server starts in, before the epoch's first record.
pub(super) fn complete_first_segment(
    pages: &mut impl Scan<Error = anyhow::Error>,
    beginning: &Beginning,
    pgdata: &Path,
) -> anyhow::Result<()> {
    let (point, opened) = (&beginning.point, &beginning.volume.opened);
    let (size, checkpoint) = (point.segment_size, &point.checkpoint);
    let start = segment_start(checkpoint.span.start, size);
    let after = beginning.router.catalog.holds.floor().map(|floor| floor.max(start));
    let Some(after) = after.filter(|after| *after < opened.vdl.end) else { return Ok(()) };
    let mut records = held_records(pages, after, opened.vdl.end)?;
    let bytes = checkpoint.bytes.clone();
    records.push(LogRecord { span: checkpoint.span, prev: opened.vdl.start, bytes });
    let lineage = Lineage::of(&opened.history, size, opened.vdl.end);
    for segment in rebuild::segments(&lineage, (point.system_id, size), &records, start..Lsn::MAX)?
    {
        let name = segment_name(lineage.newest(), segment.start.0 / u64::from(size), size);
        write_file(&pgdata.join("pg_wal").join(name), &segment.bytes)?;
    }
    Ok(())
}

pub(super) fn held_records(
    pages: &mut impl Scan<Error = anyhow::Error>,
    after: Lsn,
    until: Lsn,
) -> anyhow::Result<Vec<LogRecord>> {
    let plain = |record: protocol::Record| {
        let mut bodies = record.parts.into_iter().map(|(_, _, body)| body);
        let bytes = bodies.find(|body| !body.is_empty()).unwrap_or_default();
        LogRecord { span: record.span, prev: record.prev, bytes }
    };
    Ok(pages.held_log(after, until)?.into_iter().map(plain).collect())
}
