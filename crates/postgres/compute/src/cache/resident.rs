//! What is in the cache, and what goes next: the clock of the `eviction` crate, over the blocks of all segment files
//! that rule R4a lets go.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;

use eviction::{Blocks, Files};
use seam::{Instance, SegmentName};

use crate::cache::local::Local;
use crate::cache::preallocation::{self, Preallocated};

/// Fork numbers as in file names.
const MAIN: u32 = 0;
const INIT: u32 = 3;

/// Blocks of one file that may go, by number within the file.
#[derive(Debug)]
pub struct Candidates {
    /// The file.
    pub local: Local,
    /// Present, unclaimed blocks.
    pub blocks: Vec<u32>,
}

/// Segment files that have a map, in order.
///
/// # Errors
/// When the directory cannot be read.
pub fn segments(instance: &Instance) -> io::Result<Vec<SegmentName>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(instance.maps().as_str())? {
        let name = entry?.file_name();
        found.extend(SegmentName::from_map_name(name.as_encoded_bytes()));
    }
    found.sort_unstable();
    Ok(found)
}

/// Bytes that relation files with maps take on the local disk.
///
/// # Errors
/// When a file cannot be looked at.
pub fn resident_bytes(instance: &Instance) -> io::Result<u64> {
    bytes_of(instance, &segments(instance)?)
}

/// Bytes that these files' blocks take on the local disk.
pub(crate) fn bytes_of(instance: &Instance, names: &[SegmentName]) -> io::Result<u64> {
    measure(instance, names).map(|(bytes, _)| bytes)
}

/// [`bytes_of`], and what is allocated beyond the files' ends.
pub(super) fn measure(
    instance: &Instance,
    names: &[SegmentName],
) -> io::Result<(u64, Vec<Preallocated>)> {
    let (mut bytes, mut preallocated) = (0, Vec::new());
    let may_preallocate = preallocation::is_possible(instance);
    for name in names {
        match fs::metadata(instance.data(name).as_str()) {
            Ok(file) => {
                let beyond = may_preallocate.then(|| Preallocated::of(instance, name, &file));
                let beyond = beyond.flatten();
                let unused = beyond.as_ref().map_or(0, |beyond| beyond.bytes);
                bytes += (file.blocks() * 512).saturating_sub(unused);
                preallocated.extend(beyond);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok((bytes, preallocated))
}

/// Rule R4a: the main fork of a permanent relation. An unlogged one has an init fork; temporary
/// ones have no map at all.
pub(super) fn may_go(instance: &Instance, name: &SegmentName) -> bool {
    let init = SegmentName { fork: INIT, segment: 0, ..*name };
    name.fork == MAIN && fs::symlink_metadata(instance.data(&init).as_str()).is_err()
}

/// An instance's segment files.
struct Segments<'a>(&'a Instance);

impl Files for Segments<'_> {
    type Name = SegmentName;
    type File = Local;

    fn list(&self) -> io::Result<Vec<SegmentName>> {
        segments(self.0)
    }

    fn open(&self, name: &SegmentName) -> io::Result<Option<Local>> {
        // Most files of a large volume hold nothing, which one system call tells.
        let data = fs::metadata(self.0.data(name).as_str());
        let is_empty = data.is_ok_and(|file| file.blocks() == 0);
        if !is_empty && may_go(self.0, name) { Local::open(self.0, name) } else { Ok(None) }
    }
}

impl Blocks for Local {
    fn cached(&self, first: u32) -> io::Result<impl Iterator<Item = (u32, bool)>> {
        let present = self.map.present(first..self.blocks()?);
        let unclaimed = present.filter(|(_, state)| !state.is_claimed());
        Ok(unclaimed.map(|(block, state)| (block, state.is_referenced())))
    }

    fn clear_used(&self, block: u32) {
        self.map.clear_referenced(block);
    }
}

/// The clock's hand.
#[derive(Debug, Default)]
pub struct Clock(eviction::Clock<SegmentName>);

impl Clock {
    /// Picks up to `want` blocks to let go, sparing used ones once; goes round at most twice.
    ///
    /// # Errors
    /// When files cannot be looked at.
    pub fn pick(&mut self, instance: &Instance, want: usize) -> io::Result<Vec<Candidates>> {
        let picked = self.0.pick(&Segments(instance), want)?;
        Ok(picked.into_iter().map(|(local, blocks)| Candidates { local, blocks }).collect())
    }
}

/// Every block of every file that may go.
///
/// # Errors
/// When files cannot be looked at.
pub fn everything(instance: &Instance) -> io::Result<Vec<Candidates>> {
    let mut found = Vec::new();
    for name in segments(instance)?.iter().filter(|name| may_go(instance, name)) {
        if let Some(local) = Local::open(instance, name)? {
            let blocks: Vec<u32> = local.cached(0)?.map(|(block, _)| block).collect();
            if !blocks.is_empty() {
                found.push(Candidates { local, blocks });
            }
        }
    }
    Ok(found)
}
