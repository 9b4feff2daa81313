//! What a merge reads, and where its outputs go among a segment's files.

use std::collections::BTreeSet;
use std::sync::Arc;

use types::{Lsn, PageKey};

use super::policy::Merge;
use crate::error::StoreError;
use crate::index::Table;
use crate::pages::bad::after;
use crate::pages::block::BlockAt;
use crate::pages::layers::cut_out;
use crate::pages::version::RangeDelete;
use crate::pages::{Layers, PageFile};

/// Unflushed changes that a flush merges into the base (S35).
pub(crate) struct Memory {
    pub(crate) table: Arc<Table>,
    /// Those still to come, descending.
    pub(crate) keys: Vec<PageKey>,
    pub(crate) deletes: Vec<RangeDelete>,
    /// Versions count that end above the first and at or below the second.
    pub(crate) ends: (Lsn, Lsn),
    /// Bytes that they add to the base, about.
    pub(crate) bytes: u64,
}

/// What a merge reads, and what its output takes the place of.
pub(crate) struct Sources {
    /// All files of the segment, as they were when it began.
    pub(crate) files: Vec<Arc<PageFile>>,
    pub(crate) what: Merge,
    pub(crate) memory: Option<Memory>,
}

impl Sources {
    pub(crate) fn new(files: &[Arc<PageFile>], what: Merge) -> Sources {
        Sources { files: files.to_vec(), what, memory: None }
    }

    /// For a merge of exactly these keys into the base.
    pub(crate) fn of_keys(
        files: &[Arc<PageFile>],
        from: PageKey,
        until: Option<PageKey>,
    ) -> Result<Sources, StoreError> {
        let layers = Layers::of(files);
        let mut base = layers.base.to_vec();
        let entries = cut_out(&mut base, from, until)?;
        Ok(Sources::new(&[layers.delta_layers, &base].concat(), Merge::Base(entries)))
    }

    /// The entries that the outputs replace. Delta layers that a base merge has read stay.
    pub(crate) fn replaced(&self) -> &[Arc<PageFile>] {
        match &self.what {
            Merge::DeltaLayers(range) => &self.files[range.clone()],
            Merge::Base(range) => &Layers::of(&self.files).base[range.clone()],
        }
    }

    /// What is written holds versions with ends in this range.
    pub(crate) fn range(&self) -> (Lsn, Lsn) {
        let ends = |files: &[Arc<PageFile>]| {
            let low = files.last().map_or(Lsn::ZERO, |file| file.meta.low);
            (low, files.first().map_or(Lsn::ZERO, |file| file.meta.high))
        };
        match self.what {
            Merge::DeltaLayers(_) => ends(self.replaced()),
            // Where there are no delta layers, nothing has been written above the newest base file.
            Merge::Base(_) => {
                let highs = self.files.iter().map(|file| file.meta.high);
                (
                    Lsn::ZERO,
                    highs
                        .chain(self.memory.iter().map(|memory| memory.ends.1))
                        .max()
                        .unwrap_or_default(),
                )
            }
        }
    }

    /// Keys that the outputs are for: from the first, up to the second or to the end.
    pub(crate) fn keys(&self) -> (PageKey, Option<PageKey>) {
        self.base_keys().unwrap_or((PageKey::MIN, None))
    }

    /// The same, if the outputs are base files.
    pub(crate) fn base_keys(&self) -> Option<(PageKey, Option<PageKey>)> {
        let Merge::Base(range) = &self.what else { return None };
        let from = |at: usize| Layers::of(&self.files).base.get(at).and_then(|file| file.meta.from);
        Some((from(range.start).unwrap_or(PageKey::MIN), from(range.end)))
    }

    /// Each input file, and the uncompressed bytes that are taken from it, about.
    fn inputs(&self) -> impl Iterator<Item = (&Arc<PageFile>, u64)> {
        let (from, until) = self.keys();
        let keys = [from..until.unwrap_or(PageKey::MAX)];
        let above = if self.base_keys().is_some() { self.delta_layers() } else { &[] };
        let above = above.iter().map(move |file| (file, file.bytes_in(&keys).unwrap_or(0)));
        self.replaced().iter().map(|file| (file, file.meta.own_bytes())).chain(above)
    }

