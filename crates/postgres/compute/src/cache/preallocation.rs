//! XFS allocates beyond the end of a file that grows, up to as much again as the file has, and keeps that for minutes.
//! Those blocks are not cached pages: they are not counted, and are released once the file rests (rule C24).

use std::fs::{File, Metadata};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use seam::{BLOCK_BYTES, BLOCKS_PER_SEGMENT, Instance, SegmentName};

use crate::cache::claimants::Claimants;
use crate::cache::local::Local;

/// XFS preallocates nothing for smaller files.
const FILE_BYTES_MIN: u64 = 64 << 10;
/// A file that has not been written for so long has stopped growing.
const AT_REST: Duration = Duration::from_secs(2);
/// `_IOWR('f', 11, struct fiemap)`, and the structures of `linux/fiemap.h`.
const FS_IOC_FIEMAP: libc::Ioctl = 0xC020_660B_u32 as libc::Ioctl;
const EXTENTS: usize = 32;

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    rest: [u64; 4],
}

#[repr(C)]
#[derive(Default)]
struct ExtentMap {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    capacity: u32,
    reserved: u32,
    extents: [Extent; EXTENTS],
}

/// What a file has allocated beyond its end.
#[derive(Debug)]
pub(super) struct Preallocated {
    pub(super) bytes: u64,
    name: SegmentName,
    /// From the file's end to that of the last extent.
    range: Range<u64>,
    is_at_rest: bool,
}

/// Whether the instance's file system preallocates.
pub(super) fn is_possible(instance: &Instance) -> bool {
    const XFS: rustix::fs::FsWord = 0x5846_5342;
    rustix::fs::statfs(instance.pgdata().as_str()).is_ok_and(|disk| disk.f_type == XFS)
}

impl Preallocated {
    /// `None` if the file has nothing beyond its end, or cannot be examined.
    pub(super) fn of(instance: &Instance, name: &SegmentName, file: &Metadata) -> Option<Self> {
        if file.len() < FILE_BYTES_MIN || file.blocks() == 0 {
            return None;
        }
        let open = File::open(instance.data(name).as_str()).ok()?;
        let start = file.len().next_multiple_of(BLOCK_BYTES);
        let (mut bytes, mut end) = (0, start);
        loop {
            let map = extents_from(&open, end).ok()?;
            for extent in map.extents.iter().take(map.mapped as usize) {
                let extent_end = extent.logical.saturating_add(extent.length);
                bytes += extent_end.saturating_sub(extent.logical.max(end));
                end = end.max(extent_end);
            }
            if (map.mapped as usize) < EXTENTS {
                break;
            }
        }
        let is_at_rest = file.modified().ok()?.elapsed().is_ok_and(|age| age > AT_REST);
        (bytes > 0).then_some(Preallocated { bytes, name: *name, range: start..end, is_at_rest })
    }

    /// Gives the space back if the file rests. Claims keep PostgreSQL from writing there meanwhile.
    pub(super) fn release(&self, claimants: &Claimants) -> io::Result<()> {
        if !self.is_at_rest {
            return Ok(());
        }
        let Some(local) = Local::open(claimants.instance(), &self.name)? else { return Ok(()) };
        let block = |at: u64| u32::try_from(at.div_ceil(BLOCK_BYTES)).unwrap_or(u32::MAX);
        let (first, end) = (block(self.range.start), block(self.range.end));
        // Nobody writes beyond a segment's last block.
        let claimed = first..end.min(BLOCKS_PER_SEGMENT);
        local.map.make_room_for(claimed.clone()).map_err(io::Error::from_raw_os_error)?;
        let mut punched = Ok(());
        claimants.with(|claimant| {
            seam::access::discard(&local.map, &self.name, claimant, claimed, || {
                punched = local.punch_beyond_end(first..end);
                false // the blocks stay as they are
            });
        });
        punched
    }
}

fn extents_from(file: &File, start: u64) -> io::Result<ExtentMap> {
    let (length, capacity) = (u64::MAX - start, EXTENTS as u32);
    let mut map = ExtentMap { start, length, capacity, ..ExtentMap::default() };
    // SAFETY: `map` has the kernel's layout, and room for as many extents as it says.
    #[expect(unsafe_code, reason = "rustix has no FIEMAP")]
    let result = unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP, &raw mut map) };
    if result == 0 { Ok(map) } else { Err(io::Error::last_os_error()) }
}
