//! Frees the shared memory that a killed PostgreSQL leaves behind (rule D123).
//!
//! A server has one System V segment, of which a host allows only 4,096 by default, and some files in `/dev/shm`. After a crash
//! PostgreSQL frees them when it starts again in the same directory, but Sixfold starts it in a new one.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// `PGShmemHeader` (`storage/pg_shmem.h`): its magic number, and where it names the control file and the data directory.
const HEADER_MAGIC: u32 = 679_834_894;
const CONTROL_HANDLE_AT: usize = 24;
const INODE_AT: usize = 48;
const HEADER_BYTES: usize = INODE_AT + 8;
/// `dsm_control_header` (`storage/ipc/dsm.c`): the magic number and a count, then items that begin with a handle and
/// a reference count.
const CONTROL_MAGIC: u32 = 0x9a50_3d32;
const ITEMS_AT: usize = 16;
const ITEM_BYTES: usize = 40;

/// Call it only for a directory that is being discarded. Does nothing after a clean stop or a reboot.
pub(super) fn free(pgdata: &Path) {
    let Some((owner, header)) = remove_segment(pgdata) else { return };
    let is_own = |path: &PathBuf| fs::symlink_metadata(path).is_ok_and(|file| file.uid() == owner);
    let Some(control) = word(&header, CONTROL_HANDLE_AT).map(file).filter(is_own) else { return };
    let listed = handles(&fs::read(&control).unwrap_or_default());
    for path in listed.into_iter().map(file).filter(is_own).chain([control]) {
        if let Err(error) = fs::remove_file(&path) {
            tracing::debug!(%error, path = %path.display(), "cannot free shared memory");
        }
    }
}

fn file(handle: u32) -> PathBuf {
    format!("/dev/shm/PostgreSQL.{handle}").into()
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().copied().map(u32::from_ne_bytes)
}

/// The segments in use, according to the control file.
fn handles(control: &[u8]) -> Vec<u32> {
    let count = word(control, 4).filter(|_| word(control, 0) == Some(CONTROL_MAGIC)).unwrap_or(0);
    let items = control.get(ITEMS_AT..).unwrap_or_default().as_chunks::<ITEM_BYTES>().0.iter();
    let used = items.take(count as usize).filter(|item| word(*item, 4) != Some(0));
    used.filter_map(|item| word(item, 0)).collect()
}

/// Removes the segment that the lock file names, if a server made it for this very directory. Returns its owner and its first bytes.
#[expect(unsafe_code, reason = "System V shared memory has no safe interface")]
fn remove_segment(pgdata: &Path) -> Option<(u32, [u8; HEADER_BYTES])> {
    let (lock, inode) = (pgdata.join("postmaster.pid"), fs::metadata(pgdata).ok()?.ino());
    let (owner, text) = (fs::metadata(&lock).ok()?.uid(), fs::read_to_string(&lock).ok()?);
    let pid: i32 = text.lines().next()?.trim().parse().ok()?;
    let id: i32 = text.lines().nth(6)?.split_whitespace().nth(1)?.parse().ok()?;
    // SAFETY: the structure has only integers, and the kernel writes no more than it.
    let status = unsafe {
        let mut status: libc::shmid_ds = std::mem::zeroed();
        (libc::shmctl(id, libc::IPC_STAT, &raw mut status) == 0).then_some(status)?
    };
    if (status.shm_cpid, status.shm_perm.cuid) != (pid, owner) || status.shm_segsz < HEADER_BYTES {
        return None;
    }
    // SAFETY: the segment is long enough, and stays attached while its bytes are copied.
    let header = unsafe {
        let address = libc::shmat(id, std::ptr::null(), libc::SHM_RDONLY);
        if address.addr() == usize::MAX {
            return None;
        }
        let header = address.cast::<[u8; HEADER_BYTES]>().read_volatile();
        libc::shmdt(address);
        header
    };
    // A copy of a running server's directory has its lock file too.
    if word(&header, 0) != Some(HEADER_MAGIC) || header[INODE_AT..] != inode.to_ne_bytes() {
        return None;
    }
    // SAFETY: this command takes no buffer.
    unsafe { libc::shmctl(id, libc::IPC_RMID, std::ptr::null_mut()) };
    Some((owner, header))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_counted_items_in_use_are_listed_however_short_the_file_is() {
        let item = |handle: u32, references: u32| [handle, references, 0, 0, 0, 0, 0, 0, 0, 0];
        let words =
            [&[CONTROL_MAGIC, 3, 9, 0][..], &item(10, 2), &item(12, 0), &item(14, 1), &item(16, 2)];
        let control: Vec<u8> = words.concat().into_iter().flat_map(u32::to_ne_bytes).collect();
        assert_eq!(handles(&control), [10, 14]);
        for length in 0..control.len() {
            assert!([10, 14].starts_with(&handles(&control[..length])), "{length} bytes");
        }
        assert_eq!(handles(&control[4..]), [0; 0], "another magic number");
    }
}