    /// Bytes that the inputs take on disk, about: the room that the outputs need.
    pub(crate) fn stored(&self) -> u64 {
        let stored = |(file, bytes): (&Arc<PageFile>, u64)| {
            (u128::from(bytes) * u128::from(file.meta.stored) / u128::from(file.meta.bytes.max(1)))
                as u64
        };
        self.inputs().map(stored).sum()
    }

    /// Uncompressed bytes that go into the outputs, about.
    pub(crate) fn bytes(&self) -> u64 {
        self.inputs()
            .map(|(_, bytes)| bytes)
            .chain(self.memory.iter().map(|memory| memory.bytes))
            .sum()
    }

    /// Delta layers that are read, newest first.
    pub(super) fn delta_layers(&self) -> &[Arc<PageFile>] {
        match &self.what {
            Merge::DeltaLayers(range) => &self.files[range.clone()],
            Merge::Base(_) => {
                let covered =
                    Layers { delta_layers: &[], base: self.replaced() }.covered_everywhere();
                let all = Layers::of(&self.files).delta_layers;
                &all[..all.partition_point(|file| file.meta.high > covered)]
            }
        }
    }

    /// The offsets of an input's blocks that need not be read, since the base has taken in all that they hold.
    pub(super) fn dead_blocks(&self, file: &PageFile, blocks: &[BlockAt]) -> BTreeSet<u64> {
        if self.base_keys().is_some() {
            return BTreeSet::new();
        }
        let layers = Layers::of(&self.files);
        let is_dead = |pair: &&[BlockAt]| {
            // A block may end with versions of the next one's first key.
            let base = &layers.base[layers.base_in_range(&pair[0].first, &after(&pair[1].first))];
            pair[1].first < PageKey::MAX
                && Layers { delta_layers: &[], base }.covered_everywhere() >= file.meta.high
        };
        blocks.windows(2).filter(is_dead).map(|pair| pair[0].offset).collect()
    }

    /// What lies below what is written.
    pub(super) fn below(&self) -> Layers<'_> {
        let layers = Layers::of(&self.files);
        match &self.what {
            Merge::DeltaLayers(range) => {
                Layers { delta_layers: &layers.delta_layers[range.end..], ..layers }
            }
            Merge::Base(_) => Layers::default(),
        }
    }

    /// Whether readers of the outputs still have to know of a deletion.
    pub(super) fn keeps(&self, delete: &RangeDelete, low_water: Lsn) -> bool {
        let Some((from, until)) = self.base_keys() else {
            return self.below().needs(delete, low_water);
        };
        delete.span.end > low_water
            && from < delete.to
            && until.is_none_or(|until| delete.from < until)
    }

    /// `files` with the outputs in the place of what they replace, and without the delta layers that the whole base has
    /// passed. Flushes may have added delta layers meanwhile, and have written other ranges of the base.
    pub(crate) fn replace_in(
        &self,
        files: &[Arc<PageFile>],
        outputs: &[Arc<PageFile>],
    ) -> Result<Vec<Arc<PageFile>>, StoreError> {
        let layers = Layers::of(files);
        let (mut delta_layers, mut base) = (layers.delta_layers.to_vec(), layers.base.to_vec());
        if let Some((from, until)) = self.base_keys() {
            let entries = cut_out(&mut base, from, until)?;
            base.splice(entries, outputs.iter().cloned());
        } else {
            delta_layers
                .retain(|file| !self.replaced().iter().any(|input| Arc::ptr_eq(input, file)));
            let at = delta_layers.partition_point(|file| file.meta.low >= self.range().1);
            delta_layers.splice(at..at, outputs.iter().cloned());
        }
        let covered = Layers::of(&base).covered_everywhere();
        delta_layers.retain(|file| file.meta.high > covered);
        Ok([delta_layers, base].concat())
    }
}
