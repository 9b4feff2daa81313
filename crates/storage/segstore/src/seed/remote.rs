//! Fetching the bytes of remote page files: what a read needs at once, and all of them in the background (S33).

use std::io::IoSlice;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use env::{ErrorKind, File, Mode};
use types::PageKey;

use crate::error::StoreError;
use crate::pages::bad::after;
use crate::pages::file::Loaded;
use crate::pages::medium::received;
use crate::pages::remote::{REQUEST_BYTES_MAX, Remote};
use crate::pages::{Layers, PageFile};
use crate::parallel;
use crate::segment::Segment;
use crate::store::Store;

/// Bytes that are fetched beyond what a read needs of a base file. A request of this size takes little longer than
/// the smallest.
const BASE_AHEAD: u64 = 1 << 20;
/// The same for a delta layer, which has less of each key.
const DELTA_AHEAD: u64 = 256 << 10;

/// Gives a range of the file at an address.
pub(super) type Source<'a> = &'a (dyn Fn(&[u8], Range<u64>) -> Result<Bytes, String> + Sync);

/// The bytes that a lookup of this key reads, or a scan that begins there.
fn bytes_around(loaded: &Loaded, key: &PageKey) -> Range<u64> {
    let first = loaded.blocks.partition_point(|at| at.first < *key).saturating_sub(1);
    let next = loaded.blocks.partition_point(|at| at.first <= *key);
    let last = loaded.blocks.get(next).or(loaded.blocks.last());
    loaded.blocks.get(first).zip(last).map_or(0..0, |(first, last)| first.offset..last.bytes().end)
}

/// Says that bytes which fail their check came from the backup. They are fetched again when they are next needed.
fn blame_backup(error: StoreError) -> StoreError {
    match error {
        StoreError::Damaged { what, why } => {
            StoreError::Invalid(format!("what the backup gave for {what} is damaged: {why}"))
        }
        other => other,
    }
}

impl Store {
    /// Fetches what the remote ones among a segment's files have around this key.
    pub(super) fn fetch_remote(
        &self,
        segment: &Segment,
        files: &[Arc<PageFile>],
        key: &PageKey,
        source: Source<'_>,
    ) -> Result<(), StoreError> {
        let is_incomplete = |file: &Arc<PageFile>, remote: &Remote| {
            let needed = file.loaded().map(|loaded| bytes_around(&loaded, key));
            needed.map_or(true, |needed| remote.first_missing(&needed).is_some())
        };
        let files = Layers::of(files).in_range(key, &after(key));
        let remote = files.iter().filter_map(|file| Some((file, file.as_remote()?)));
        let wanted: Vec<_> = remote.filter(|(file, remote)| is_incomplete(file, remote)).collect();
        let fetch = |(file, remote): &(&Arc<PageFile>, &Remote)| {
            let bring = |needed: &Range<u64>, ahead| {
                self.bring(segment, file, remote, needed, ahead, source)
            };
            let ahead = if file.meta.from.is_some() { BASE_AHEAD } else { DELTA_AHEAD };
            if file.loaded().is_err() {
                let stored = file.meta.stored;
                let guess = if stored <= ahead { 0 } else { file.sections_guess() };
                bring(&(guess..stored), 0)?;
                bring(&(file.sections_start()?..stored), 0)?;
            }
            let needed = bytes_around(&*file.load()?, key);
            bring(&needed, ahead)?;
            file.read_checked(needed.start, needed.end.saturating_sub(needed.start)).map(drop)
        };
        parallel::each(&wanted, fetch).map(drop).map_err(blame_backup)
    }

    /// Returns when these bytes are in the local file.
    fn bring(
        &self,
        segment: &Segment,
        file: &PageFile,
        remote: &Remote,
        needed: &Range<u64>,
        ahead: u64,
        source: Source<'_>,
    ) -> Result<(), StoreError> {
        while let Some(request) = remote.request(needed, ahead) {
            self.check()?;
            let asked = request.bytes.clone();
            if !self.has_space_beside(self.merge_reserve(), segment, asked.end - asked.start)? {
                return Err(no_space(segment));
            }
            let bytes = received(source(&remote.address, asked.clone()), &asked)?;
            let written =
                self.sparse_file(segment, file)?.write_at(asked.start, &[IoSlice::new(&bytes)]);
            written.map_err(|error| self.unless_full(&error))?;
            request.arrived();
        }
        Ok(())
    }

    /// Opens a remote file's local copy for writing, and creates it if need be.
    fn sparse_file(&self, segment: &Segment, file: &PageFile) -> Result<Arc<dyn File>, StoreError> {
        // Another segment of its name would give its files the same names.
        let _directory = segment.directory().ok_or(StoreError::NoSegment(segment.id))?;
        let path = segment.dir.join(file.name());
        Ok(match self.disk.open(&path, Mode::Write) {
            Err(error) if error.kind == ErrorKind::Missing => {
                self.disk.open(&path, Mode::Create)?
            }
            opened => opened?,
        })
    }

    /// Downloads the next piece of a remote file, and makes the file local once it is complete. Delta layers go first.
    /// False if no file is remote.
    pub(super) fn download_remote(
        &self,
        segment: &Arc<Segment>,
        source: Source<'_>,
    ) -> Result<bool, StoreError> {
        let files = Arc::clone(&segment.read().files);
        let remote = files.iter().filter_map(|file| Some((file, file.as_remote()?)));
        let next = remote.min_by_key(|(_, remote)| remote.failures.load(Ordering::Relaxed));
        let Some((file, remote)) = next else { return Ok(false) };
        let all = 0..file.meta.stored;
        let download = || {
            if let Some(start) = remote.first_missing(&all) {
                if !self.has_space(segment, REQUEST_BYTES_MAX.min(all.end - start))? {
                    return Err(no_space(segment));
                }
                self.bring(segment, file, remote, &(start..start + 1), REQUEST_BYTES_MAX, source)?;
                // The system begins to write it, so that little is left to sync at the end.
                file.uncache(start, REQUEST_BYTES_MAX);
            }
            match remote.first_missing(&all) {
                Some(_) => Ok(()),
                None => self.make_local(segment, file, remote),
            }
        };
        download().map(|()| true).map_err(|error| {
            remote.failures.fetch_add(1, Ordering::Relaxed);
            blame_backup(error)
        })
    }

    /// Checks a complete file and makes it durable, then the manifest that calls it local.
    fn make_local(
        &self,
        segment: &Arc<Segment>,
        file: &PageFile,
        remote: &Remote,
    ) -> Result<(), StoreError> {
        for offset in (0..file.meta.stored).step_by(BASE_AHEAD as usize) {
            file.read_checked(offset, BASE_AHEAD)?;
        }
        self.sparse_file(segment, file)?.sync().map_err(|error| self.fatal(&error))?;
        let _work = self.work(segment.id);
        self.still_held(segment)?;
        self.disk.sync_dir(&segment.dir).map_err(|error| self.fatal(&error))?;
        self.save(segment, None, |manifest| drop(manifest.addresses.remove(&file.meta.number)))?;
        remote.set_local();
        segment.write().count_files();
        Ok(())
    }
}

fn no_space(segment: &Segment) -> StoreError {
    StoreError::Full(format!("not enough free space to download segment {}", segment.id))
}
