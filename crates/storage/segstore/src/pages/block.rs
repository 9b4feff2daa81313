//! Bytes of a page file: blocks of entries, the sections behind them, the footer.
//!
//! Every block and section ends with a checksum seeded with the segment, the file's birth number and
//! its own offset, so that right bytes in the wrong place do not pass.

use std::ops::Range;

use bytes::Bytes;
use types::{Epoch, PageKey, SegmentId, Span};
use wire::block::{Entry, Kind};

use super::version::{RangeDelete, Version, What};
use crate::codec::{self, Malformed, Reader, get_segment, put_segment, put_varint};

/// Checksum behind a block.
pub(crate) const CRC: usize = 4;
/// Bytes of the file's footer.
pub(crate) const FOOTER: usize = 128;

/// Bytes of an index entry in layout 4.
pub(crate) const INDEX_ENTRY_V4: usize = PageKey::SIZE + 12;

const FILTER_PROBES: u64 = 6;

/// The store format that wrote a page file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Layout {
    /// A block is its content and a checksum.
    V4 = 4,
    /// Blocks are packed, and may be encrypted.
    #[default]
    V5 = 5,
}

impl Layout {
    pub(crate) fn from_byte(byte: u8) -> Result<Layout, Malformed> {
        match byte {
            4 => Ok(Layout::V4),
            5 => Ok(Layout::V5),
            _ => Err(Malformed("unknown page file layout")),
        }
    }
}

fn footer_magic(layout: Layout) -> [u8; 8] {
    match layout {
        Layout::V4 => *b"6fPAGE\0\x01",
        Layout::V5 => *b"6fPAGE\0\x02",
    }
}

/// What binds a file's checksums.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Binding {
    /// The segment that first wrote the file.
    pub(crate) segment: SegmentId,
    /// Number given at the file's first writing, kept when it is copied.
    pub(crate) birth: u64,
}

impl Binding {
    fn crc(self, offset: u64, bytes: &[u8]) -> u32 {
        crc32c::crc32c_append(codec::seed(self.segment, self.birth, offset), bytes)
    }

    /// What encryption binds a block at `offset` to.
    pub(crate) fn context(self, offset: u64) -> Vec<u8> {
        let mut context = Vec::with_capacity(40);
        context.extend_from_slice(b"page");
        put_segment(&mut context, self.segment);
        context.extend_from_slice(&self.birth.to_le_bytes());
        context.extend_from_slice(&offset.to_le_bytes());
        context
    }

    /// Ends a block that will lie at `offset`.
    pub(crate) fn seal(self, offset: u64, block: &mut Vec<u8>) {
        let crc = self.crc(offset, block);
        block.extend_from_slice(&crc.to_le_bytes());
    }

    /// The content of a block read from `offset`.
    pub(crate) fn open(self, offset: u64, block: Bytes) -> Result<Bytes, Malformed> {
        let content = block.len().checked_sub(CRC).ok_or(Malformed("block too short"))?;
        let crc = block.slice(content..);
        let block = block.slice(..content);
        if *crc != self.crc(offset, &block).to_le_bytes() {
            return Err(Malformed("block checksum mismatch"));
        }
        Ok(block)
    }
}

/// Appends one entry; `previous` is the key of the entry before it in the block.
pub(crate) fn put_entry(
    out: &mut Vec<u8>,
    previous: Option<&PageKey>,
    key: &PageKey,
    version: &Version,
) {
    let shared = previous.map_or(0, |last| last.common_prefix(key));
    let kind = match version.what {
        What::Apply(_) => Kind::Apply,
        What::Put(_) => Kind::Put,
        What::Image(_) => Kind::Image,
    };
    out.push(shared as u8 | (kind as u8) << 5);
    out.extend_from_slice(&key.0[shared..]);
    put_varint(out, u64::from(version.number));
    put_varint(out, version.span.end.0);
    put_varint(out, version.span.end.bytes_since(version.span.start));
    codec::put_bytes(out, version.bytes());
}

/// Entries of a block, in order; bodies are slices of it.
pub(crate) fn entries(block: &Bytes) -> Result<Vec<(PageKey, Version)>, Malformed> {
    let mut entries = Vec::new();
    for entry in wire::block::entries(block) {
        let Entry { key, span, number, kind, body } = entry.map_err(Malformed)?;
        let what = match kind {
            Kind::Apply => What::Apply(body),
            Kind::Put => What::Put(body),
            Kind::Image => What::Image(body),
        };
        entries.push((key, Version { span, number, epoch: Epoch(0), what }));
    }
    Ok(entries)
}

/// Where a block lies and the first key in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BlockAt {
    pub(crate) first: PageKey,
    pub(crate) offset: u64,
    pub(crate) length: u32,
    /// Its length in layout 4: content and checksum.
    pub(crate) plain: u32,
}

impl BlockAt {
    /// Its offsets in the file.
    pub(crate) fn bytes(&self) -> Range<u64> {
        self.offset..self.offset + u64::from(self.length)
    }
}

pub(crate) fn put_index(blocks: &[BlockAt], layout: Layout) -> Vec<u8> {
    let mut out = Vec::with_capacity(blocks.len() * (INDEX_ENTRY_V4 + 4));
    for block in blocks {
        out.extend_from_slice(&block.first.0);
        out.extend_from_slice(&block.offset.to_le_bytes());
        out.extend_from_slice(&block.length.to_le_bytes());
        if layout != Layout::V4 {
            out.extend_from_slice(&block.plain.to_le_bytes());
        }
    }
    out
}

