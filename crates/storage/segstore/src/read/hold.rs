//! Read points that stay readable whatever low-water mark the writer tells (`node` N320).

use types::{Lsn, SegmentId};

use crate::store::Store;

impl Store {
    /// Keeps a read point readable until [`Store::release_read_point`]. False if the mark has passed it, if it is held
    /// already, or if there is no such segment.
    #[doc(hidden)]
    #[must_use]
    pub fn hold_read_point(&self, segment: SegmentId, read_point: Lsn) -> bool {
        self.segment(segment).is_ok_and(|segment| segment.write().hold(read_point))
    }

    /// Lets the mark pass a read point.
    #[doc(hidden)]
    pub fn release_read_point(&self, segment: SegmentId, read_point: Lsn) {
        if let Ok(segment) = self.segment(segment) {
            segment.write().release(read_point);
        }
    }
}
