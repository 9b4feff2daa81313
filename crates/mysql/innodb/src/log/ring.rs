//! The geometry of `ib_logfile0`, and a log that lets a server start on pages that need no redo (rule I3).

use super::number;
use super::record::{FILE_CHECKPOINT, FILE_MODIFY, SHORT_MAX};

/// The ring begins at this offset, after the header and two checkpoint blocks.
pub const RING_START: u64 = 12_288;
/// The server writes the ring in blocks of at most this size (`innodb_log_write_ahead_size`).
pub(super) const BLOCK_BYTES_MAX: usize = 4096;
const CHECKPOINT_AT: usize = 4096;
/// Names the format of MariaDB 10.8 and later.
const FORMAT: &[u8] = b"Phys";
const CREATOR: &[u8] = b"Sixfold";
/// The server reads no mini-transaction above 1 MiB.
const MTR_BYTES_MAX: usize = 256 << 10;

/// Maps LSNs to the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ring {
    /// The LSN at [`RING_START`] in the first lap.
    pub first_lsn: u64,
    /// Size of the file; above [`RING_START`].
    pub file_bytes: u64,
}

impl Ring {
    fn capacity(self) -> u64 {
        self.file_bytes - RING_START
    }

    /// Where this LSN is stored.
    #[must_use]
    pub fn offset(self, lsn: u64) -> u64 {
        RING_START + (lsn - self.first_lsn) % self.capacity()
    }

    /// The lap bit of a mini-transaction whose records end at this LSN.
    #[must_use]
    pub fn lap(self, lsn: u64) -> u8 {
        u8::from(((lsn - self.first_lsn) / self.capacity()).is_multiple_of(2))
    }
}

/// A log with one checkpoint and nothing to apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FreshLog {
    /// Its geometry.
    pub ring: Ring,
    /// The start of the file; the rest is zeros.
    pub bytes: Vec<u8>,
    /// Where the server's first mini-transaction will begin.
    pub next_lsn: u64,
}

impl FreshLog {
    /// A log for pages whose LSNs are at most `lsn`. It names every tablespace in `files` (id and path), because
    /// the server finishes interrupted DDL only on files that recovery has seen.
    #[must_use]
    pub fn new<'a>(
        lsn: u64,
        file_bytes: u64,
        files: impl Iterator<Item = (u32, &'a [u8])>,
    ) -> FreshLog {
        let first_lsn = lsn.max(RING_START).next_multiple_of(4096);
        let position = first_lsn.to_be_bytes();
        let mut bytes = vec![0; RING_START as usize];
        block(&mut bytes[..512], &[FORMAT, &[0; 4], &position, CREATOR].concat());
        block(&mut bytes[CHECKPOINT_AT..][..64], &[position, position].concat());
        let mut records = Vec::new();
        for (space, path) in files {
            if records.len() > MTR_BYTES_MAX {
                finish_mtr(&mut bytes, &mut records);
            }
            file_record(&mut records, FILE_MODIFY, space, path);
        }
        file_record(&mut records, FILE_CHECKPOINT, 0, &position);
        finish_mtr(&mut bytes, &mut records);
        let next_lsn = first_lsn + bytes.len() as u64 - RING_START;
        FreshLog { ring: Ring { first_lsn, file_bytes }, bytes, next_lsn }
    }
}

/// Fills a block that ends with its checksum.
fn block(block: &mut [u8], content: &[u8]) {
    let (body, checksum) = block.split_at_mut(block.len() - 4);
    body[..content.len()].copy_from_slice(content);
    checksum.copy_from_slice(&crc32c::crc32c(body).to_be_bytes());
}

fn file_record(out: &mut Vec<u8>, kind: u8, space: u32, payload: &[u8]) {
    let mut content = Vec::new();
    number::put(&mut content, space);
    content.push(0);
    content.extend_from_slice(payload);
    if content.len() <= SHORT_MAX {
        out.push(kind | content.len() as u8);
    } else {
        // The length counts its own bytes.
        let encoded = |own: usize| {
            let mut length = Vec::new();
            number::put(&mut length, (content.len() + own - SHORT_MAX) as u32);
            (length.len() == own).then_some(length)
        };
        out.push(kind);
        out.extend((1..=5).find_map(encoded).expect("one of the five lengths fits"));
    }
    out.extend(content);
}

fn finish_mtr(log: &mut Vec<u8>, records: &mut Vec<u8>) {
    let checksum = crc32c::crc32c(records);
    log.append(records);
    log.push(1);
    log.extend(checksum.to_be_bytes());
}
