//! Creates, opens and removes the files of presence maps.
//!
//! Checked maps lie in memory, and most files of a large database are never opened. So a new directory's map is *blank*:
//! one hole, longer than a map by one more than its number of absent blocks. Whoever first opens it writes it.

use super::layout::{
    self, ALLOCATED_AT, CHECKED_AT, CHECKED_MAP_BYTES, DENSE, HEADER_BYTES, LENGTH_AT, MAP_BYTES,
    PAGE_BLOCKS, PAGE_BYTES, PAGES_AT, SPARSE, UNUSED,
};
use super::{ABSENT, BLOCK_BYTES, BLOCKS_PER_SEGMENT, Map, State};
use crate::slot::Claimant;
use crate::sys::{self, Mapping};
use crate::{Instance, PathText, SegmentName};

/// The length of a blank map without absent blocks.
const BLANK_MAP_BYTES: u64 = CHECKED_MAP_BYTES as u64 + 1;

impl Map {
    /// Opens a segment's map; `None` when it has none, i.e. is wholly present.
    ///
    /// # Errors
    /// The errno; EINVAL for a file that is no map.
    pub fn open(instance: &Instance, name: &SegmentName) -> Result<Option<Map>, i32> {
        let path = instance.map(name);
        match sys::open(terminated(&path)?, libc::O_RDWR, 0) {
            Ok(fd) => {
                let magic = prepare(fd).inspect_err(|_| sys::close(fd))?;
                let map = Map::mapped(fd)?;
                // On a full tmpfs even reading a hole would end the process.
                match magic != UNUSED || map.mapping.can_read(0) {
                    true => Ok(Some(map)),
                    false => Err(libc::ENOSPC),
                }
            }
            Err(libc::ENOENT) => Ok(None),
            Err(errno) => Err(errno),
        }
    }

    /// The map of a file that is about to be made: everything present. If one of that name is left
    /// from a file removed by a process that died on the way, it is emptied.
    ///
    /// # Errors
    /// The errno.
    pub fn for_new_file(
        instance: &Instance,
        name: &SegmentName,
        claimant: Claimant<'_>,
    ) -> Result<Map, i32> {
        loop {
            if let Some(map) = Map::open(instance, name)? {
                let dirty = |block: &u32| map.state(*block) != State(0);
                let end = (0..BLOCKS_PER_SEGMENT).rev().find(dirty).map_or(0, |last| last + 1);
                map.make_room_to_discard(0..end)?;
                crate::access::discard(&map, name, claimant, 0..end, || true);
                map.note_shrinking(0);
                return Ok(map);
            }
            let (map, fresh) = Map::unnamed(instance, name, 0)?;
            let linked = sys::link(terminated(&fresh)?, terminated(&instance.map(name))?);
            sys::unlink(terminated(&fresh)?)?;
            match linked {
                Ok(()) => return Ok(map),
                Err(libc::EEXIST) => {}
                Err(errno) => return Err(errno),
            }
        }
    }

    /// Makes the map of a skeleton file whose first `blocks` blocks are absent, replacing any of
    /// that name: for the driver, before PostgreSQL starts. Appears complete or not at all.
    ///
    /// # Errors
    /// The errno.
    pub fn create_absent(instance: &Instance, name: &SegmentName, blocks: u32) -> Result<Map, i32> {
        let (map, fresh) = Map::unnamed(instance, name, blocks)?;
        sys::rename(terminated(&fresh)?, terminated(&instance.map(name))?)?;
        Ok(map)
    }

