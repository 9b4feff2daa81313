//! Reports the pages that redo cannot build: to the log, as a metric, and in heartbeats (rule N31).
//!
//! The file `unbuildable` lists their keys, so that a restart does not forget them. It is only a hint: each page is
//! looked at again, and a page that is missing from it is found by the next read.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use env::{Disk, recipes};
use registry::UnbuildablePages;
use segstore::UnbuildablePage;
use types::{GroupId, PageKey, SegmentId, VolumeId};

use crate::shared::Shared;

const FILE: &str = "unbuildable";
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A heartbeat names so many pages of a volume.
const NAMED_MAX: usize = 3;
/// The file has a volume, a group and a key for each page.
const ENTRY_BYTES: usize = 16 + 4 + PageKey::SIZE;

/// See the module's description.
pub(crate) struct Reporter {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// As in the file.
    known: BTreeSet<(SegmentId, PageKey)>,
    looked: Instant,
}

impl Reporter {
    /// Hands the file's pages to the store.
    pub(crate) fn new(shared: &Shared, disk: Arc<dyn Disk>, dir: &Path) -> Reporter {
        let path = dir.join(FILE);
        let content = recipes::read_all(&*disk, &path).ok().flatten().unwrap_or_default();
        let known: BTreeSet<_> = content.chunks(ENTRY_BYTES).filter_map(decode).collect();
        known.iter().for_each(|(segment, key)| shared.store.suspect_unbuildable(*segment, *key));
        Reporter { disk, path, known, looked: Instant::now() }
    }

    /// Looks at the pages again, if that is due.
    pub(crate) fn look(&mut self, shared: &Shared) {
        if self.looked.elapsed() < LOOK_EVERY {
            return;
        }
        let pages = shared.store.unbuildable_pages();
        self.looked = Instant::now();
        shared.metrics.unbuildable_pages.set(pages.len() as i64);
        *env::lock(&shared.unbuildable) = by_volume(&pages);
        let now: BTreeSet<_> = pages.iter().map(|page| (page.segment, page.key)).collect();
        if now == self.known {
            return;
        }
        for page in pages.iter().filter(|page| !self.known.contains(&(page.segment, page.key))) {
            tracing::error!(segment = %page.segment, error = page.error, "a page cannot be built");
        }
        let content: Vec<u8> = now.iter().flat_map(encode).collect();
        if let Err(error) = recipes::replace(&*self.disk, &self.path, &content) {
            tracing::warn!(%error, "cannot save the list of pages that cannot be built");
        }
        self.known = now;
    }
}

fn by_volume(pages: &[UnbuildablePage]) -> Vec<UnbuildablePages> {
    let mut errors: BTreeMap<VolumeId, Vec<&String>> = BTreeMap::new();
    for page in pages {
        errors.entry(page.segment.volume).or_default().push(&page.error);
    }
    let report = |(volume, errors): (VolumeId, Vec<&String>)| {
        let named = errors.iter().copied().take(NAMED_MAX).cloned().collect();
        UnbuildablePages::new(volume, errors.len(), named)
    };
    errors.into_iter().map(report).collect()
}

fn encode((segment, key): &(SegmentId, PageKey)) -> Vec<u8> {
    [&segment.volume.0.to_le_bytes()[..], &segment.group.0.to_le_bytes(), &key.0].concat()
}

fn decode(entry: &[u8]) -> Option<(SegmentId, PageKey)> {
    let (volume, rest) = entry.split_first_chunk()?;
    let (group, key) = rest.split_first_chunk()?;
    let volume = VolumeId(u128::from_le_bytes(*volume));
    let group = GroupId(u32::from_le_bytes(*group));
    Some((SegmentId { volume, group }, PageKey(key.try_into().ok()?)))
}
