//! How one file stores its blocks: compressed, then encrypted, then checksummed.

use bytes::Bytes;

use super::block::{Binding, CRC, Layout};
use super::compress::{self, Effort, Packer};
use super::file_key::FileKey;
use crate::codec::Malformed;

/// All that is needed to read or write a file's blocks.
pub(crate) struct Format {
    pub(crate) binding: Binding,
    pub(crate) layout: Layout,
    pub(crate) key: Option<FileKey>,
}

impl Format {
    /// Replaces `out` with the block that stores `content` at `offset`.
    pub(crate) fn encode(
        &self,
        offset: u64,
        content: &[u8],
        (packer, effort): (&mut Packer, Effort),
        out: &mut Vec<u8>,
    ) {
        assert_eq!(self.layout, Layout::V5, "only the newest layout is written");
        packer.pack(content, effort, out);
        if let Some(file) = &self.key {
            file.key.seal(&self.binding.context(offset), out);
        }
        self.binding.seal(offset, out);
    }

    /// The content of the block read from `offset`, which has at most `bytes_max` bytes.
    pub(crate) fn decode(
        &self,
        offset: u64,
        raw: Bytes,
        bytes_max: u64,
    ) -> Result<Bytes, Malformed> {
        let mut block = self.binding.open(offset, raw)?;
        if let Some(file) = &self.key {
            let mut sealed = Vec::from(block);
            let opened = file.key.open(&self.binding.context(offset), &mut sealed);
            opened.map_err(|_| Malformed("block fails authentication"))?;
            block = sealed.into();
        }
        match self.layout {
            Layout::V4 => Ok(block),
            Layout::V5 => compress::unpack(&block, bytes_max),
        }
    }
}

/// Bytes that `content` takes as a block of layout 4.
pub(crate) fn plain_length(content: &[u8]) -> u64 {
    (content.len() + CRC) as u64
}
