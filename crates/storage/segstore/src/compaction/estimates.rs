//! Estimates of the space that deletions will free, by which flushes and merges are chosen (S17).

use std::sync::{Arc, Weak};

use types::Lsn;

use crate::pages::bad::united;
use crate::pages::version::RangeDelete;
use crate::pages::{Layers, PageFile};
use crate::segment::Segment;

/// An estimate is used once more for every so many deletions that it took to make.
const DELETES_PER_REUSE: usize = 256;

type Files = Vec<Arc<PageFile>>;

/// A segment's last estimate. Background work asks at every change, and an estimate reads all of a segment's deletions,
/// so without reuse dropping many tables would take quadratic time. An old estimate is too low, never too high.
#[derive(Default)]
pub(crate) struct Estimates<T> {
    files: Weak<Files>,
    reuses: usize,
    was_reused: bool,
    value: T,
}

impl<T: Clone> Estimates<T> {
    /// The estimate for these files and this many deletions.
    pub(crate) fn get(
        &mut self,
        files: &Arc<Files>,
        deletes: usize,
        make: impl FnOnce() -> T,
    ) -> T {
        self.was_reused = self.reuses > 0 && self.files.as_ptr() == Arc::as_ptr(files);
        if self.was_reused {
            self.reuses -= 1;
        } else {
            (self.files, self.reuses, self.value) =
                (Arc::downgrade(files), deletes / DELETES_PER_REUSE, make());
        }
        self.value.clone()
    }

    /// Whether the last answer was an old one, so that the segment has to be looked at again. Says so once.
    pub(crate) fn was_reused(&mut self) -> bool {
        std::mem::take(&mut self.was_reused)
    }

    pub(crate) fn is_reusable(&self) -> bool {
        self.reuses > 0 && self.files.strong_count() > 0
    }
}

/// Bytes of a segment's files that lie under the deletions that a flush would take.
pub(crate) fn by_flush(segment: &Segment, estimates: &mut Estimates<u64>) -> u64 {
    let (files, count) = {
        let index = segment.read();
        (Arc::clone(&index.files), index.deletes.len())
    };
    if count == 0 {
        return 0;
    }
    estimates.get(&files, count, || {
        let deletes: Vec<_> = {
            let index = segment.read();
            let upto = if index.bytes > 0 { index.flushable().0 } else { index.flushed };
            index.deletes.iter().filter(|delete| delete.span.end <= upto).cloned().collect()
        };
        bytes_in(&files, &deletes)
    })
}

/// Bytes of files that lie under these deletions, about; none of what cannot be read.
fn bytes_in(files: &[Arc<PageFile>], deletes: &[RangeDelete]) -> u64 {
    if deletes.is_empty() {
        return 0;
    }
    let ranges = united(deletes.iter().map(|delete| delete.from..delete.to).collect());
    files.iter().map(|file| file.bytes_in(&ranges).unwrap_or(0)).sum()
}

/// Bytes of each base file that lie under deletions at or below the low-water mark that it has not taken in.
pub(crate) fn by_merge(layers: Layers<'_>, low_water: Lsn) -> Vec<u64> {
    let settled = |file: &Arc<PageFile>| {
        let loaded = (file.meta.deletes > 0).then(|| file.loaded().ok()).flatten();
        let deletes = loaded.iter().flat_map(|loaded| loaded.deletes.iter());
        let wanted = |d: &&RangeDelete| d.span.end <= low_water;
        deletes.filter(wanted).cloned().collect::<Vec<_>>()
    };
    let mut of_base: Vec<_> = layers.base.iter().map(settled).collect();
    for delete in layers.delta_layers.iter().flat_map(settled) {
        for at in layers.base_in_range(&delete.from, &delete.to) {
            if delete.span.end > layers.base[at].meta.high {
                of_base[at].push(delete.clone());
            }
        }
    }
    layers.base.chunks(1).zip(of_base).map(|(base, deletes)| bytes_in(base, &deletes)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_is_reused_in_proportion_to_its_cost_and_only_for_the_same_files() {
        let (mut estimates, mut made) = (Estimates::default(), 0);
        let mut get = |files: &Arc<Files>, deletes| {
            estimates.get(files, deletes, || {
                made += 1;
                made
            })
        };
        let (files, others) = (Arc::new(Vec::new()), Arc::new(Vec::new()));
        assert_eq!([(); 2].map(|()| get(&files, DELETES_PER_REUSE - 1)), [1, 2]);
        assert_eq!([(); 4].map(|()| get(&files, 2 * DELETES_PER_REUSE)), [3, 3, 3, 4]);
        assert_eq!(get(&others, 2 * DELETES_PER_REUSE), 5);
    }
}
