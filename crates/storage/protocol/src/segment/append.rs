//! The log: a writer's batches are checked, persisted, and acknowledged with the SCL.
//!
//! A well-formed batch of the epoch in force is never refused (DESIGN 5): a batch beyond a gap is
//! kept, unless files are about to be copied; one held already is acknowledged again.

use types::{Epoch, Lsn};
use wire::{Batch, BatchHeader, PackedBatch, Refusal};

use super::{Asker, Input, LogEntry, Output, Pending, Segment, Waiting};
use crate::rules::Rules;

impl<R: Rules> Segment<R> {
    /// As [`Input::Append`], without taking the batch apart when all of it is new.
    ///
    /// If a number is returned, it stands for an [`Output::Persist`] of the whole batch that comes before
    /// everything that this call added to `out`.
    #[must_use]
    pub fn append_packed(
        &mut self,
        from: Asker,
        batch: &PackedBatch,
        out: &mut Vec<Output>,
    ) -> Option<u64> {
        let header = batch.header();
        let is_new = !batch.parts().is_empty()
            && header.epoch == self.accepted.history.last_epoch()
            && self.admit_header(header).is_ok()
            && self.chain.highest() <= header.base;
        if !is_new || !R::REPLY_AFTER_PERSISTED {
            self.handle(Input::Append { from, batch: batch.unpack() }, out);
            return None;
        }
        self.hear(header.vdl, header.low_water, header.watermark, out);
        let seq = self.is_of_use(header.base, header.last).then(|| {
            self.issued += 1;
            self.pending.push_back((self.issued, Pending::Packed(batch.clone())));
            self.issued
        });
        self.later(Waiting::Ack { to: from, epoch: header.epoch }, out);
        self.progress(out);
        seq
    }

    pub(super) fn on_append(&mut self, from: Asker, batch: Batch, out: &mut Vec<Output>) {
        if let Err(refusal) = self.admit(&batch) {
            return self.refuse(from, refusal, out);
        }
        let header = &batch.header;
        let epoch = header.epoch;
        if epoch == self.accepted.history.last_epoch() {
            if batch.parts.is_empty() {
                self.gossip.hear_announcement(epoch, header.base);
            }
            self.hear(header.vdl, header.low_water, header.watermark, out);
        }
        let (base, last) = (header.base, header.last);
        if self.is_of_use(base, last) {
            for run in self.missing(batch) {
                self.persist(LogEntry::Batch(run), out);
            }
        }
        self.later(Waiting::Ack { to: from, epoch }, out);
    }

    /// Before it is known what a copy of files brings, only what leads on from what is held: all else would wait in
    /// memory, and peers have it later.
    fn is_of_use(&mut self, base: Lsn, last: Lsn) -> bool {
        let linked = self.chain.reach(self.gossip.linked);
        if base > linked {
            return !self.gossip.is_in_the_dark();
        }
        self.gossip.linked = linked.max(last);
        true
    }

    /// The runs of a batch that are to be persisted.
    pub(super) fn missing(&self, batch: Batch) -> Vec<Batch> {
        let trusted = self.durable.history == self.accepted.history;
        self.chain.missing(batch, &self.accepted.history, trusted)
    }

    fn admit(&self, batch: &Batch) -> Result<(), Refusal> {
        let header = &batch.header;
        self.admit_header(header)?;
        check_links(batch).map_err(|what| Refusal::Malformed(format!("batch {header:?}: {what}")))
    }

    fn admit_header(&self, header: &BatchHeader) -> Result<(), Refusal> {
        if header.segment != self.id() {
            return Err(Refusal::NoSegment(header.segment));
        }
        if !self.gossip.knows_peers() {
            return Err(Refusal::Hydrating(self.id()));
        }
        if R::CHECK_EPOCH {
            self.admit_epoch(header.epoch)?;
        }
        Ok(())
    }

    /// Only the writer of the epoch that is sealed *and* adopted here may append (rule V3).
    fn admit_epoch(&self, epoch: Epoch) -> Result<(), Refusal> {
        let current = self.accepted.sealed;
        if epoch < current {
            return Err(Refusal::Fenced { asked: epoch, current });
        }
        if epoch > current || self.accepted.history.last_epoch() != epoch {
            return Err(Refusal::NotAdopted { epoch });
        }
        Ok(())
    }
}

/// Whether a batch's parts ascend from its base to its last.
pub(super) fn check_links(batch: &Batch) -> Result<(), &'static str> {
    let mut at = batch.header.base;
    for part in &batch.parts {
        let span = part.meta.span;
        if span.start < at || span.end <= span.start {
            return Err("parts do not ascend");
        }
        at = span.end;
    }
    if at == batch.header.last { Ok(()) } else { Err("the last part does not end it") }
}
