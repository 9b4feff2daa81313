//! Finds the changes that a logical slot has yet to deliver, in the log that its volume holds.
//!
//! The answer errs towards "undelivered": it knows nothing of publications or of the plugin's filters.

use std::collections::BTreeSet;

use pgwal::Record;
use pgwal::effects::XactKind;
use pgwal::large::Piece;
use pgwal::layout::op::{heap, heap_flags, heap2, rm};
use pgwal::layout::record as header;
use pgwal::slot::SlotFile;
use protocol::holds::{HoldError, Scan};
use types::Lsn;

use crate::ingest::payload::is_carrier;
use crate::slots::wal::held_records;

/// Log that is in memory at once.
const CHUNK_BYTES: u64 = 8 << 20;
/// System catalogs, whose changes are not decoded, have lower file numbers until they are rewritten.
const FIRST_USER_RELATION: u32 = 16_384;
/// Where `xl_logical_message` says whether it is transactional.
const TRANSACTIONAL_AT: usize = 4;

/// The position of something in the log up to `end` that the slot has to send after `confirmed`. `progress` is told how
/// far the log has been read.
pub(crate) fn undelivered(
    pages: &mut impl Scan<Error = anyhow::Error>,
    slot: &SlotFile,
    (confirmed, end): (Lsn, Lsn),
    progress: &dyn Fn(Lsn) -> anyhow::Result<()>,
) -> anyhow::Result<Option<Lsn>> {
    // What a transaction has changed may lie far back, so that is read only if any has ended.
    let any = Search { slot, confirmed, changed: None }.run(pages, (confirmed, end), progress)?;
    let Some(restart) = slot.restart().filter(|_| any.is_some()) else { return Ok(any) };
    let mut exact = Search { slot, confirmed, changed: Some(BTreeSet::new()) };
    match exact.run(pages, (restart, end), progress) {
        Err(error) if error.is::<HoldError>() => Ok(any),
        found => found,
    }
}

struct Search<'a> {
    slot: &'a SlotFile,
    confirmed: Lsn,
    /// The running transactions that have changes for the slot. Without the set, each may have some.
    changed: Option<BTreeSet<u32>>,
}

impl Search<'_> {
    fn run(
        &mut self,
        pages: &mut impl Scan<Error = anyhow::Error>,
        (mut from, end): (Lsn, Lsn),
        progress: &dyn Fn(Lsn) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<Lsn>> {
        while from < end {
            progress(from)?;
            for held in held_records(pages, from, from.plus(CHUNK_BYTES).min(end))? {
                from = held.span.end;
                if !held.bytes.is_empty()
                    && self.makes_output(&Record::parse(held.span, held.bytes)?)?
                    && held.span.start >= self.confirmed
                {
                    return Ok(Some(held.span.start));
                }
            }
        }
        Ok(None)
    }

    /// Whether the decoder sends something when it reaches this record.
    fn makes_output(&mut self, record: &Record) -> anyhow::Result<bool> {
        if let Some((piece, bytes)) = Piece::of(&record.bytes) {
            // Pieces are held as `NOOP`s, so every large record counts. The first one has the record's own header.
            let xid = bytes.get(header::XID..).and_then(|rest| rest.first_chunk::<4>());
            if piece.is_first()
                && let (Some(changed), Some(xid)) = (&mut self.changed, xid)
            {
                changed.insert(u32::from_le_bytes(*xid));
            }
            return Ok(piece.is_last());
        }
        if record.rmid == rm::XACT {
            return self.ends_changes(record);
        }
        if !is_change(record, self.slot.database()) {
            return Ok(false);
        }
        if let Some(changed) = &mut self.changed {
            changed.insert(record.xid);
        }
        Ok(record.rmid == rm::LOGICALMSG && record.main.get(TRANSACTIONAL_AT) == Some(&0))
    }

    fn ends_changes(&mut self, record: &Record) -> anyhow::Result<bool> {
        let Some(xact) = pgwal::effects(record)?.xact else { return Ok(false) };
        let is_sent =
            xact.kind.is_commit() || (self.slot.is_two_phase() && xact.kind != XactKind::Abort);
        let Some(changed) = &mut self.changed else { return Ok(is_sent) };
        let mut has_changes = false;
        for xid in xact.subxacts.iter().chain([&xact.xid]) {
            has_changes |=
                if xact.kind.is_end() { changed.remove(xid) } else { changed.contains(xid) };
        }
        Ok(is_sent && has_changes)
    }
}

/// Whether a record changes a user's table in this database, or is a user's message there.
fn is_change(record: &Record, database: u32) -> bool {
    let names_database = record.main.starts_with(&database.to_le_bytes());
    match (record.rmid, record.op() & heap_flags::OP_MASK) {
        (rm::HEAP, heap::INSERT | heap::UPDATE | heap::HOT_UPDATE | heap::DELETE)
        | (rm::HEAP2, heap2::MULTI_INSERT) => record.block(0).is_some_and(|block| {
            block.rel.database == database && block.rel.relation >= FIRST_USER_RELATION
        }),
        (rm::HEAP, heap::TRUNCATE) => names_database,
        (rm::LOGICALMSG, _) => names_database && !is_carrier(record),
        _ => false,
    }
}
