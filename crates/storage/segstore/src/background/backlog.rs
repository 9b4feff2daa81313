//! Measuring the flush backlog, and deciding when appends must wait for it (S19, S27).

use std::sync::Arc;

use types::SegmentId;

use crate::compaction::policy::{self, Unflushed};
use crate::compaction::pressure::Pressure;
use crate::pages::Layers;
use crate::pages::stub::stub;
use crate::segment::Segment;
use crate::store::Store;

impl Store {
    /// Whether background work, or what peers are to bring, is so far behind that appending should wait for
    /// it: memory and log have no other bound. What waits only for a durable point never makes it so: appending is
    /// what brings that.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.pressure(&self.all_segments()).is_behind()
    }

    /// Whether flushes are so far behind that parts from peers should wait, too.
    #[must_use]
    pub fn is_flush_behind(&self) -> bool {
        self.pressure(&self.all_segments()).is_flush_behind()
    }

    /// How near appends are to waiting for flushes or merges, from zero to one.
    #[must_use]
    pub fn backlog(&self) -> f64 {
        self.pressure(&self.all_segments()).level().max(self.throttle.pile())
    }

    /// Whether the last unit of background work found so much to do that it should not rest.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        self.throttle.is_urgent()
    }

    /// Whether parts that wait here could go to page files if peers sent those before them. While files are copied
    /// from a peer they could not.
    #[must_use]
    pub fn is_severed(&self, id: SegmentId) -> bool {
        let severed = |segment: Arc<Segment>| {
            let index = segment.read();
            !index.is_replaced() && index.waiting_for_peers() > 0
        };
        self.segment(id).is_ok_and(severed)
    }

    /// How full the share of unflushed log is.
    pub(super) fn pressure(&self, segments: &[Arc<Segment>]) -> Pressure {
        let (mut bytes, mut is_downloading) = (self.images.bytes(), false);
        for segment in segments {
            let index = segment.read();
            bytes += index.memory_bytes();
            is_downloading |= stub(&index.files).is_some();
        }
        if is_downloading {
            bytes += self.options.download_bytes();
        }
        Pressure::new(bytes, self.options.backlog_bytes_max(), || {
            let sizes = |segment: &Arc<Segment>| {
                let index = segment.read();
                let waiting = index.waiting_for_peers() + index.waiting_for_clones();
                (index.in_memory(index.flushable().1), index.in_memory(waiting))
            };
            segments.iter().map(sizes).collect()
        })
    }
}

/// How far a segment's delta layers have piled up: zero up to 24 of them, and one from 48 on (S19).
pub(crate) fn pile(segment: &Segment) -> f64 {
    let files = Arc::clone(&segment.read().files);
    let layers = Layers::of(&files).delta_layers.len() as f64;
    (layers / (2 * policy::DELTA_LAYERS_MAX) as f64 - 1.0).clamp(0.0, 1.0)
}

/// How many steps of merging go before the next flush: more for a higher pile, and fewer as memory fills.
pub(super) fn merge_steps_owed(pile: f64, pressure: &Pressure) -> usize {
    const STEPS_MAX: f64 = 72.0;
    if pile < 1.0 { (STEPS_MAX * pile * (1.0 - pressure.level())) as usize } else { usize::MAX }
}

/// What a flush of this segment would take, if its deletions free so many bytes.
pub(super) fn unflushed(segment: &Segment, frees: u64) -> Unflushed {
    let index = segment.read();
    // Links are not gone through where nothing can come of it.
    let flushable = if index.bytes > 0 { index.flushable().1 } else { 0 };
    let files = index.files.iter().map(|file| file.meta.bytes).sum();
    Unflushed { bytes: index.bytes, flushable, frees, files }
}
