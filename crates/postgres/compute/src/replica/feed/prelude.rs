//! The records from which a standby starts at an arbitrary position of the log (D101). Pure.
//!
//! ```text
//! the volume    ... real records ...                   | last record | next record
//! the standby   zeros | checkpoint | locks | snapshot  | filler      | next record
//! ```
//!
//! The filler has the position and length of the volume's last record, so the next real record links to it. These
//! bytes exist only in this standby's `pg_wal`.

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use pgwal::layout::op::{rm, standby, xlog};
use pgwal::layout::{payload_offset, payload_position, record, segment_start};
use pgwal::slru::FIRST_NORMAL_XID;
use pgwal::{CheckPoint, ControlFile, Draft, Segment, SegmentBuilder};
use types::{Lsn, Span};

use crate::ingest::running::Lock;

/// The transactions that are running at the end of the last record.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    /// Oldest first. Subtransactions are listed like the others: each ends with a record that names it.
    pub xids: Vec<u32>,
    pub locks: Vec<Lock>,
}

/// The segments with the prelude to `last`, and its checkpoint: `counters` with their positions filled in.
pub(super) fn build(
    template: &ControlFile,
    counters: &CheckPoint,
    snapshot: &Snapshot,
    last: Span,
) -> anyhow::Result<(Vec<Segment>, CheckPoint)> {
    let (version, size) = (template.version(), template.wal_segment_size);
    let next = counters.next_xid as u32;
    let oldest = snapshot.xids.first().copied().unwrap_or(next);
    let mut checkpoint = CheckPoint { oldest_active_xid: oldest, ..*counters };
    let drafts = |checkpoint: &CheckPoint| {
        [
            draft(rm::XLOG, xlog::CHECKPOINT_ONLINE, checkpoint.encode_for(version).to_vec()),
            draft(rm::STANDBY, standby::LOCK, locks(&snapshot.locks)),
            draft(rm::STANDBY, standby::RUNNING_XACTS, running(&snapshot.xids, oldest, next)),
        ]
    };
    let mut length = 0;
    for draft in drafts(&checkpoint) {
        length += (draft.encode(Lsn::ZERO)?.len() as u64).next_multiple_of(8);
    }
    let first =
        payload_offset(last.start, size).checked_sub(length).context("the log is too short")?;
    // A checkpoint that is its own redo point needs no earlier record in any version.
    checkpoint.redo = payload_position(first, size);
    let (timeline, system_id) = (checkpoint.timeline, template.system_id);
    let mut wal = SegmentBuilder::for_version(version, timeline, system_id, size, checkpoint.redo);
    let mut laid = Span::ZERO;
    for draft in drafts(&checkpoint).into_iter().chain([filler(last, size)?]) {
        laid = wal.push(&draft.encode(laid.start)?);
    }
    ensure!(laid == last, "the filler for {last} was laid out at {laid}");
    Ok((wal.finish(), checkpoint))
}

fn draft(rmid: u8, info: u8, main: Vec<u8>) -> Draft {
    Draft { rmid, info, main: Bytes::from(main), ..Draft::default() }
}

/// `xl_standby_locks`.
fn locks(locks: &[Lock]) -> Vec<u8> {
    [&(locks.len() as u32).to_le_bytes(), locks.as_flattened()].concat()
}

/// `xl_running_xacts`, without subtransactions and not overflowed.
fn running(xids: &[u32], oldest: u32, next: u32) -> Vec<u8> {
    let latest_completed = if next == FIRST_NORMAL_XID { u32::MAX } else { next.wrapping_sub(1) };
    let head = [xids.len() as u32, 0, 0, next, oldest, latest_completed];
    head.iter().chain(xids).flat_map(|word| word.to_le_bytes()).collect()
}

/// A record without effects that takes exactly this stretch of the log.
fn filler(span: Span, segment_size: u32) -> anyhow::Result<Draft> {
    if span.end == segment_start(span.start, segment_size).plus(segment_size.into()) {
        return Ok(draft(rm::XLOG, xlog::SWITCH, Vec::new()));
    }
    let length = payload_offset(span.end, segment_size)
        .saturating_sub(payload_offset(span.start, segment_size));
    let data =
        (length as usize).checked_sub(record::SIZE).context("the last record is too short")?;
    // Up to 255 bytes of main data have a header of two bytes, longer ones of five.
    let main = if data <= 2 + 255 { data.saturating_sub(2) } else { data - 5 };
    Ok(draft(rm::XLOG, xlog::NOOP, vec![0; main]))
}

#[cfg(test)]
mod tests {
    use pgwal::Decoder;
    use pgwal::control_file::CONTROL_VERSION;
    use pgwal::layout::record_start;
    use types::Timeline;

    use super::*;

    const SIZE: u32 = 1 << 20;

    fn template() -> ControlFile {
        let mut file = [0; 296];
        file[8..12].copy_from_slice(&CONTROL_VERSION.to_le_bytes());
        file[228..232].copy_from_slice(&SIZE.to_le_bytes());
        let checksum = crc32c::crc32c(&file[..288]);
        file[288..292].copy_from_slice(&checksum.to_le_bytes());
        ControlFile::decode(&file).expect("valid")
    }

    #[test]
    fn the_prelude_decodes_and_ends_as_the_last_record_does_wherever_that_lies() {
        let counters =
            CheckPoint { next_xid: 9000, timeline: Timeline(3), ..CheckPoint::default() };
        let snapshot = Snapshot { xids: (6000..8100).collect(), locks: vec![[7; 12]; 3] };
        let segment = 5 * u64::from(SIZE);
        let ends =
            [segment - 8216, segment - 24, segment - 8, segment, segment + 48, segment + 8192];
        let lengths = [0, 6, 254, 259, 8200];
        let drafts = lengths.map(|length| draft(rm::XLOG, xlog::NOOP, vec![1; length]));
        for end in ends.map(Lsn) {
            for last in drafts.iter().chain([&draft(rm::XLOG, xlog::SWITCH, Vec::new())]) {
                let mut real = SegmentBuilder::new(Timeline(3), 0, SIZE, end);
                let last = real.push(&last.encode(Lsn(8)).expect("short"));
                assert_eq!(
                    payload_position(payload_offset(end, SIZE), SIZE),
                    record_start(end, SIZE)
                );
                let (wal, checkpoint) =
                    build(&template(), &counters, &snapshot, last).expect("fits");
                let bytes: Vec<u8> = wal.iter().flat_map(|of| of.bytes.clone()).collect();
                let from = checkpoint.redo.bytes_since(wal[0].start) as usize;
                let mut decoder = Decoder::new(checkpoint.redo, None, SIZE, Some(0), None);
                decoder.feed(checkpoint.redo, &bytes[from..]).expect("in order");
                let records = [(); 4].map(|()| decoder.next().expect("valid").expect("whole"));
                assert_eq!((records[0].span.start, records[3].span), (checkpoint.redo, last));
                let running =
                    pgwal::effects(&records[2]).expect("known").running.expect("a snapshot");
                assert_eq!((running.count, running.oldest_running), (2100, 6000));
            }
        }
    }
}
