//! Measuring the flush backlog, and deciding when appends must wait for it (S19, S27).

use std::sync::Arc;

use types::SegmentId;

use crate::compaction::policy::{self, Unflushed};
use crate::options::BACKLOG_TOTALS;
use crate::pages::Layers;
use crate::segment::Segment;
use crate::store::Store;

impl Store {
    /// Whether background work, or what peers are to bring, is so far behind that appending should wait for
    /// it: memory and log have no other bound.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.is_backlog_over_limit()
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

    /// Whether far more waits in memory than ever should, and what is appended meanwhile makes it worse:
    /// nothing but time is missing, for background work, or for peers to bring files and parts.
    ///
    /// What waits for a durable point only does not count: appending is what brings that.
    pub(crate) fn is_backlog_over_limit(&self) -> bool {
        let limit = self.options.flush_total_bytes.saturating_mul(BACKLOG_TOTALS);
        let segments = self.all_segments();
        let unflushed_bytes: u64 = segments.iter().map(|segment| segment.read().bytes).sum();
        if unflushed_bytes <= limit {
            return false;
        }
        let sizes: Vec<Unflushed> = segments.iter().map(|segment| unflushed(segment, 0)).collect();
        let waiting: u64 = segments.iter().map(|segment| segment.read().waiting_for_peers()).sum();
        policy::backlog_bytes(&sizes) + waiting > limit
    }
}

/// Whether so many delta layers lie on a segment that they are merged before another one is put there.
pub(crate) fn is_piled_up(segment: &Segment) -> bool {
    let files = Arc::clone(&segment.read().files);
    Layers::of(&files).delta_layers.len() > 2 * policy::DELTA_LAYERS_MAX
}

/// What a flush of this segment would take, if its deletions free so many bytes.
pub(super) fn unflushed(segment: &Segment, frees: u64) -> Unflushed {
    let index = segment.read();
    // Links are not gone through where nothing can come of it.
    let flushable = if index.bytes > 0 { index.flushable().1 } else { 0 };
    let files = index.files.iter().map(|file| file.meta.bytes).sum();
    Unflushed { bytes: index.bytes, flushable, frees, files }
}
