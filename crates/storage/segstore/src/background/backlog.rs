//! Measuring the flush backlog, and deciding when appends must wait for it (S19, S27).

use std::sync::Arc;

use types::SegmentId;

use crate::compaction::policy;
use crate::compaction::pressure::Pressure;
use crate::pages::Layers;
use crate::segment::Segment;
use crate::store::Store;

impl Store {
    /// Whether background work, or what peers are to bring, is so far behind that appending should wait for
    /// it: memory and log have no other bound. What waits only for a durable point never makes it so: appending is
    /// what brings that.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.pressure().is_behind()
    }

    /// Whether flushes are so far behind that parts from peers should wait, too.
    #[must_use]
    pub fn is_flush_behind(&self) -> bool {
        self.pressure().is_flush_behind()
    }

    /// How near appends are to waiting for flushes or merges, from zero to one.
    #[must_use]
    pub fn backlog(&self) -> f64 {
        self.pressure().level().max(self.throttle.pile())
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
    pub(super) fn pressure(&self) -> Pressure {
        let cached = self.images.bytes();
        self.ledger().pressure(cached, &self.options)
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
