//! Reading neighbouring pages for a scan. Those that nothing has changed since they came into the base stay in their
//! compressed blocks, which the reader opens (rule S40).

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use types::{Lsn, PageKey, SegmentId};

use crate::pages::Layers;
use crate::pages::block::BlockAt;
use crate::pages::file::PageFile;
use crate::store::Store;

/// Larger blocks have a long value in them, which the reader may not want.
const PLAIN_BYTES_MAX: u32 = 128 << 10;

/// Compressed blocks, and which of them has each page.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct PackedRead {
    /// Checked and decrypted.
    pub blocks: Vec<Bytes>,
    /// For each key, the numbers of its blocks. `None` for a page that must be built.
    pub places: Vec<Option<Range<u32>>>,
}

impl Store {
    /// The blocks of those of the keys that need no other. It never fails: [`Store::read_page`] tells why a page cannot
    /// be had.
    #[doc(hidden)]
    #[must_use]
    pub fn read_packed(&self, id: SegmentId, keys: &[PageKey], read_point: Lsn) -> PackedRead {
        let mut read = PackedRead { blocks: Vec::new(), places: vec![None; keys.len()] };
        let wanted = self.only_blocks(id, keys, read_point).unwrap_or_default();
        for run in wanted.chunk_by(Wanted::is_followed_by) {
            let mut blocks: Vec<BlockAt> =
                run.iter().flat_map(|page| &page.blocks).copied().collect();
            blocks.sort_by_key(|at| at.offset);
            blocks.dedup();
            let Some(packed) = run[0].file.packed_blocks(&blocks) else { continue };
            for page in run {
                let first = blocks.partition_point(|at| at.offset < page.blocks[0].offset);
                let first = read.blocks.len() + first;
                read.places[page.number] = Some(first as u32..(first + page.blocks.len()) as u32);
            }
            read.blocks.extend(packed);
        }
        read
    }

    /// As a page read does, it takes what memory has and the list of files at one moment.
    fn only_blocks(&self, id: SegmentId, keys: &[PageKey], read_point: Lsn) -> Option<Vec<Wanted>> {
        let segment = self.segment(id).ok()?;
        let index = segment.read();
        index.check_horizon(read_point).ok()?;
        let is_unchanged = |(_, key): &(usize, &PageKey)| {
            let found = index.collect(&*self.engine, key, read_point);
            found.version().is_none() && !found.is_done()
        };
        let unchanged: Vec<_> = keys.iter().enumerate().filter(is_unchanged).collect();
        let files = Arc::clone(&index.files);
        drop(index);
        let layers = Layers::of(&files);
        let in_base = |(number, key)| {
            let (file, blocks) = layers.only_blocks(key, read_point)?;
            let is_small = blocks.iter().all(|at| at.plain <= PLAIN_BYTES_MAX);
            is_small.then(|| Wanted { number, file: Arc::clone(file), blocks })
        };
        Some(unchanged.into_iter().filter_map(in_base).collect())
    }
}

/// A page that is only in the base.
struct Wanted {
    /// Its position in the request.
    number: usize,
    file: Arc<PageFile>,
    /// At least one.
    blocks: Vec<BlockAt>,
}

impl Wanted {
    /// Whether one read gets the blocks of both, and no others.
    fn is_followed_by(&self, next: &Wanted) -> bool {
        let end = self.blocks.last().map_or(0, |at| at.bytes().end);
        Arc::ptr_eq(&self.file, &next.file)
            && (self.blocks[0].offset..=end).contains(&next.blocks[0].offset)
    }
}
