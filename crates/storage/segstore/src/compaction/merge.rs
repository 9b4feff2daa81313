//! Merging page files, a step at a time: adjacent delta layers into one, or a range of the base and what the
//! delta layers have for its keys into new base files (`pages::layers`). A flush adds what memory has
//! for them. A merge of all files may carry a [`Patch`]: pages from peers that replace damaged versions.

use std::collections::BTreeSet;
use std::sync::Arc;

use env::DiskError;
use types::{Engine, Lsn, PageKey};

use super::fold::Folder;
use super::patch::Patch;
use super::policy::Merge;
use super::sources::Sources;
use crate::error::StoreError;
use crate::pages::bad::WHOLE;
use crate::pages::original::Original;
use crate::pages::version::{Place, RangeDelete, Version, What};
use crate::pages::{Cursor, Layers, PageFile, PageWriter};
use crate::segment::Segment;

/// The deletions that cover keys asked for in ascending order.
pub(crate) struct Sweep {
    /// By `from`, descending.
    waiting: Vec<RangeDelete>,
    active: Vec<RangeDelete>,
}

impl Sweep {
    pub(crate) fn new(mut deletes: Vec<RangeDelete>) -> Sweep {
        deletes.sort_by_key(|delete| std::cmp::Reverse(delete.from));
        Sweep { waiting: deletes, active: Vec::new() }
    }

    pub(crate) fn covering(&mut self, key: &PageKey) -> Vec<Place> {
        while let Some(delete) = self.waiting.pop_if(|delete| delete.from <= *key) {
            self.active.push(delete);
        }
        self.active.retain(|delete| *key < delete.to);
        self.active.iter().map(RangeDelete::place).collect()
    }
}

/// Why a step failed.
pub(crate) enum StepError {
    /// An input cannot be opened, or is damaged and remembers where.
    Input(StoreError),
    /// The output could not be written.
    Output(DiskError),
}

/// A page whose versions are too many for one step (S31).
#[derive(Default)]
struct LongChain {
    /// Read and folded, but not written. After a write they begin with an image, so they fold without the earlier ones.
    pending: Vec<Version>,
    /// Whether some are in the current output, which must then get the rest too.
    is_begun: bool,
}

/// Makes the next output file.
pub(crate) type Create<'a> = &'a dyn Fn() -> Result<PageWriter, DiskError>;

/// A merge under way.
pub(crate) struct MergeJob {
    pub(crate) segment: Arc<Segment>,
    pub(crate) sources: Sources,
    /// Of base files; the keys of one are below those of the next.
    base: Vec<Cursor>,
    /// Of delta layers, oldest first.
    delta_layers: Vec<Cursor>,
    sweep: Sweep,
    /// Deletions that outputs carry.
    deletes: Vec<RangeDelete>,
    patch: Option<(Patch, Option<Cursor>)>,
    pub(crate) low_water: Lsn,
    pub(crate) refused: Vec<PageKey>,
    /// Blocks that begin with a version of the current key, in order.
    originals: Vec<Original>,
    /// Of the current key, if it takes several rounds.
    chain: LongChain,
    writer: Option<PageWriter>,
    done: Vec<Arc<PageFile>>,
    /// Bytes at which an output is followed by another.
    cut_at: u64,
    until: Option<PageKey>,
}

/// What came of a merge.
pub(crate) struct Merged {
    pub(crate) sources: Sources,
    pub(crate) outputs: Vec<Arc<PageFile>>,
    /// Lowest read point that the outputs answer.
    pub(crate) horizon: Lsn,
    pub(crate) patch: Option<Patch>,
}

impl MergeJob {
    /// Opens the sources. With a patch, what is damaged there is passed over: it has the keys' versions that
    /// are hidden. Outputs of a base merge are about `piece` bytes long.
    pub(crate) fn new(
        segment: Arc<Segment>,
        sources: Sources,
        low_water: Lsn,
        piece: u64,
        patch: Option<Patch>,
    ) -> Result<MergeJob, Option<Patch>> {
        match MergeJob::open(&sources, patch.as_ref()) {
            Ok((base, delta_layers, deletes, pages)) => {
                let bytes = sources.bytes();
                // Folding may make more of the inputs, and a little more should not get a file of its own.
                let even = (bytes / (bytes / piece.max(1)).max(1)).max(piece);
                let kept = deletes.iter().filter(|delete| sources.keeps(delete, low_water));
                Ok(MergeJob {
                    segment,
                    base,
                    delta_layers,
                    deletes: kept.cloned().collect(),
                    sweep: Sweep::new(deletes),
                    patch: patch.map(|patch| (patch, pages)),
                    low_water,
                    refused: Vec::new(),
                    originals: Vec::new(),
                    chain: LongChain::default(),
                    writer: None,
                    done: Vec::new(),
                    cut_at: even.saturating_add(even / 8),
                    until: sources.keys().1,
                    sources,
                })
            }
            Err(_) => Err(patch),
        }
    }

