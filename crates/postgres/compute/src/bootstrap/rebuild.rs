//! Rebuilds WAL segments from the volume's records, as their writers had them. Pure.

use anyhow::{Context as _, ensure};
use pgwal::build::{Segment, SegmentBuilder};
use pgwal::layout::{page_of, record_start};
use pgwal::{Dialect, Record};
use types::Lsn;
use volume::LogRecord;

use crate::bootstrap::timelines::Lineage;

/// Where a record's stretch of the log begins: before itself, when it follows a record that a crash has cut off.
pub(crate) fn begins(record: &LogRecord) -> Lsn {
    Record::overwrites(&record.bytes).unwrap_or(record.span.start)
}

/// The segments that consecutive records lie in. Bytes before the first record and after the last are zero.
///
/// # Errors
/// When a record is missing, or its bytes are (rule D31).
pub(crate) fn segments(
    lineage: &Lineage,
    (system_id, segment_size): (u64, u32),
    records: &[LogRecord],
) -> anyhow::Result<Vec<Segment>> {
    for pair in records.windows(2) {
        let [before, after] = pair else { continue };
        let follows = after.prev == before.span.start
            && begins(after) == record_start(before.span.end, segment_size);
        ensure!(follows, "between {} and {} a record is missing", before.span, after.span);
    }
    let first = records.first().context("a segment of no records")?;
    let dialect = Dialect::of(&first.bytes).context("a record of an unknown PostgreSQL version")?;
    let (version, first) = (dialect.version, begins(first));
    let mut builder =
        SegmentBuilder::for_version(version, lineage.at(first), system_id, segment_size, first);
    for record in records {
        ensure!(!record.bytes.is_empty(), "no group has the bytes of record {}", record.span);
        builder.set_timeline(lineage.at(record.span.start));
        if begins(record) != record.span.start {
            builder.push_cut_off(record.prev, page_of(record.span.start))?;
        }
        let span = builder.push(&record.bytes);
        ensure!(span == record.span, "record {} was laid out at {span}", record.span);
    }
    Ok(builder.finish())
}
