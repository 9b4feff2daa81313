//! Brings the ledger up to date with the segments that have changed (S38).

use std::sync::MutexGuard;

use super::state::Store;
use crate::compaction::ledger::{Ledger, Row};
use crate::compaction::policy::{self, Frozen, Unflushed};
use crate::index::Index;
use crate::pages::Layers;
use crate::pages::stub::stub;
use crate::sync::lock;

impl Store {
    /// The ledger as of now. The caller holds no segment's index.
    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        let mut ledger = lock(&self.ledger);
        for id in self.changed.take() {
            let row = self.segment(id).ok().map(|segment| self.row(&segment.read_changes()));
            ledger.set(id, row, &self.options);
        }
        ledger
    }

    fn row(&self, index: &Index) -> Row {
        let mark = index.state.low_water;
        // Links are not gone through where nothing can come of it.
        let flushable = if index.bytes > 0 { index.flushable().1 } else { 0 };
        let above =
            Layers::of(&index.files).delta_layers.iter().take_while(|file| file.meta.low >= mark);
        let unsettled = above.fold(index.bytes, |sum, file| sum.saturating_add(file.meta.bytes));
        let frozen = index.frozen_upto().map_or(Frozen::Nothing, |upto| {
            if upto <= mark { Frozen::Settled } else { Frozen::Unsettled }
        });
        let is_stuck = policy::is_stuck(unsettled, &self.options);
        Row {
            unflushed: Unflushed {
                bytes: index.bytes,
                flushable,
                files: index.file_bytes,
                frozen,
                is_stuck,
            },
            memory: index.memory_bytes(),
            freeable: index.in_memory(flushable),
            waiting: index.in_memory(index.waiting_for_peers() + index.waiting_for_clones()),
            has_stub: stub(&index.files).is_some(),
            is_downloading: index.remote_objects > 0,
            has_deletes: flushable > 0 && !index.deletes.is_empty(),
            files_state: (index.files_changes, mark.min(index.flushed)),
        }
    }
}