    /// [`Map::create_absent`] in a directory that nothing uses until it is complete. It writes at most two pages, and none
    /// for a full segment. Only a library of this release or a later one can open it.
    ///
    /// # Errors
    /// The errno.
    pub fn lay_out_absent(instance: &Instance, name: &SegmentName, blocks: u32) -> Result<(), i32> {
        let path = instance.map(name);
        let flags = libc::O_WRONLY | libc::O_CREAT | libc::O_EXCL;
        let fd = match sys::open(terminated(&path)?, flags, 0o600) {
            Err(libc::EEXIST) => return Map::create_absent(instance, name, blocks).map(drop),
            opened => opened?,
        };
        let written = if instance.is_checked() {
            sys::resize(fd, BLANK_MAP_BYTES + u64::from(blocks.min(BLOCKS_PER_SEGMENT)))
        } else {
            let written = match blocks {
                ..PAGE_BLOCKS => write_dense(fd, blocks),
                PAGE_BLOCKS..BLOCKS_PER_SEGMENT => write_sparse(fd, header(SPARSE), blocks),
                _ => Ok(()),
            };
            written.and_then(|()| sys::resize(fd, MAP_BYTES as u64))
        };
        let ready = written.and_then(|()| instance.adopt(terminated(&path)?));
        sys::close(fd);
        ready
    }

    /// A complete map under a temporary name of this process.
    fn unnamed(
        instance: &Instance,
        name: &SegmentName,
        blocks: u32,
    ) -> Result<(Map, PathText), i32> {
        let mut fresh = instance.map(name);
        fresh.push(b".new").push_number(u64::from(sys::own_pid()));
        let flags = libc::O_RDWR | libc::O_CREAT | libc::O_TRUNC;
        let fd = sys::open(terminated(&fresh)?, flags, 0o600)?;
        let blocks = blocks.min(BLOCKS_PER_SEGMENT);
        let written = if instance.is_checked() {
            write_checked(fd, blocks)
        } else {
            write_dense(fd, blocks).and_then(|()| sys::resize(fd, MAP_BYTES as u64))
        };
        let ready = written.and_then(|()| instance.adopt(terminated(&fresh)?));
        if let Err(errno) = ready {
            sys::close(fd);
            return Err(errno);
        }
        let map = Map::mapped(fd)?;
        Ok((map, fresh))
    }

    /// Removes a segment's map from the directory.
    ///
    /// # Errors
    /// The errno, ENOENT included.
    pub fn remove(instance: &Instance, name: &SegmentName) -> Result<(), i32> {
        sys::unlink(terminated(&instance.map(name))?)
    }

    /// Maps an open map file and closes the descriptor.
    fn mapped(fd: i32) -> Result<Map, i32> {
        let mapping = Mapping::shared(fd, CHECKED_MAP_BYTES);
        sys::close(fd);
        mapping.inspect(Mapping::read_no_further).map(|mapping| Map { mapping })
    }
}

/// Writes the map if it is blank. Returns its magic, or EINVAL for a file that is no map.
fn prepare(fd: i32) -> Result<[u8; 8], i32> {
    let mut bytes = sys::file_bytes(fd)?;
    if bytes >= BLANK_MAP_BYTES {
        // The length changes last, so after a crash the next process begins again.
        sys::lock(fd, libc::LOCK_EX)?;
        if let Some(absent) = sys::file_bytes(fd)?.checked_sub(BLANK_MAP_BYTES) {
            let absent = u32::try_from(absent).ok().filter(|absent| *absent <= BLOCKS_PER_SEGMENT);
            write_checked(fd, absent.ok_or(libc::EINVAL)?)?;
        }
        sys::lock(fd, libc::LOCK_UN)?;
        bytes = CHECKED_MAP_BYTES as u64;
    }
    let mut magic = [0; 8];
    let is_map = [MAP_BYTES as u64, CHECKED_MAP_BYTES as u64].contains(&bytes)
        && sys::read(fd, &mut magic) == Ok(8)
        && [DENSE, SPARSE, UNUSED].contains(&magic);
    if is_map { Ok(magic) } else { Err(libc::EINVAL) }
}

