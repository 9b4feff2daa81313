//! A batch that stays encoded from the writer to the hot log, compressed unless it is tiny.
//!
//! The writer encodes and compresses a batch once for all six members. A node checks it, stores the
//! bytes that it received, and indexes the parts in place.

use bytes::Bytes;
use types::{BATCH_BYTES_MAX, Lsn};

use crate::batch::{Batch, BatchHeader, Part};
use crate::batch_codec::{AppliedPart, Context, Format, RawHeader, put_applied, put_part};
use crate::codec::{Reader, Wire};
use crate::error::WireError;
use crate::parts::PackedParts;

/// Shorter bodies are not compressed: they have too few repetitions.
const COMPRESS_BYTES_MIN: usize = 512;
/// LZ4 cannot expand its input more than this many times.
const EXPANSION_MAX: usize = 255;
/// A builder gives up buffers that one long record made larger than this.
const BUFFER_BYTES_KEPT: usize = 256 << 10;

/// A checked batch in its encoded form, of either batch format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedBatch {
    header: BatchHeader,
    encoded: Bytes,
    parts: PackedParts,
    body_bytes: usize,
}

impl PackedBatch {
    /// Checks that `encoded` is exactly one batch, and decompresses it if need be.
    ///
    /// # Errors
    /// When the bytes are damaged, malformed or over a limit.
    pub fn parse(encoded: Bytes) -> Result<PackedBatch, WireError> {
        let mut from = Reader::new(encoded.clone());
        let (raw, body) = RawHeader::take(&mut from)?;
        let bytes = match raw.format {
            Format::Plain => body,
            Format::Lz4 => decompress(&body)?,
        };
        let parts = PackedParts { bytes, base: raw.header.base, count: raw.part_count };
        let mut body_bytes = 0;
        parts.check(&mut from, raw.header.last, |part| body_bytes += part.body.len())?;
        Ok(PackedBatch { header: raw.header, encoded, parts, body_bytes })
    }

    /// Checks both checksums of an encoded batch, without decompressing it.
    ///
    /// # Errors
    /// When the bytes are not exactly one intact batch.
    #[doc(hidden)]
    pub fn check(encoded: Bytes) -> Result<BatchHeader, WireError> {
        RawHeader::take(&mut Reader::new(encoded)).map(|(raw, _)| raw.header)
    }

    /// What the batch says about itself.
    #[must_use]
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The bytes that are sent and stored.
    #[must_use]
    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// Its parts.
    #[must_use]
    pub fn parts(&self) -> &PackedParts {
        &self.parts
    }

    /// Bytes of the records that its parts carry.
    #[must_use]
    pub fn body_bytes(&self) -> usize {
        self.body_bytes
    }

    /// The batch as values.
    #[must_use]
    pub fn unpack(&self) -> Batch {
        let (mut cursor, mut parts) = (self.parts.cursor(), Vec::new());
        parts.reserve_exact(self.parts.count as usize);
        while let Some(view) = cursor.next() {
            parts.push(self.parts.to_part(view));
        }
        Batch { header: self.header.clone(), parts }
    }

    /// Converts an encoded batch of either format to format 1, which wire version 2 can read.
    ///
    /// # Errors
    /// When the bytes are not a batch.
    pub fn to_plain(encoded: Bytes) -> Result<Bytes, WireError> {
        if RawHeader::read(&encoded)?.format == Format::Plain {
            return Ok(encoded);
        }
        let PackedBatch { header, parts, .. } = PackedBatch::parse(encoded)?;
        Ok(RawHeader::join(&header, Format::Plain, parts.count, &parts.bytes))
    }
}

impl From<&Batch> for PackedBatch {
    fn from(batch: &Batch) -> PackedBatch {
        let encoded = batch.encode();
        let bytes = encoded.slice(BatchHeader::SIZE..);
        let parts = PackedParts { bytes, base: batch.header.base, count: batch.parts.len() as u32 };
        let body_bytes = batch.parts.iter().map(|part| part.body.len()).sum();
        PackedBatch { header: batch.header.clone(), encoded, parts, body_bytes }
    }
}

/// It is always a frame's whole payload.
impl Wire for PackedBatch {
    const BYTES_MIN: usize = BatchHeader::SIZE;
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.encoded);
    }
    fn get(from: &mut Reader) -> Result<Self, WireError> {
        PackedBatch::parse(from.take(from.remaining(), "batch")?)
    }
}

fn decompress(body: &[u8]) -> Result<Bytes, WireError> {
    let (length, block) =
        body.split_first_chunk().ok_or(WireError::Short { what: "batch body" })?;
    let length = u32::from_le_bytes(*length) as usize;
    let limit = (BATCH_BYTES_MAX - BatchHeader::SIZE).min(block.len() * EXPANSION_MAX);
    if length > limit {
        let (found, limit) = (length as u64, limit as u64);
        return Err(WireError::Limit { what: "uncompressed batch length", found, limit });
    }
    match lz4::block::decompress(block, Some(length as i32)) {
        Ok(plain) if plain.len() == length => Ok(plain.into()),
        _ => Err(WireError::Invalid { what: "a batch body that does not decompress" }),
    }
}

/// Encodes one group's parts as they come, batch after batch.
pub struct BatchBuilder {
    body: Vec<u8>,
    compressed: Vec<u8>,
    context: Context,
    count: u32,
}

impl BatchBuilder {
    /// A builder whose first part follows the one that ends at `base`.
    #[must_use]
    pub fn new(base: Lsn) -> BatchBuilder {
        let context = Context::new(base);
        BatchBuilder { body: Vec::new(), compressed: Vec::new(), context, count: 0 }
    }

    /// Adds a part to the open batch.
    #[inline]
    pub fn push(&mut self, part: &Part) {
        put_part(&mut self.body, &mut self.context, part);
        self.count += 1;
    }

    /// [`BatchBuilder::push`] for a borrowed part.
    #[doc(hidden)]
    #[inline]
    pub fn push_applied(&mut self, part: &AppliedPart<'_>) {
        put_applied(&mut self.body, &mut self.context, part);
        self.count += 1;
    }

    /// End of the last part pushed.
    #[must_use]
    pub fn last(&self) -> Lsn {
        self.context.previous.end
    }

    /// Whether the open batch has no parts.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Closes the batch under this header, for [`PackedBatch::parse`]. The next one follows it.
    pub fn finish(&mut self, header: &BatchHeader) -> Bytes {
        let encoded = match self.compress() {
            Some(end) => RawHeader::join(header, Format::Lz4, self.count, &self.compressed[..end]),
            None => RawHeader::join(header, Format::Plain, self.count, &self.body),
        };
        if self.body.capacity() > BUFFER_BYTES_KEPT {
            (self.body, self.compressed) = (Vec::new(), Vec::new());
        }
        self.body.clear();
        (self.context, self.count) = (Context::new(self.last()), 0);
        encoded
    }

    /// Length of the compressed body, if compression saves an eighth.
    fn compress(&mut self) -> Option<usize> {
        let length = self.body.len();
        if length < COMPRESS_BYTES_MIN {
            return None;
        }
        let room = size_of::<u32>() + lz4::block::compress_bound(length).ok()?;
        self.compressed.resize(room.max(self.compressed.len()), 0);
        let (prefix, block) = self.compressed.split_first_chunk_mut()?;
        *prefix = u32::try_from(length).ok()?.to_le_bytes();
        let end = size_of::<u32>()
            + lz4::block::compress_to_buffer(&self.body, None, false, block).ok()?;
        (end < length - length / 8).then_some(end)
    }
}
