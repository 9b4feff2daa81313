//! The body of a record that holds one of MySQL's mini-transactions. It has the layout of [`crate::body`], with a tag
//! of its own, because the two servers' records cannot be told apart by their bytes.

use crate::body::{assemble, split};

const TAG: u8 = 5;

/// The bytes, with a time in microseconds since 1970 if one is given.
#[must_use]
pub fn encode(end_lsn: u64, records: &[u8], time: Option<u64>) -> Vec<u8> {
    assemble(time, TAG, end_lsn, records)
}

/// The LSN at the end of the mini-transaction, and its records. `None` for any other body.
#[must_use]
pub fn decode(body: &[u8]) -> Option<(u64, &[u8])> {
    let (tag, end_lsn, records) = split(body)?;
    (tag == TAG).then_some((end_lsn, records))
}
