//! The fields that objects are made of: little-endian numbers, keys and counted bytes.

use bytes::{BufMut as _, Bytes};
use types::PageKey;

/// Why an object cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FormatError {
    /// A newer release wrote it.
    #[error("it has format {0}, which is newer than this program; upgrade Sixfold")]
    Version(u8),
    /// Its bytes changed, or it was stored under another key.
    #[error("its checksum does not match: it is corrupt, or was copied from another key")]
    Checksum,
    /// It is not what an archiver writes.
    #[error("it is corrupt: {0}")]
    Malformed(&'static str),
}

/// What is left of an object.
pub(super) struct Fields(pub Bytes);

impl Fields {
    pub fn take(&mut self, length: usize) -> Result<Bytes, FormatError> {
        if length > self.0.len() {
            return Err(FormatError::Malformed("it ends too early"));
        }
        Ok(self.0.split_to(length))
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], FormatError> {
        Ok(*self.take(N)?.first_chunk().expect("as many bytes were taken"))
    }

    pub fn u32(&mut self) -> Result<u32, FormatError> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, FormatError> {
        self.array().map(u64::from_le_bytes)
    }

    pub fn key(&mut self) -> Result<PageKey, FormatError> {
        self.array().map(PageKey)
    }

    pub fn bytes(&mut self) -> Result<Bytes, FormatError> {
        let length = self.u32()?;
        self.take(length as usize)
    }
}

pub(super) fn put_count(out: &mut Vec<u8>, count: usize) {
    out.put_u32_le(u32::try_from(count).expect("a batch is far below 4 GiB"));
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.put_slice(bytes);
}

pub(super) fn check(holds: bool, otherwise: &'static str) -> Result<(), FormatError> {
    if holds { Ok(()) } else { Err(FormatError::Malformed(otherwise)) }
}
