//! Has statements that insert log whole rows, whatever `binlog_row_image` says (rule M19). A `REPLACE` that is logged
//! as an update would otherwise leave out the columns that it has reset to their defaults.

use std::cell::Cell;

use crate::server::symbols::Session;
use crate::server::variables::KNOWN;

/// The values below it are `MINIMAL` and `NOBLOB`.
const FULL: u64 = 2;

thread_local! {
    /// The session's own value, while it is replaced.
    static SAVED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The session is opening the tables of a statement that inserts.
pub(super) fn widen(session: Session) {
    // SAFETY: the value is one word, and belongs to this thread's session.
    let image = unsafe { &mut *KNOWN.binlog_row_image.stored::<u64>(session) };
    if *image < FULL {
        SAVED.set(Some(std::mem::replace(image, FULL)));
    }
}

/// A statement has ended. One that it is part of has chosen its columns already.
pub(super) fn restore(session: Session) {
    if let Some(saved) = SAVED.take() {
        // SAFETY: as in `widen`.
        unsafe { *KNOWN.binlog_row_image.stored(session) = saved };
    }
}
