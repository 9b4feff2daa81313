//! What a segment holds of its group's chain: how far without a gap (SCL), and what lies beyond.
//!
//! ```text
//!   0 ......... floor ............ scl      gap      island          gap    recent parts
//!   |  settled   | recent parts     |                 (settled)
//! ```
//!
//! A part carries the end of the part before it (`base`), so `base <= held < end` extends what is
//! held. Parts known durable (at or below the VDL) can never be voided: they are *settled*, kept as
//! intervals only. Memory is thus bounded by what the writer may run ahead of the VDL, plus one
//! interval a gap.
//!
//! Batches that simply continue the chain, which is nearly all of them, wait whole in the *tip* until
//! they are settled. They are taken apart only if something else happens first.
//!
//! Invariants: `floor <= scl`; every recent part ends above the floor; the SCL is the end of a part.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

use types::{Epoch, History, Lsn};
use wire::{Batch, PackedBatch, PackedParts, PartMeta};

/// A part as a store remembers it: enough to rebuild the chain at a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldPart {
    /// The epoch that wrote it.
    pub epoch: Epoch,
    /// End of the group's part before it: the batch's `base` for a batch's first part, else the end
    /// of the part before it in the batch.
    pub base: Lsn,
    /// Position, links and sharers.
    pub meta: PartMeta,
}

impl HeldPart {
    /// The parts of a batch.
    pub fn of(batch: &Batch) -> impl Iterator<Item = HeldPart> {
        let bases = std::iter::once(batch.header.base)
            .chain(batch.parts.iter().map(|part| part.meta.span.end));
        let epoch = batch.header.epoch;
        let held = move |(base, meta): (Lsn, PartMeta)| HeldPart { epoch, base, meta };
        bases.zip(batch.parts.iter().map(|part| part.meta.clone())).map(held)
    }

    /// The parts of an encoded batch of this epoch.
    pub fn of_packed(epoch: Epoch, parts: &PackedParts) -> impl Iterator<Item = HeldPart> + use<> {
        let mut cursor = parts.cursor();
        std::iter::from_fn(move || {
            cursor.next().map(|part| HeldPart { epoch, base: part.base, meta: part.meta.clone() })
        })
    }
}

/// Parts of a group from a known point on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TailOf {
    /// End of the last live part at or below the point.
    pub base: Lsn,
    /// Metas of the live parts above it, without a gap.
    pub parts: Vec<PartMeta>,
}

/// One segment's part of the chain.
#[derive(Clone, Debug, Default)]
pub struct Chain {
    /// Complete, and known durable, to here.
    floor: Lsn,
    /// Complete to here.
    scl: Lsn,
    /// Parts at or below here are known durable.
    durable: Lsn,
    /// Settled runs above a gap: base to last end.
    islands: BTreeMap<Lsn, Lsn>,
    /// Parts that may yet be voided, by end.
    recent: BTreeMap<Lsn, HeldPart>,
    /// Batches without a gap up to the SCL, above everything else, each with parts that may be voided.
    tip: VecDeque<Tip>,
}

/// A batch at the end of the chain.
#[derive(Clone, Debug)]
struct Tip {
    epoch: Epoch,
    last: Lsn,
    parts: PackedParts,
}

impl Tip {
    fn of(batch: &PackedBatch) -> Tip {
        Tip { epoch: batch.header().epoch, last: batch.header().last, parts: batch.parts().clone() }
    }

    fn held(&self) -> impl Iterator<Item = HeldPart> + use<> {
        HeldPart::of_packed(self.epoch, &self.parts)
    }
}

impl Chain {
    /// A chain complete to `floor`, the end of a part (or zero).
    #[must_use]
    pub fn new(floor: Lsn) -> Chain {
        Chain { floor, scl: floor, durable: floor, ..Chain::default() }
    }

    /// Every part up to here is held.
    #[must_use]
    pub fn scl(&self) -> Lsn {
        self.scl
    }

