//! A block that a merge has read. If the merge writes the same content, it is not compressed again (S29).

use bytes::Bytes;

use super::compress::{self, Effort};
use super::file::Block;
use super::version::Version;

pub(crate) struct Original {
    first_body: Bytes,
    pub(super) content: Bytes,
    pub(super) packed: Bytes,
    is_small: bool,
}

impl Original {
    pub(super) fn of(block: &Block, is_base: bool) -> Option<Original> {
        let (content, packed) = (block.bytes.content.clone(), block.bytes.packed.clone()?);
        let is_small = is_base || compress::is_small(&packed, &content);
        Some(Original {
            first_body: block.entries.first()?.1.bytes().clone(),
            content,
            packed,
            is_small,
        })
    }

    /// Whether this version was read as the block's first. A wrong answer costs only time or space.
    pub(crate) fn begins_with(&self, version: &Version) -> bool {
        std::ptr::eq::<[u8]>(&*self.first_body, &**version.bytes())
    }

    pub(super) fn is_enough_for(&self, effort: Effort) -> bool {
        self.is_small || effort != Effort::Small
    }
}
