//! Rebuilds WAL segments from the volume's records, as their writers had them. Pure.
//!
//! - D172: the pieces of a large record that its writer never finished become `NOOP` records, one each. The next
//!   writer's checkpoint links to the last of them.

use std::ops::Range;

use anyhow::{Context as _, ensure};
use pgwal::build::{Segment, SegmentBuilder};
use pgwal::large::Piece;
use pgwal::layout::op::{rm, xlog};
use pgwal::layout::{page_of, record as header, record_start};
use pgwal::{Dialect, Draft, Record};
use types::Lsn;
use volume::LogRecord;

use crate::bootstrap::timelines::Lineage;

/// A record's header and the header of its long main data.
const NOOP_HEADERS: usize = header::SIZE + 5;

/// Where a record's stretch of the log begins: before itself, when it follows a record that a crash has cut off.
pub(crate) fn begins(record: &LogRecord) -> Lsn {
    Record::overwrites(&record.bytes).unwrap_or(record.span.start)
}

/// The piece of a large WAL record that a record of the volume is, if it is one.
pub(crate) fn piece(record: &LogRecord) -> Option<Piece> {
    Piece::of(&record.bytes).map(|(piece, _)| piece)
}

/// What a record links to in the WAL. After a large record that is its start, whereas `prev` is its last piece.
pub(crate) fn wal_link(record: &LogRecord) -> Lsn {
    let written = record.bytes.get(header::PREV..).and_then(|rest| rest.first_chunk());
    match piece(record) {
        Some(piece) if piece.is_first() => piece.record.prev,
        Some(_) => record.prev,
        None => written.map_or(record.prev, |bytes| Lsn(u64::from_le_bytes(*bytes))),
    }
}

/// Whether a new timeline has begun before the end of a piece's record, which then never got its last piece.
pub(crate) fn is_unfinished(lineage: &Lineage, piece: &Piece) -> bool {
    lineage.at(piece.record.start) != lineage.at(Lsn(piece.record.end().0 - 1))
}

/// Appends one of the volume's records to the WAL. `is_unfinished` matters only for a piece.
///
/// # Errors
/// When it does not lie where it says.
pub(crate) fn append(
    wal: &mut SegmentBuilder,
    record: &LogRecord,
    is_unfinished: bool,
) -> anyhow::Result<()> {
    ensure!(record.bytes.len() >= header::SIZE, "no group has the bytes of record {}", record.span);
    if begins(record) != record.span.start {
        wal.push_cut_off(wal_link(record), page_of(record.span.start))?;
    }
    let span = match Piece::of(&record.bytes) {
        None => wal.push(&record.bytes),
        Some((_, bytes)) if is_unfinished => {
            let main = vec![0; bytes.len().saturating_sub(NOOP_HEADERS)].into();
            let noop = Draft { rmid: rm::XLOG, info: xlog::NOOP, main, ..Draft::default() };
            wal.push(&noop.encode(wal_link(record))?)
        }
        Some((piece, bytes)) => wal.push_piece(&piece, bytes),
    };
    ensure!(span == record.span, "record {} was laid out at {span}", record.span);
    Ok(())
}

/// The segments that begin in `wanted` and that consecutive records lie in. Bytes before the first record and after
/// the last are zero.
///
/// # Errors
/// When a record is missing, or its bytes are (rule D31).
pub(crate) fn segments(
    lineage: &Lineage,
    (system_id, segment_size): (u64, u32),
    records: &[LogRecord],
    wanted: Range<Lsn>,
) -> anyhow::Result<Vec<Segment>> {
    // The lineage does not know yet of a timeline whose checkpoint is among the records.
    let mut interrupted = Vec::new();
    for pair in records.windows(2) {
        let [before, after] = pair else { continue };
        let follows = after.prev == before.span.start
            && begins(after) == record_start(before.span.end, segment_size);
        ensure!(follows, "between {} and {} a record is missing", before.span, after.span);
        if let Some(open) = piece(before).filter(|before| !before.is_last())
            && piece(after).is_none_or(|after| after.record != open.record)
        {
            interrupted.push(open.record);
        }
    }
    let first = records.first().context("a segment of no records")?;
    let dialect = Dialect::of(&first.bytes).context("a record of an unknown PostgreSQL version")?;
    let (version, first) = (dialect.version, begins(first));
    let mut builder =
        SegmentBuilder::for_version(version, lineage.at(first), system_id, segment_size, first);
    builder.keep_only(wanted);
    for record in records {
        builder.set_timeline(lineage.at(record.span.start));
        let is_unfinished = piece(record).is_some_and(|piece| {
            interrupted.contains(&piece.record) || is_unfinished(lineage, &piece)
        });
        append(&mut builder, record, is_unfinished)?;
    }
    Ok(builder.finish())
}

#[cfg(test)]
mod tests;