    /// Parts that are held beyond a gap, or may yet be voided: what memory is spent on.
    #[must_use]
    pub fn loose(&self) -> usize {
        self.recent.len() + self.islands.len() + self.tip.len()
    }

    /// Whether the live part that ends at `end` is held.
    #[must_use]
    pub fn holds(&self, end: Lsn) -> bool {
        end <= self.scl
            || self.recent.contains_key(&end)
            || self.islands.range(..end).next_back().is_some_and(|(_, last)| *last >= end)
    }

    /// The runs of `batch` that are live under `history` and not held, as far as that is known:
    /// with `trusted` false, what is held may be about to be voided and does not count.
    #[must_use]
    pub fn missing(&self, batch: Batch, history: &History, trusted: bool) -> Vec<Batch> {
        let epoch = batch.header.epoch;
        let wanted = |meta: &PartMeta| {
            history.is_live(epoch, meta.span.start) && !(trusted && self.holds(meta.span.end))
        };
        if batch.parts.iter().all(|part| wanted(&part.meta)) {
            return if batch.parts.is_empty() { Vec::new() } else { vec![batch] };
        }
        let mut runs: Vec<Batch> = Vec::new();
        let mut base = batch.header.base;
        for part in batch.parts {
            let end = part.meta.span.end;
            if wanted(&part.meta) {
                match runs.last_mut().filter(|run| run.header.last == base) {
                    Some(run) => {
                        run.header.last = end;
                        run.parts.push(part);
                    }
                    None => {
                        let header = wire::BatchHeader { base, last: end, ..batch.header.clone() };
                        runs.push(Batch { header, parts: vec![part] });
                    }
                }
            }
            base = end;
        }
        runs
    }

    /// End of the last part held, with or without a gap before it.
    pub(crate) fn highest(&self) -> Lsn {
        let recent = self.recent.last_key_value().map(|(end, _)| *end);
        let island = self.islands.last_key_value().map(|(_, last)| *last);
        self.scl.max(recent.max(island).unwrap_or(Lsn::ZERO))
    }

    /// Adds a batch of live parts.
    pub(crate) fn insert_batch(&mut self, batch: &PackedBatch) {
        let tip = Tip::of(batch);
        if batch.header().base != self.scl || self.highest() != self.scl {
            return self.insert(tip.held());
        }
        self.scl = tip.last;
        self.tip.push_back(tip);
        self.settle(self.durable);
    }

    /// Lists the parts of the tip one by one.
    fn unpack_tip(&mut self) {
        if self.tip.is_empty() {
            return;
        }
        for tip in std::mem::take(&mut self.tip) {
            self.recent.extend(tip.held().map(|part| (part.meta.span.end, part)));
        }
        self.settle(self.durable);
    }

    /// Adds live parts; those held already are ignored.
    pub fn insert(&mut self, parts: impl IntoIterator<Item = HeldPart>) {
        self.unpack_tip();
        for part in parts {
            if !self.holds(part.meta.span.end) {
                self.recent.insert(part.meta.span.end, part);
            }
        }
        self.extend();
        self.settle(self.durable);
    }

    /// Everything at or below `durable` is durable at the quorum, and never voided again.
    pub fn settle(&mut self, durable: Lsn) {
        self.durable = self.durable.max(durable);
        while self.tip.pop_front_if(|tip| tip.last <= self.durable).is_some() {}
        self.floor = self.floor.max(self.scl.min(self.durable_end()));
        while let Some(first) = self.recent.first_entry() {
            let part = first.get();
            if part.meta.span.end > self.durable {
                break;
            }
            if part.meta.span.end > self.scl {
                let (base, end) = (part.base, part.meta.span.end);
                match self.islands.range_mut(..=base).next_back().filter(|i| *i.1 >= base) {
                    Some((_, last)) => *last = end.max(*last),
                    None => drop(self.islands.insert(base, end)),
                }
            }
            first.remove();
        }
        while let Some(first) =
            self.islands.first_entry().filter(|island| *island.get() <= self.scl)
        {
            first.remove();
        }
    }

