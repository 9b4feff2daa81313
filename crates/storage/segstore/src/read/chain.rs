//! Reading a segment's batches back from the log, in chain order.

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
        let segment = self.segment(id)?;
        let mut tries = 0;
        'again: loop {
            tries += 1;
            let runs: Vec<(Run, Option<PackedBatch>)> = {
                let index = segment.read();
                if after < index.floor() {
                    return Ok(Chain::Forgotten(index.floor()));
                }
                let runs = index.chain(after, upto, bytes_max).into_iter();
                runs.map(|run| (run, index.recent.get(run.location))).collect()
            };
            let mut batches = Vec::with_capacity(runs.len());
            for (run, recent) in &runs {
                let recent = recent.as_ref().map(|packed| Ok(live_parts(packed, run)));
                match recent.unwrap_or_else(|| self.read_run(id, run)) {
                    Ok(batch) => batches.push(batch),
                    // The file may have been recycled under the read: then the run has moved.
                    Err(_) if tries < TRIES && !segment.read().has_run(run) => continue 'again,
                    Err(error) => {
                        self.lives.note_damage(run.location.life, error.to_string());
                        return Err(error);
                    }
                }
            }
            return Ok(Chain::Batches(batches));
        }
    }

    /// Reads one batch back from the log, live parts only.
    pub(crate) fn read_run(&self, id: SegmentId, run: &Run) -> Result<Batch, StoreError> {
        let damaged = |why: String| StoreError::Damaged {
            what: format!(
                "batch of segment {id} in log generation {} at offset {}",
                run.location.life, run.location.offset
            ),
            why,
        };
        let payload = self.read_entry(run.location)?.payload;
        let packed = PackedBatch::parse(payload).map_err(|error| damaged(error.to_string()))?;
        let header = packed.header();
        if header.segment != id || header.base != run.base || header.epoch != run.epoch {
            return Err(damaged("found a different batch at that offset".to_owned()));
        }
        Ok(live_parts(&packed, run))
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

fn live_parts(packed: &PackedBatch, run: &Run) -> Batch {
    let mut batch = packed.unpack();
    batch.parts.retain(|part| part.meta.span.end <= run.last);
    batch.header.last = run.last;
    batch
}