    #[expect(clippy::type_complexity, reason = "taken apart at once")]
    fn open(
        sources: &Sources,
        patch: Option<&Patch>,
    ) -> Result<(Vec<Cursor>, Vec<Cursor>, Vec<RangeDelete>, Option<Cursor>), StoreError> {
        let (from, _) = sources.keys();
        let mut deletes =
            sources.memory.as_ref().map_or_else(Vec::new, |memory| memory.deletes.clone());
        let mut open = |file: &Arc<PageFile>| -> Result<Option<Cursor>, StoreError> {
            let mut without = patch.map_or_else(BTreeSet::new, |patch| patch.places_of(file));
            let loaded = match file.loaded() {
                Ok(loaded) => loaded,
                // Without its index the whole file is one hole, its deletions included.
                Err(_) if without.contains(&WHOLE) => return Ok(None),
                Err(error) => return Err(error),
            };
            deletes.extend(loaded.deletes.iter().cloned());
            without.extend(sources.dead_blocks(file, &loaded.blocks));
            Cursor::without(Arc::clone(file), &from, without).map(Some)
        };
        let mut cursors = |files: &mut dyn Iterator<Item = &Arc<PageFile>>| {
            files.filter_map(|file| open(file).transpose()).collect::<Result<Vec<_>, _>>()
        };
        let base = match sources.what {
            Merge::DeltaLayers(_) => Vec::new(),
            Merge::Base(_) => cursors(&mut sources.replaced().iter())?,
        };
        let delta_layers = cursors(&mut sources.delta_layers().iter().rev())?;
        let pages = patch.and_then(|patch| patch.file.clone());
        let pages = pages.map(|file| Cursor::new(file, &PageKey::MIN)).transpose()?;
        Ok((base, delta_layers, deletes, pages))
    }

    /// Whether it puts pages from peers in the place of damaged ones.
    pub(crate) fn is_repair(&self) -> bool {
        self.patch.is_some()
    }

    fn bytes_read(&self) -> u64 {
        self.base.iter().chain(&self.delta_layers).map(|cursor| cursor.bytes_read).sum()
    }

    /// Merges until about `bytes` more were read; true when all is written.
    pub(crate) fn step(
        &mut self,
        engine: &dyn Engine,
        fold_parts: usize,
        bytes: u64,
        create: Create<'_>,
    ) -> Result<bool, StepError> {
        let limit = self.bytes_read().saturating_add(bytes.max(1));
        while self.bytes_read() < limit {
            let Some(key) = self.next_key()? else {
                self.finish_output(create).map_err(StepError::Output)?;
                return Ok(true);
            };
            let is_long = !self.chain.pending.is_empty();
            let (versions, deletes) = self.take(&key, bytes)?;
            let mut folder = Folder {
                engine,
                low_water: self.low_water,
                fold_parts,
                tight: is_long || matches!(self.sources.what, Merge::Base(_)),
                older: self.sources.below(),
                refused: Vec::new(),
            };
            let mut versions = folder.fold(&key, versions, &deletes);
            self.refused.extend(folder.refused);
            let goes_on = self.next_key()? == Some(key);
            if goes_on {
                // What is at or below the low-water mark may still be folded with what follows.
                let is_cut = |version: &Version| {
                    version.span.end > self.low_water && !matches!(version.what, What::Apply(_))
                };
                let cut = versions.iter().rposition(is_cut).unwrap_or(0);
                self.chain.pending = versions.split_off(cut);
            }
            self.write(&key, &versions, create).map_err(StepError::Output)?;
            self.chain.is_begun = goes_on && (self.chain.is_begun || !versions.is_empty());
        }
        Ok(false)
    }

    fn next_key(&mut self) -> Result<Option<PageKey>, StepError> {
        let until = self.until;
        let pages = self.patch.iter_mut().filter_map(|(_, pages)| pages.as_mut());
        let mut next = self.sources.memory.as_ref().and_then(|memory| memory.keys.last().copied());
        for cursor in self.base.iter_mut().chain(&mut self.delta_layers).chain(pages) {
            let key = cursor.peek().map_err(StepError::Input)?;
            next = [next, key].into_iter().flatten().min();
        }
        Ok(next.filter(|key| until.is_none_or(|until| *key < until)))
    }

