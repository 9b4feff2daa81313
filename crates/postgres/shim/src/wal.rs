//! The log: writes are counted, flushes wait for the quorum (rule R1).

use seam::Flush;

use crate::table::Wal;
use crate::{driver, process, replay};

/// A write of this size is part of a load.
const BULK_BYTES: u64 = 64 << 10;

/// After a write to the log at `offset` of its file: counts it (rule H1).
pub fn wrote(wal: Wal, offset: u64, result: isize) -> isize {
    let Ok(bytes @ 1..) = u64::try_from(result) else { return result };
    process::quietly(|| {
        // Without a board the segment could not have been opened.
        if let Ok(board) = process::board() {
            let end = wal.start.saturating_add(offset).saturating_add(bytes);
            board.wal_written(end, wal.timeline);
            // A paced load leaves in small steps rather than with the next flush (rule L100).
            if bytes >= BULK_BYTES && board.bulk_pace().is_limited() {
                driver::ring();
            }
        }
        if wal.synchronous {
            flush();
        }
    });
    result
}

/// Waits until everything written to the log is durable. Returns only then.
///
/// A replica's log is durable already, but for what it writes itself: once an operator has promoted it by hand
/// (`pg_promote()`, `pg_ctl promote`) it would promise what nobody keeps.
pub fn flush() {
    if replay::has_left_recovery() {
        driver::complain(
            b"sixfold: this replica was promoted outside Sixfold and will be restarted; the writer is unaffected. \
              To change writers use `sixfold failover`\n",
        );
        driver::stop_server();
    }
    process::quietly(|| match process::board().map(|board| board.flush(driver::ring)) {
        Ok(Flush::Durable) => {}
        Ok(Flush::Fenced) => driver::stop(),
        // Cannot be: a WAL segment is opened only with a board. But never report success.
        Err(_errno) => driver::stop(),
    });
}