pub(crate) fn get_index(
    bytes: &[u8],
    layout: Layout,
    file_bytes: u64,
) -> Result<Vec<BlockAt>, Malformed> {
    let mut reader = Reader::new(bytes);
    let mut blocks = Vec::with_capacity(bytes.len() / INDEX_ENTRY_V4);
    while !reader.is_done() {
        let (first, offset, length) = (reader.key()?, reader.u64()?, reader.u32()?);
        let plain = if layout == Layout::V4 { length } else { reader.u32()? };
        let block = BlockAt { first, offset, length, plain };
        if block.offset.checked_add(u64::from(block.length)).is_none_or(|end| end > file_bytes) {
            return Err(Malformed("block extends past the end of the file"));
        }
        blocks.push(block);
    }
    Ok(blocks)
}

pub(crate) fn put_deletes(deletes: &[RangeDelete]) -> Vec<u8> {
    let mut out = Vec::new();
    for delete in deletes {
        out.extend_from_slice(&delete.from.0);
        out.extend_from_slice(&delete.to.0);
        out.extend_from_slice(&delete.span.start.0.to_le_bytes());
        out.extend_from_slice(&delete.span.end.0.to_le_bytes());
        out.extend_from_slice(&delete.number.to_le_bytes());
    }
    out
}

pub(crate) fn get_deletes(bytes: &[u8]) -> Result<Vec<RangeDelete>, Malformed> {
    let mut reader = Reader::new(bytes);
    let mut deletes = Vec::new();
    while !reader.is_done() {
        deletes.push(RangeDelete {
            from: reader.key()?,
            to: reader.key()?,
            span: Span { start: reader.lsn()?, end: reader.lsn()? },
            number: reader.u32()?,
            epoch: Epoch(0),
        });
    }
    Ok(deletes)
}

/// A section's place.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Section {
    pub(crate) offset: u64,
    pub(crate) length: u64,
}

/// The last bytes of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Footer {
    pub(crate) index: Section,
    pub(crate) filter: Section,
    pub(crate) deletes: Section,
}

impl Footer {
    pub(crate) fn sections(&self) -> [Section; 3] {
        [self.index, self.filter, self.deletes]
    }

    /// Where the sections begin.
    pub(crate) fn start(&self) -> u64 {
        self.index.offset.min(self.filter.offset).min(self.deletes.offset)
    }

    pub(crate) fn encode(&self, binding: Binding, layout: Layout, offset: u64) -> Vec<u8> {
        let mut out = Vec::with_capacity(FOOTER);
        out.extend_from_slice(&footer_magic(layout));
        put_segment(&mut out, binding.segment);
        out.extend_from_slice(&binding.birth.to_le_bytes());
        for section in self.sections() {
            out.extend_from_slice(&section.offset.to_le_bytes());
            out.extend_from_slice(&section.length.to_le_bytes());
        }
        out.resize(FOOTER - CRC, 0);
        binding.seal(offset, &mut out);
        out
    }

    pub(crate) fn decode(
        binding: Binding,
        layout: Layout,
        offset: u64,
        raw: Bytes,
    ) -> Result<Footer, Malformed> {
        let content = binding.open(offset, raw)?;
        let mut reader = Reader::new(&content);
        if reader.fixed::<8>()? != footer_magic(layout)
            || get_segment(&mut reader)? != binding.segment
            || reader.u64()? != binding.birth
        {
            return Err(Malformed("footer belongs to another file"));
        }
        let mut section = || -> Result<Section, Malformed> {
            let found = Section { offset: reader.u64()?, length: reader.u64()? };
            let end = found.offset.checked_add(found.length);
            if end.is_none_or(|end| end > offset) || found.length < CRC as u64 {
                return Err(Malformed("section extends past the end of the file"));
            }
            Ok(found)
        };
        Ok(Footer { index: section()?, filter: section()?, deletes: section()? })
    }
}

/// Two bits positions' worth of hash of a key.
pub(crate) fn key_hash(key: &PageKey) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325u64;
    for chunk in key.0.chunks(8) {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        hash ^= hash >> 29;
    }
    hash ^ (hash >> 32)
}

fn probes(hash: u64, bits: u64) -> impl Iterator<Item = usize> {
    let step = (hash >> 33) | 1;
    (0..FILTER_PROBES).map(move |i| (hash.wrapping_add(step.wrapping_mul(i)) % bits) as usize)
}

/// A set of keys that may say yes wrongly, but never no: ten bits a key.
pub(crate) fn filter(hashes: &[u64]) -> Vec<u8> {
    let bytes = (hashes.len() * 10).div_ceil(8).max(8);
    let mut filter = vec![0u8; bytes];
    for hash in hashes {
        for bit in probes(*hash, bytes as u64 * 8) {
            filter[bit / 8] |= 1 << (bit % 8);
        }
    }
    filter
}

/// Whether the filter may hold a key of this hash.
pub(crate) fn filter_may_hold(filter: &[u8], hash: u64) -> bool {
    let bits = filter.len() as u64 * 8;
    bits == 0 || probes(hash, bits).all(|bit| filter[bit / 8] & (1 << (bit % 8)) != 0)
}