    /// Takes a key's next versions, of about `bytes`, and the deletions that cover it.
    fn take(&mut self, key: &PageKey, bytes: u64) -> Result<(Vec<Version>, Vec<Place>), StepError> {
        let mut versions = std::mem::take(&mut self.chain.pending);
        // What is pending is folded again, so at least as much is added. A patch goes before all of a key's versions.
        let pending: u64 = versions.iter().map(Version::memory).sum();
        let budget = &mut if self.is_repair() { u64::MAX } else { bytes.max(pending).max(1) };
        for cursor in &mut self.base {
            cursor
                .take_with_blocks(key, &mut versions, &mut self.originals, budget)
                .map_err(StepError::Input)?;
        }
        // What the base has already is not taken from delta layers again (S18).
        let covered = Layers::of(&self.sources.files).covered(key);
        let mut above = Vec::new();
        for cursor in &mut self.delta_layers {
            cursor
                .take_with_blocks(key, &mut above, &mut self.originals, budget)
                .map_err(StepError::Input)?;
        }
        versions.extend(above.into_iter().filter(|version| version.span.end > covered));
        // With budget left, the files have given all that they have of this key.
        if let Some(memory) = self.sources.memory.as_mut().filter(|_| *budget > 0)
            && memory.keys.pop_if(|next| next == key).is_some()
        {
            let older = versions.len();
            versions.extend(memory.table.newest_first(key, memory.ends.0, memory.ends.1));
            versions[older..].reverse();
        }
        let mut deletes = self.sweep.covering(key);
        if matches!(self.sources.what, Merge::DeltaLayers(_)) {
            deletes.retain(|(end, _)| *end > covered);
        }
        if let Some((patch, pages)) = &mut self.patch {
            let mut page = Vec::new();
            if let Some(pages) = pages {
                pages.take(key, &mut page).map_err(StepError::Input)?;
            }
            if patch.covers(key) {
                // Deletions up to the read point have done their work in the patch.
                versions.retain(|version| version.span.end > patch.read_point);
            }
            versions.splice(..0, page);
        }
        Ok((versions, deletes))
    }

    fn write(
        &mut self,
        key: &PageKey,
        versions: &[Version],
        create: Create<'_>,
    ) -> Result<(), DiskError> {
        let is_base = matches!(self.sources.what, Merge::Base(_));
        let is_full = self.writer.as_ref().is_some_and(|writer| writer.bytes() >= self.cut_at);
        if is_base && is_full && !self.chain.is_begun {
            self.close()?;
        }
        let mut originals = std::mem::take(&mut self.originals).into_iter().peekable();
        for version in versions {
            let output = self.output(Some(key), create)?;
            if let Some(original) = originals.next_if(|block| block.begins_with(version)) {
                output.expect(original)?;
            }
            output.push(key, version)?;
        }
        Ok(())
    }

    /// The file being written; a new one is for this key on, or for the first one.
    fn output(
        &mut self,
        key: Option<&PageKey>,
        create: Create<'_>,
    ) -> Result<&mut PageWriter, DiskError> {
        if self.writer.is_none() {
            let mut writer = create()?;
            let (first, _) = self.sources.keys();
            let from = key.copied().filter(|_| !self.done.is_empty()).unwrap_or(first);
            if matches!(self.sources.what, Merge::Base(_)) {
                writer.base_from(from);
            }
            self.deletes.iter().for_each(|delete| writer.delete(delete.clone()));
            self.writer = Some(writer);
        }
        Ok(self.writer.as_mut().expect("made above"))
    }

    fn close(&mut self) -> Result<(), DiskError> {
        if let Some(writer) = self.writer.take() {
            self.done.extend(writer.finish()?.map(Arc::new));
        }
        Ok(())
    }

    /// Closes the last output. A range of the base has one even when nothing is left in it.
    fn finish_output(&mut self, create: Create<'_>) -> Result<(), DiskError> {
        if self.done.is_empty() {
            self.output(None, create)?;
        }
        self.close()
    }

    /// What all steps together have written.
    pub(crate) fn finish(self) -> Merged {
        let patch = self.patch.map(|(patch, _)| patch);
        let read_point = patch.as_ref().map_or(Lsn::ZERO, |patch| patch.read_point);
        let horizon = self.low_water.max(read_point);
        Merged { sources: self.sources, outputs: self.done, horizon, patch }
    }

    /// Removes the output under way; the others are to be removed, as the patch is.
    pub(crate) fn abandon(self) -> Result<(Vec<Arc<PageFile>>, Option<Patch>), DiskError> {
        self.writer.map_or(Ok(()), PageWriter::abandon)?;
        Ok((self.done, self.patch.map(|(patch, _)| patch)))
    }
}