/// Stores words from this offset on, as many as fit.
fn put(page: &mut [u8], at: usize, words: impl Iterator<Item = u32>) {
    for (place, word) in
        page.get_mut(at..).unwrap_or_default().as_chunks_mut::<4>().0.iter_mut().zip(words)
    {
        place.copy_from_slice(&word.to_ne_bytes());
    }
}

fn header(magic: [u8; 8]) -> [u8; HEADER_BYTES] {
    std::array::from_fn(|at| magic.get(at).copied().unwrap_or(0))
}

/// A page whose first blocks are absent. Pages are written whole: a file system with smaller blocks would leave a hole.
fn page_of(absent: u32) -> [u8; PAGE_BYTES] {
    let mut page = [0; PAGE_BYTES];
    put(&mut page, 0, (0..absent).map(|_| ABSENT));
    page
}

/// A first write through a mapping costs ten times as much, and an opening makes thousands of maps.
fn write_at(fd: i32, page: &[u8], offset: usize) -> Result<(), i32> {
    match sys::write_at(fd, page, offset as u64)? == page.len() {
        true => Ok(()),
        false => Err(libc::ENOSPC),
    }
}

/// Fills the rest of the kernel's page around a page with zeros, since a store needs space for all of it. Call it before writing there.
fn pad(fd: i32, at: usize) -> Result<(), i32> {
    let start = at - at % sys::kernel_page_bytes();
    let pages =
        (start..CHECKED_MAP_BYTES.min(start + sys::kernel_page_bytes())).step_by(PAGE_BYTES);
    pages.filter(|other| *other != at).try_for_each(|other| write_at(fd, &[0; PAGE_BYTES], other))
}

fn write_dense(fd: i32, absent: u32) -> Result<(), i32> {
    let mut header = header(DENSE);
    let allocated = layout::offset_of(absent).next_multiple_of(PAGE_BYTES) as u32;
    put(&mut header, ALLOCATED_AT, std::iter::once(allocated));
    pad(fd, allocated as usize - PAGE_BYTES)?;
    write_at(fd, &header, 0)?;
    let mut firsts = (0..absent).step_by(PAGE_BLOCKS as usize);
    firsts.try_for_each(|first| write_at(fd, &page_of(absent - first), layout::offset_of(first)))
}

/// Only the page in which the file ends gets its words.
fn write_sparse(fd: i32, mut header: [u8; HEADER_BYTES], absent: u32) -> Result<(), i32> {
    let (whole, rest) = (absent / PAGE_BLOCKS, absent % PAGE_BLOCKS);
    let later = (whole..BLOCKS_PER_SEGMENT / PAGE_BLOCKS)
        .map(|page| layout::plain_page(page == whole && rest > 0));
    put(&mut header, PAGES_AT + whole as usize * 4, later);
    pad(fd, 0)?;
    if rest > 0 {
        pad(fd, layout::offset_of(absent - rest))?;
    }
    write_at(fd, &header, 0)?;
    match rest {
        0 => Ok(()),
        _ => write_at(fd, &page_of(rest), layout::offset_of(absent - rest)),
    }
}

/// A sparse map with checksums.
fn write_checked(fd: i32, absent: u32) -> Result<(), i32> {
    let mut header = header(SPARSE);
    put(&mut header, CHECKED_AT, std::iter::once(1));
    let length = u64::from(absent) * BLOCK_BYTES;
    header[LENGTH_AT..][..8].copy_from_slice(&length.to_ne_bytes());
    if !absent.is_multiple_of(PAGE_BLOCKS) {
        let checksums = layout::checksum_offset_of(absent - absent % PAGE_BLOCKS);
        pad(fd, checksums)?;
        write_at(fd, &[0; PAGE_BYTES], checksums)?;
    }
    write_sparse(fd, header, absent)?;
    sys::resize(fd, CHECKED_MAP_BYTES as u64)
}

fn terminated(path: &PathText) -> Result<&std::ffi::CStr, i32> {
    path.as_c_str().ok_or(libc::ENAMETOOLONG)
}
