//! Shows any page file as store format 4 would have written it, for a node of that release that copies
//! the segment. Nothing is written: the index has each block's uncompressed length, so any range of that
//! file can be made from the blocks that it covers.

use std::ops::Range;

use bytes::Bytes;
use types::SegmentId;

use super::block::{self, Binding, BlockAt, Footer, Layout, Section};
use super::file::{Loaded, PageFile};
use super::format::plain_length;
use crate::error::StoreError;

impl PageFile {
    /// Bytes of the file in layout 4, bound to `segment`. That file has `meta.bytes` bytes.
    pub(crate) fn read_as_v4(
        &self,
        segment: SegmentId,
        offset: u64,
        length: u64,
    ) -> Result<Bytes, StoreError> {
        let binding = Binding { segment, birth: self.meta.birth };
        let wanted = offset..offset.saturating_add(length);
        let loaded = self.loaded()?;
        let (mut out, mut at) = (Vec::new(), 0);
        let mut index = Vec::with_capacity(loaded.blocks.len());
        for block in &loaded.blocks {
            let end = at + u64::from(block.plain);
            if at < wanted.end && wanted.start < end {
                let content = self.content(block).inspect_err(|error| {
                    self.note_block(block, error);
                })?;
                let mut bytes = Vec::from(content);
                binding.seal(at, &mut bytes);
                out.extend_from_slice(overlap(&bytes, at, &wanted));
            }
            index.push(BlockAt { offset: at, length: block.plain, ..*block });
            at = end;
        }
        if at < wanted.end {
            out.extend_from_slice(overlap(&tail(binding, at, &index, &loaded), at, &wanted));
        }
        Ok(out.into())
    }
}

/// What follows the blocks, which end at `offset`.
fn tail(binding: Binding, offset: u64, index: &[BlockAt], loaded: &Loaded) -> Vec<u8> {
    let mut out = Vec::new();
    let mut section = |mut content: Vec<u8>| {
        let place = Section { offset: offset + out.len() as u64, length: plain_length(&content) };
        binding.seal(place.offset, &mut content);
        out.append(&mut content);
        place
    };
    let footer = Footer {
        index: section(block::put_index(index, Layout::V4)),
        filter: section(loaded.filter.to_vec()),
        deletes: section(block::put_deletes(&loaded.deletes)),
    };
    out.extend(footer.encode(binding, Layout::V4, offset + out.len() as u64));
    out
}

/// The part of `bytes`, which lie at `offset`, that is within `wanted`.
fn overlap<'a>(bytes: &'a [u8], offset: u64, wanted: &Range<u64>) -> &'a [u8] {
    let within = |place: u64| place.saturating_sub(offset).min(bytes.len() as u64) as usize;
    &bytes[within(wanted.start)..within(wanted.end)]
}
