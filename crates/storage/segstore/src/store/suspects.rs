//! The pages that reads and folds could not build, and what the last look at each has found (S30).

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use types::{Lsn, PageKey, SegmentId};

use crate::sync::lock;

/// Further pages are noted when they are met again after some of these are gone.
const PAGES_MAX: usize = 1024;

/// One such page.
#[derive(Clone, Debug, Default)]
pub(crate) struct Suspect {
    /// The version that was last found unbuildable. A look at an earlier read point says nothing about it.
    pub(crate) version: Lsn,
    /// The read point of the last look.
    pub(crate) looked_at: Option<Lsn>,
    /// The error, once a look has confirmed it.
    pub(crate) error: Option<String>,
}

/// See the module's description.
#[derive(Default)]
pub(crate) struct Suspects(Mutex<BTreeMap<(SegmentId, PageKey), Suspect>>);

impl Suspects {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<(SegmentId, PageKey), Suspect>> {
        lock(&self.0)
    }

    pub(crate) fn note(&self, segment: SegmentId, key: PageKey, version: Lsn) {
        let mut suspects = self.lock();
        if suspects.len() < PAGES_MAX {
            suspects.entry((segment, key)).or_insert(Suspect { version, ..Suspect::default() });
        }
    }
}
