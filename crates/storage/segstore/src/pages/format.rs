//! How one file stores its blocks: compressed, then encrypted, then checksummed.

use bytes::Bytes;

use super::block::{Binding, CRC, Layout};
use super::compress;
use super::file_key::FileKey;
use crate::codec::Malformed;

/// All that is needed to read or write a file's blocks.
pub(crate) struct Format {
    pub(crate) binding: Binding,
    pub(crate) layout: Layout,
    pub(crate) key: Option<FileKey>,
}

/// A block that has passed its checks.
pub(crate) struct Decoded {
    pub(crate) content: Bytes,
    /// The content as it was compressed; layout 4 has no such form.
    pub(crate) packed: Option<Bytes>,
}

impl Format {
    /// Turns packed content into the block that stores it at `offset`.
    pub(crate) fn seal(&self, offset: u64, out: &mut Vec<u8>) {
        assert_eq!(self.layout, Layout::V5, "only the newest layout is written");
        if let Some(file) = &self.key {
            file.key.seal(&self.binding.context(offset), out);
        }
        self.binding.seal(offset, out);
    }

    /// The block read from `offset`, checked and decrypted.
    pub(crate) fn open(&self, offset: u64, raw: Bytes) -> Result<Bytes, Malformed> {
        let block = self.binding.open(offset, raw)?;
        let Some(file) = &self.key else { return Ok(block) };
        let mut sealed = Vec::from(block);
        let opened = file.key.open(&self.binding.context(offset), &mut sealed);
        opened.map_err(|_| Malformed("block fails authentication"))?;
        Ok(sealed.into())
    }

    /// The content of the block read from `offset`, which has at most `bytes_max` bytes.
    pub(crate) fn decode(
        &self,
        offset: u64,
        raw: Bytes,
        bytes_max: u64,
    ) -> Result<Decoded, Malformed> {
        let block = self.open(offset, raw)?;
        match self.layout {
            Layout::V4 => Ok(Decoded { content: block, packed: None }),
            Layout::V5 => {
                Ok(Decoded { content: compress::unpack(&block, bytes_max)?, packed: Some(block) })
            }
        }
    }
}

/// Bytes that `content` takes as a block of layout 4.
pub(crate) fn plain_length(content: &[u8]) -> u64 {
    (content.len() + CRC) as u64
}
