//! Files that hold space for a full disk (rule C23): spare WAL segments, which the preload library renames into
//! `pg_wal`, placeholders for their names there, and a ballast that is cut short when the daemon must write a small file.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use daemon::DiskSpace;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use seam::Instance;
use seam::space::{SPARE_SEGMENTS, WAL_PLACEHOLDERS};

use crate::disk::shortage::is_full;

/// The ballast's file, below the instance's directory.
const BALLAST: &str = "shm/ballast";
const BALLAST_BYTES: u64 = 2 << 20;
/// What one release frees.
pub(super) const BALLAST_STEP: u64 = 256 << 10;
/// With segments larger than this there is one spare only.
const SMALL_SEGMENT_BYTES: u64 = 16 << 20;

/// The reserve of a running instance.
#[derive(Debug)]
pub(crate) struct Reserve {
    instance: Instance,
    segment_bytes: u64,
}

impl Reserve {
    /// Also allocates the segments in `pg_wal`, which an older version may have left sparse.
    pub(crate) fn new(instance: Instance, segment_bytes: u64) -> Reserve {
        let segments = fs::read_dir(Path::new(instance.pgdata().as_str()).join("pg_wal"));
        for entry in segments.into_iter().flatten().flatten() {
            let is_sparse = entry.metadata().is_ok_and(|file| {
                file.len() == segment_bytes
                    && std::os::unix::fs::MetadataExt::blocks(&file) * 512 < segment_bytes
            });
            if is_sparse && let Ok(file) = OpenOptions::new().write(true).open(entry.path()) {
                allocate(&file, segment_bytes).ok(); // without space it stays as it is
            }
        }
        Reserve { instance, segment_bytes }
    }

    /// Creates what is missing, as far as the disk allows. Returns the bytes that must be free, beyond the headroom,
    /// for the next file; zero when none is missing.
    pub(crate) fn replenish(&self) -> io::Result<u64> {
        for number in 0..WAL_PLACEHOLDERS {
            // It usually exists. Otherwise the disk may be full, or the data directory not built yet.
            // volatile: it only holds space, and is made again
            File::create_new(self.instance.wal_placeholder(number).as_str()).ok();
        }
        let shm = PathBuf::from(self.instance.shm().as_str());
        let count = if self.segment_bytes > SMALL_SEGMENT_BYTES { 1 } else { SPARE_SEGMENTS };
        let spares = (0..count).map(|number| (spare(&self.instance, number), self.segment_bytes));
        let ballast = (shm.with_file_name(BALLAST), BALLAST_BYTES);
        for (path, bytes) in std::iter::once(ballast).chain(spares) {
            if fs::metadata(&path).is_ok_and(|file| file.len() == bytes) {
                continue;
            }
            // Twice: a server that is starting has yet to copy its first segment.
            let (disk, needed) = (DiskSpace::of(&shm)?, 2 * bytes);
            if disk.free < needed + disk.headroom {
                return Ok(needed);
            }
            let draft = shm.join("reserve.new");
            // volatile: it only holds space, and is made again
            if let Err(error) = self.create(&draft, bytes).and_then(|()| fs::rename(&draft, &path))
            {
                fs::remove_file(&draft).ok(); // it may not exist
                return if is_full(&error) { Ok(needed) } else { Err(error) };
            }
        }
        Ok(0)
    }

    fn create(&self, path: &Path, bytes: u64) -> io::Result<()> {
        let mut options = OpenOptions::new();
        // volatile: it only holds space, and is made again
        allocate(&options.write(true).create(true).truncate(true).mode(0o600).open(path)?, bytes)
    }
}

fn spare(instance: &Instance, number: u32) -> PathBuf {
    PathBuf::from(instance.spare_wal(number).as_str())
}

/// Makes a file at least so long, and gives those bytes their space where the file system can.
pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    match rustix::io::retry_on_intr(|| {
        rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes)
    }) {
        Err(Errno::OPNOTSUPP) if file.metadata()?.len() < bytes => file.set_len(bytes),
        Err(Errno::OPNOTSUPP) => Ok(()),
        allocated => Ok(allocated?),
    }
}

/// Frees a little of the ballast of the instance in this directory. Returns whether there was any.
pub(crate) fn release_ballast(instance: &Path) -> bool {
    let release = || {
        let file = OpenOptions::new().write(true).open(instance.join(BALLAST))?;
        let bytes = file.metadata()?.len();
        file.set_len(bytes.saturating_sub(BALLAST_STEP)).map(|()| bytes > 0)
    };
    release().unwrap_or(false)
}

/// Deletes one file of the reserve of the instance in this directory, for a start or a promotion that needs its space.
/// Returns whether there was one.
pub(crate) fn release_file(directory: &Path) -> bool {
    let instance = Instance::new(directory.as_os_str().as_encoded_bytes(), None);
    let spares = instance
        .iter()
        .flat_map(|instance| (0..SPARE_SEGMENTS).map(|number| spare(instance, number)));
    std::iter::once(directory.join(BALLAST)).chain(spares).any(|path| {
        // Renamed first, or PostgreSQL might just be taking it. Then cut: XFS frees a deleted file's space later.
        let taken = path.with_file_name("reserve.old");
        // volatile: it only holds space, and is made again
        fs::rename(&path, &taken).is_ok()
            && File::create(&taken).and_then(|_| fs::remove_file(&taken)).is_ok()
    })
}
