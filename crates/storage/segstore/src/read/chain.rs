//! Reading a segment's batches back from the log, in chain order.

use std::fmt::Display;

use bytes::Bytes;
use types::{Lsn, SegmentId};
use wire::{Batch, PackedBatch};

use crate::codec::{Malformed, Reader};
use crate::error::StoreError;
use crate::index::Run;
use crate::log::sealed::open;
use crate::log::unit::{self, ENTRY_HEADER, Entry, Location};
use crate::store::{Chain, Store};

/// Runs that changed place while they were being read are looked up again, so often at most.
const TRIES: usize = 4;

impl Store {
    /// Live batches that hold the parts with ends in `(after, upto]`, up to about `bytes_max` (at
    /// least one batch), without gap. The first may begin before `after`.
    ///
    /// # Errors
    /// Damaged, or no such segment.
    pub fn read_chain(
        &self,
        segment: SegmentId,
        after: Lsn,
        upto: Lsn,
        bytes_max: usize,
    ) -> Result<Chain, StoreError> {
        self.chain(segment, after, upto, bytes_max)
    }

    /// Bytes of the hot log, of all segments, from the file that has this one's next batch on; zero without such a batch.
    #[must_use]
    pub fn log_bytes_since(&self, segment: SegmentId, after: Lsn) -> u64 {
        let next = self
            .segment(segment)
            .ok()
            .and_then(|segment| segment.read().chain(after, Lsn::MAX, 0).pop());
        next.map_or(0, |run| self.lives.bytes_from(run.location.life))
    }

    pub(crate) fn chain(
        &self,
        id: SegmentId,
        after: Lsn,
        upto: Lsn,
        bytes_max: usize,
    ) -> Result<Chain, StoreError> {
        let decode = |run: &Run, recent: Option<&PackedBatch>| match recent {
            Some(packed) => Ok(live_parts(packed, run)),
            None => self.read_run(id, run),
        };
        match self.read_runs(id, (after, upto), bytes_max, decode) {
            Err(StoreError::Forgotten { horizon }) => Ok(Chain::Forgotten(horizon)),
            read => read.map(Chain::Batches),
        }
    }

    /// As [`Store::read_chain`], with the batches encoded as the log has them. Only one that was truncated is decoded.
    ///
    /// # Errors
    /// Forgotten, damaged, or no such segment.
    #[doc(hidden)]
    pub fn read_packed_chain(
        &self,
        id: SegmentId,
        (after, upto): (Lsn, Lsn),
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.read_runs(id, (after, upto), bytes_max, |run, recent| {
            let (last, encoded) = match recent {
                Some(packed) => (packed.header().last, packed.encoded().clone()),
                None => self.read_encoded(id, run)?,
            };
            if last == run.last {
                return Ok(encoded);
            }
            let packed = PackedBatch::parse(encoded).map_err(|why| damaged(id, run, &why))?;
            Ok(live_parts(&packed, run).encode())
        })
    }

    /// What `read` makes of each run, given its batch if that is in memory.
    fn read_runs<T>(
        &self,
        id: SegmentId,
        (after, upto): (Lsn, Lsn),
        bytes_max: usize,
        read: impl Fn(&Run, Option<&PackedBatch>) -> Result<T, StoreError>,
    ) -> Result<Vec<T>, StoreError> {
        let segment = self.segment(id)?;
        let mut tries = 0;
        'again: loop {
            tries += 1;
            let runs: Vec<(Run, Option<PackedBatch>)> = {
                let index = segment.read();
                if after < index.floor() {
                    return Err(StoreError::Forgotten { horizon: index.floor() });
                }
                let runs = index.chain(after, upto, bytes_max).into_iter();
                runs.map(|run| (run, index.recent.get(run.location))).collect()
            };
            let mut batches = Vec::with_capacity(runs.len());
            for (run, recent) in &runs {
                match read(run, recent.as_ref()) {
                    Ok(batch) => batches.push(batch),
                    // The file may have been recycled under the read: then the run has moved.
                    Err(_) if tries < TRIES && !segment.read().has_run(run) => continue 'again,
                    Err(error) => {
                        self.lives.note_damage(run.location.life, error.to_string());
                        return Err(error);
                    }
                }
            }
            return Ok(batches);
        }
    }

    /// Reads one batch back from the log, live parts only.
    pub(crate) fn read_run(&self, id: SegmentId, run: &Run) -> Result<Batch, StoreError> {
        let (_, encoded) = self.read_encoded(id, run)?;
        let packed = PackedBatch::parse(encoded).map_err(|why| damaged(id, run, &why))?;
        Ok(live_parts(&packed, run))
    }

    /// One batch from the log with its checksums checked, and the end of its last part, live or not.
    fn read_encoded(&self, id: SegmentId, run: &Run) -> Result<(Lsn, Bytes), StoreError> {
        let encoded = self.read_entry(run.location)?.payload;
        let header = PackedBatch::check(encoded.clone()).map_err(|why| damaged(id, run, &why))?;
        if header.segment != id || header.base != run.base || header.epoch != run.epoch {
            return Err(damaged(id, run, &"found a different batch at that offset"));
        }
        Ok((header.last, encoded))
    }

    /// Reads one entry back from the log, decrypted. The unit's checksum is not looked at: the caller
    /// checks the payload, and that it is the one expected.
    pub(crate) fn read_entry(&self, location: Location) -> Result<Entry, StoreError> {
        let damaged = |Malformed(why)| StoreError::Damaged {
            what: format!("log generation {} at offset {}", location.life, location.offset),
            why: why.to_owned(),
        };
        let file = self.lives.get(location.life);
        let file = file.ok_or_else(|| damaged(Malformed("its file is missing")))?;
        let mut raw = vec![0; ENTRY_HEADER + location.length as usize];
        file.file.read_at(location.offset - ENTRY_HEADER as u64, &mut raw)?;
        let (segment, kind, _) = unit::entry_header(&mut Reader::new(&raw)).map_err(damaged)?;
        let entry = Entry { segment, kind, payload: Bytes::from(raw).slice(ENTRY_HEADER..) };
        open(&self.keys, entry).ok_or_else(|| damaged(Malformed("entry fails authentication")))
    }
}

fn damaged(id: SegmentId, run: &Run, why: &dyn Display) -> StoreError {
    let Location { life, offset, .. } = run.location;
    let what = format!("batch of segment {id} in log generation {life} at offset {offset}");
    StoreError::Damaged { what, why: why.to_string() }
}

fn live_parts(packed: &PackedBatch, run: &Run) -> Batch {
    let mut batch = packed.unpack();
    batch.parts.retain(|part| part.meta.span.end <= run.last);
    batch.header.last = run.last;
    batch
}
