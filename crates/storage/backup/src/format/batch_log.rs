//! A log object of format 3: the batches that hold a stretch of the volume's log, as the hot logs had them.

use bytes::{BufMut as _, Bytes};
use types::{Lsn, Span};

use super::fields::{Fields, FormatError, check, put_bytes};
use crate::time::Time;

/// See the module's description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchLog {
    /// The record before the first.
    pub after: Span,
    /// End of the last record.
    pub end: Lsn,
    /// The engine's watermark, which covers every record up to the last.
    pub watermark: u64,
    /// The archiver's clock when it had read them all.
    pub archived: Time,
    /// Encoded batches, in each group's order. Each comes with the end of its last part that counts: later ones may
    /// have been truncated since. Parts at or below `after`, or below that end of the group's previous batch, do not
    /// count either.
    pub batches: Vec<(Lsn, Bytes)>,
}

impl BatchLog {
    /// Its content.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let bytes: usize = self.batches.iter().map(|(_, batch)| 12 + batch.len()).sum();
        let mut out = Vec::with_capacity(40 + bytes);
        for number in [self.after.start.0, self.after.end.0, self.end.0, self.watermark] {
            out.put_u64_le(number);
        }
        out.put_i64_le(self.archived.0);
        for (upto, batch) in &self.batches {
            out.put_u64_le(upto.0);
            put_bytes(&mut out, batch);
        }
        out
    }

    /// Reads an object's content, but not the batches in it.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn decode(content: Bytes) -> Result<BatchLog, FormatError> {
        let mut fields = Fields(content);
        let after = Span { start: Lsn(fields.u64()?), end: Lsn(fields.u64()?) };
        let (end, watermark) = (Lsn(fields.u64()?), fields.u64()?);
        let (archived, mut batches) = (Time(fields.u64()?.cast_signed()), Vec::new());
        while !fields.0.is_empty() {
            batches.push((Lsn(fields.u64()?), fields.bytes()?));
        }
        let is_ordered = after.start < after.end && after.end < end;
        check(
            is_ordered && batches.iter().all(|(upto, _)| *upto <= end),
            "its positions disagree",
        )?;
        Ok(BatchLog { after, end, watermark, archived, batches })
    }
}
