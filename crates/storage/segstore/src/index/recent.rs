//! A segment's newest batches, kept in memory once its chain has been read.
//!
//! The log is written past the page cache. Without this, a reader that follows the chain closely would cost a disk read
//! for every batch, in the file that commits wait for.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use wire::PackedBatch;

use crate::log::Location;

const BATCHES_MAX: usize = 128;
const BYTES_MAX: usize = 512 << 10;

/// See the module's description.
#[derive(Default)]
pub(crate) struct Recent {
    is_wanted: AtomicBool,
    batches: VecDeque<(Location, PackedBatch)>,
    bytes: usize,
}

impl Recent {
    /// Takes a batch that the log now holds at this location.
    pub(crate) fn push(&mut self, location: Location, batch: &PackedBatch) {
        if !*self.is_wanted.get_mut() {
            return;
        }
        self.bytes += batch.parts().bytes().len();
        self.batches.push_back((location, batch.clone()));
        while (self.batches.len() > BATCHES_MAX || self.bytes > BYTES_MAX)
            && let Some((_, oldest)) = self.batches.pop_front()
        {
            self.bytes -= oldest.parts().bytes().len();
        }
    }

    /// The batch at this location, if it is here. Later batches are kept from now on.
    pub(crate) fn get(&self, location: Location) -> Option<PackedBatch> {
        self.is_wanted.store(true, Ordering::Relaxed);
        self.batches.iter().rev().find(|(at, _)| *at == location).map(|(_, batch)| batch.clone())
    }
}