    /// End of the last held part without a gap that is known durable.
    fn durable_end(&self) -> Lsn {
        if self.scl <= self.durable {
            return self.scl;
        }
        // The part that crosses the durable point names the end of the one before it.
        let crossing = self.recent.range((Excluded(self.durable), Unbounded)).next();
        let tip = || self.tip.front().map(|tip| tip.parts.base());
        crossing.map(|(_, part)| part.base).or_else(tip).unwrap_or(self.floor)
    }

    /// The segment's files hold every part up to `end`, the end of a durable part.
    pub fn raise_floor(&mut self, end: Lsn) {
        self.unpack_tip();
        self.durable = self.durable.max(end);
        self.floor = self.floor.max(end);
        self.scl = self.scl.max(end);
        self.recent.retain(|last, _| *last > end);
        self.extend();
        self.settle(self.durable);
    }

    /// Drops what `history` voids.
    pub fn void(&mut self, history: &History) {
        self.unpack_tip();
        self.recent.retain(|_, part| history.is_live(part.epoch, part.meta.span.start));
        self.scl = self.floor;
        self.extend();
    }

    fn extend(&mut self) {
        self.scl = self.reach(self.scl);
    }

    /// Every part above `from`, the end of a part, is held up to here; from the SCL on if `from` is below it.
    #[must_use]
    pub fn reach(&self, from: Lsn) -> Lsn {
        let mut at = from.max(self.scl);
        while let Some(end) = self.next_after(at) {
            at = end;
        }
        at
    }

    /// How far one recent part or island extends a chain complete to `at`.
    fn next_after(&self, at: Lsn) -> Option<Lsn> {
        let recent = self.recent.range((Excluded(at), Unbounded)).next();
        let linked = recent.filter(|(_, part)| part.base <= at).map(|(end, _)| *end);
        linked.or_else(|| {
            self.islands.range(..=at).next_back().map(|(_, last)| *last).filter(|last| *last > at)
        })
    }

    /// The parts live under `history` that end above `after`; the error is how far parts are no
    /// longer listed one by one.
    pub(crate) fn tail(&self, history: &History, after: Lsn) -> Result<TailOf, Lsn> {
        if !self.tip.is_empty() {
            let mut unpacked = self.clone();
            unpacked.unpack_tip();
            return unpacked.tail(history, after);
        }
        if after < self.floor {
            return Err(self.floor);
        }
        let mut tail = TailOf { base: self.floor, parts: Vec::new() };
        let mut at = self.floor;
        while let Some(end) = self.next_after(at) {
            match self.recent.get(&end) {
                Some(part) if !history.is_live(part.epoch, part.meta.span.start) => break,
                Some(part) if end > after => tail.parts.push(part.meta.clone()),
                None if end > after => return Err(end),
                _ => tail.base = end,
            }
            at = end;
        }
        Ok(tail)
    }

    /// Checks the chain against itself; for tests and the simulator.
    ///
    /// # Panics
    /// When an invariant does not hold.
    pub fn invariants(&self) {
        assert!(self.floor <= self.scl);
        let mut at = self.scl;
        for tip in self.tip.iter().rev() {
            assert!(tip.last == at && at > self.durable && self.highest() == self.scl);
            at = tip.parts.base();
        }
        assert!(self.floor <= at);
        for (end, part) in &self.recent {
            assert!(*end > self.floor && *end > self.durable && *end == part.meta.span.end);
            assert!(part.base <= part.meta.span.start && part.meta.span.start < *end);
        }
        for (base, last) in &self.islands {
            assert!(base < last && *last <= self.durable && *last > self.scl);
        }
        assert_eq!(self.next_after(self.scl), None, "the SCL stops at a gap");
    }
}
