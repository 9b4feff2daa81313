//! The segments whose index has changed since the store last looked, so that it never walks the others (S38).

use std::sync::Mutex;

use types::SegmentId;

use crate::sync::lock;

/// See the module's description. Its lock is the innermost of all.
#[derive(Default)]
pub(crate) struct Changed(Mutex<Vec<SegmentId>>);

impl Changed {
    pub(crate) fn push(&self, id: SegmentId) {
        lock(&self.0).push(id);
    }

    pub(crate) fn take(&self) -> Vec<SegmentId> {
        std::mem::take(&mut *lock(&self.0))
    }
}
