//! Patches: pages from peers that a merge writes in place of damaged versions (S13).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use types::{Lsn, PageKey};

use crate::pages::PageFile;
use crate::pages::bad::united;

/// The pages of certain keys as of one read point, as peers have them. They stand for every version of
/// those keys at or below it.
pub(crate) struct Patch {
    /// What is passed over for them. Damage found later is not, or its keys would be lost.
    pub(crate) places: Places,
    /// The keys, in order.
    pub(crate) holes: Vec<Range<PageKey>>,
    pub(crate) read_point: Lsn,
    /// Their pages; `None` when none exists.
    pub(crate) file: Option<Arc<PageFile>>,
}

/// Damaged places of a segment: file, and offset or [`crate::pages::bad::WHOLE`].
pub(crate) type Places = BTreeSet<(u64, u64)>;

impl Patch {
    /// Those of one file.
    pub(super) fn places_of(&self, file: &PageFile) -> BTreeSet<u64> {
        let number = file.meta.number;
        self.places.range((number, 0)..=(number, u64::MAX)).map(|(_, place)| *place).collect()
    }

    pub(super) fn covers(&self, key: &PageKey) -> bool {
        let after = self.holes.partition_point(|hole| hole.start <= *key);
        after.checked_sub(1).and_then(|at| self.holes.get(at)).is_some_and(|hole| *key < hole.end)
    }
}

/// Damaged places of a segment's files, and the keys that they hide.
pub(crate) fn find_damage(files: &[Arc<PageFile>]) -> (Places, Vec<Range<PageKey>>) {
    let places = |file: &Arc<PageFile>| {
        let number = file.meta.number;
        file.damaged_places().into_iter().map(move |place| (number, place))
    };
    // In this order: a hole more than places does no harm, one less would.
    let places = files.iter().flat_map(places).collect();
    (places, united(files.iter().flat_map(|file| file.holes()).collect()))
}
