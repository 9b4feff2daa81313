//! Undo pages. The first page of an undo segment holds the logs of one or more transactions.
//!
//! ```text
//! page      38 kind   40 start of the last log's records   42 first free byte
//! segment   56 state   58 last log   86 first log
//! log        0 transaction   16 has deletes   18 start of its records   20 flags   30 next log   32 previous log
//! ```

use crate::error::Result;
use crate::page::bytes::{Page, before};
use crate::page::undo::{FREE_AT, HEADER_END, SEGMENT_HEADER_END, UNDO_TYPE};
use crate::page::{CONTENT_AT, TRAILER_AT, TYPE_AT};

const RECORDS_AT: usize = CONTENT_AT + 2;
const STATE_AT: usize = HEADER_END;
const LAST_LOG_AT: usize = HEADER_END + 2;
const ACTIVE: usize = 1;
/// Offsets in a log's header, and its size before the server adds room for XA.
const HAS_DELETES_AT: usize = 16;
const LOG_RECORDS_AT: usize = 18;
const FLAGS_AT: usize = 20;
const NEXT_LOG_AT: usize = 30;
const PREVIOUS_LOG_AT: usize = 32;
const LOG_HEADER_BYTES: usize = 46;

pub(super) fn create(page: &mut Page<'_>, kind: usize) -> Result<()> {
    let fields =
        [(TYPE_AT, UNDO_TYPE), (CONTENT_AT, kind), (RECORDS_AT, HEADER_END), (FREE_AT, HEADER_END)];
    fields.into_iter().try_for_each(|(at, value)| page.put_short(at, value))
}

pub(super) fn erase_end(page: &mut Page<'_>) -> Result<()> {
    let free = page.short(FREE_AT)?;
    page.fill(free, before(TRAILER_AT, free)?, &[0xff])
}

pub(super) fn begin_log(page: &mut Page<'_>, transaction: u64) -> Result<()> {
    let (log, previous) = (page.short(FREE_AT)?, page.short(LAST_LOG_AT)?);
    if previous != 0 {
        page.put_short(previous + NEXT_LOG_AT, log)?;
    }
    let links = [
        (LAST_LOG_AT, log),
        (log + HAS_DELETES_AT, 1),
        (log + NEXT_LOG_AT, 0),
        (log + PREVIOUS_LOG_AT, previous),
    ];
    links.into_iter().try_for_each(|(at, value)| page.put_short(at, value))?;
    activate(page, log, transaction)
}

pub(super) fn reuse_log(page: &mut Page<'_>, transaction: u64) -> Result<()> {
    activate(page, SEGMENT_HEADER_END, transaction)
}

fn activate(page: &mut Page<'_>, log: usize, transaction: u64) -> Result<()> {
    let records = log + LOG_HEADER_BYTES;
    page.put(log, &transaction.to_be_bytes())?;
    let fields = [
        (RECORDS_AT, records),
        (FREE_AT, records),
        (STATE_AT, ACTIVE),
        (log + LOG_RECORDS_AT, records),
        (log + FLAGS_AT, 0),
    ];
    fields.into_iter().try_for_each(|(at, value)| page.put_short(at, value))
}
