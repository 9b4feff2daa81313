//! A batch to bytes and back; the same bytes travel and lie in the hot log. Layout: `FORMAT.md`.
//!
//! Invariants: encoding is total and deterministic; decoding accepts exactly what encoding a valid
//! batch yields. Header and body have checksums of their own, both seeded with volume, group and
//! epoch, so that a batch in another's place does not pass. Bodies and images are slices of the
//! buffer that was decoded.

use bytes::Bytes;
use types::{Epoch, GroupId, Lsn, MembershipEpoch, PageKey, SegmentId, Span, VolumeId};

use crate::batch::{Batch, BatchHeader, Change, Part};
use crate::codec::{Reader, Wire, put_shared, put_varint};
use crate::error::WireError;
use crate::parts::PackedParts;

const MAGIC: &[u8; 3] = b"6fB";

/// How a batch's body is stored: the byte after the magic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Plain = 1,
    Lz4 = 2,
}

pub(crate) const SMALL_COUNT: usize = 3;
pub(crate) const SHARED_SHIFT: u32 = 2;
pub(crate) const FLAG_PREV_IN_BATCH: u8 = 1 << 4;
pub(crate) const FLAG_FOLLOWS: u8 = 1 << 5;
pub(crate) const FLAGS_KNOWN: u8 = 0x3f;

pub(crate) const KIND_APPLY: u8 = 0;
pub(crate) const KIND_PUT: u8 = 1;
pub(crate) const KIND_DELETE: u8 = 2;
pub(crate) const PREFIX_BITS: u32 = 5;

/// Estimates of what a part, each of its sharers and each application take.
const PART_BYTES: usize = 40;
const SHARER_BYTES: usize = 5;
const APPLY_BYTES: usize = 21;

impl BatchHeader {
    /// Bytes of a header, before the body.
    pub const SIZE: usize = 104;

    /// Reads the header at the beginning of `bytes` and checks it, without looking at the body.
    /// Returns it with the whole batch's length in bytes, which may be more than is there.
    ///
    /// # Errors
    /// When the bytes are too few, not a batch, of another version, damaged, or over a limit.
    pub fn peek(bytes: &[u8]) -> Result<(BatchHeader, usize), WireError> {
        let raw = RawHeader::read(bytes)?;
        Ok((raw.header, BatchHeader::SIZE + raw.body_length))
    }
}

pub(crate) struct RawHeader {
    pub(crate) header: BatchHeader,
    pub(crate) format: Format,
    body_length: usize,
    body_crc: u32,
    pub(crate) part_count: u32,
}

fn seed(segment: SegmentId, epoch: Epoch) -> u32 {
    let mut identity = [0; 28];
    identity[..16].copy_from_slice(&segment.volume.0.to_le_bytes());
    identity[16..20].copy_from_slice(&segment.group.0.to_le_bytes());
    identity[20..].copy_from_slice(&epoch.0.to_le_bytes());
    crc32c::crc32c(&identity)
}

impl RawHeader {
    /// A whole batch with this body.
    pub(crate) fn join(header: &BatchHeader, format: Format, count: u32, body: &[u8]) -> Bytes {
        [&RawHeader::encode(header, format, count, body), body].concat().into()
    }

    fn encode(header: &BatchHeader, format: Format, part_count: u32, body: &[u8]) -> Vec<u8> {
        let seed = seed(header.segment, header.epoch);
        let mut bytes = Vec::with_capacity(BatchHeader::SIZE);
        bytes.extend_from_slice(MAGIC);
        bytes.push(format as u8);
        0u32.put(&mut bytes);
        crc32c::crc32c_append(seed, body).put(&mut bytes);
        u32::try_from(body.len()).expect("a batch is below 4 GiB").put(&mut bytes);
        header.segment.volume.put(&mut bytes);
        header.segment.group.put(&mut bytes);
        part_count.put(&mut bytes);
        header.epoch.put(&mut bytes);
        header.membership.put(&mut bytes);
        header.base.put(&mut bytes);
        header.last.put(&mut bytes);
        header.vdl.put(&mut bytes);
        header.low_water.put(&mut bytes);
        header.watermark.put(&mut bytes);
        let crc = crc32c::crc32c_append(seed, &bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Takes one batch, which must be all that is left, and checks both checksums. Returns its body.
    pub(crate) fn take(from: &mut Reader) -> Result<(RawHeader, Bytes), WireError> {
        let raw = RawHeader::read(from.borrow(BatchHeader::SIZE, "batch header")?)?;
        let body = from.take(raw.body_length, "batch body")?;
        from.finish("batch")?;
        let computed = crc32c::crc32c_append(seed(raw.header.segment, raw.header.epoch), &body);
        if raw.body_crc != computed {
            let found = raw.body_crc;
            return Err(WireError::Checksum { what: "batch body", found, computed });
        }
        Ok((raw, body))
    }

    pub(crate) fn read(bytes: &[u8]) -> Result<RawHeader, WireError> {
        let bytes: &[u8; BatchHeader::SIZE] =
            bytes.first_chunk().ok_or(WireError::Short { what: "batch header" })?;
        let u32_at = |at: usize| {
            u32::from_le_bytes(*bytes[at..].first_chunk().expect("the header has a fixed size"))
        };
        let u64_at = |at: usize| {
            u64::from_le_bytes(*bytes[at..].first_chunk().expect("the header has a fixed size"))
        };
        let format = match (bytes.starts_with(MAGIC), bytes[3]) {
            (true, 1) => Format::Plain,
            (true, 2) => Format::Lz4,
            (true, value) => {
                return Err(WireError::Unknown { what: "batch format", value: value.into() });
            }
            (false, _) => return Err(WireError::Magic { what: "batch", found: u32_at(0) }),
        };
        let volume = u128::from(u64_at(16)) | u128::from(u64_at(24)) << 64;
        let segment = SegmentId { volume: VolumeId(volume), group: GroupId(u32_at(32)) };
        let header = BatchHeader {
            segment,
            epoch: Epoch(u64_at(40)),
            membership: MembershipEpoch(u64_at(48)),
            base: Lsn(u64_at(56)),
            last: Lsn(u64_at(64)),
            vdl: Span { start: Lsn(u64_at(72)), end: Lsn(u64_at(80)) },
            low_water: Lsn(u64_at(88)),
            watermark: u64_at(96),
        };
        let (found, computed) =
            (u32_at(4), crc32c::crc32c_append(seed(segment, header.epoch), &bytes[8..]));
        if found != computed {
            return Err(WireError::Checksum { what: "batch header", found, computed });
        }
        let limit = types::BATCH_BYTES_MAX - BatchHeader::SIZE;
        if u32_at(12) as usize > limit {
            let (found, limit) = (u32_at(12).into(), limit as u64);
            return Err(WireError::Limit { what: "batch length", found, limit });
        }
        let (body_crc, body_length, part_count) = (u32_at(8), u32_at(12) as usize, u32_at(36));
        Ok(RawHeader { header, format, body_length, body_crc, part_count })
    }
}

/// What a part is written relative to.
pub(crate) struct Context {
    pub(crate) previous: Span,
    key: PageKey,
}

impl Context {
    pub(crate) fn new(base: Lsn) -> Context {
        Context { previous: Span { start: Lsn::MAX, end: base }, key: PageKey::MIN }
    }
}

impl Batch {
    /// The batch as bytes.
    ///
    /// # Panics
    /// When it is longer than 4 GiB or has more parts than fit 32 bits; a writer closes a batch
    /// far below [`types::BATCH_BYTES_MAX`], [`crate::PARTS_MAX`] and [`crate::CHANGES_MAX`],
    /// above which it is refused by every reader.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let bodies: usize = self.parts.iter().map(Part::bytes_estimate).sum();
        let mut out = Vec::with_capacity(BatchHeader::SIZE + bodies);
        self.encode_into(&mut out);
        out.into()
    }

    pub(crate) fn encode_into(&self, out: &mut Vec<u8>) {
        let begin = out.len();
        out.resize(begin + BatchHeader::SIZE, 0);
        let mut context = Context::new(self.header.base);
        self.parts.iter().for_each(|part| put_part(out, &mut context, part));
        let (head, body) = out[begin..].split_at_mut(BatchHeader::SIZE);
        let count = u32::try_from(self.parts.len()).expect("a batch has fewer parts");
        head.copy_from_slice(&RawHeader::encode(&self.header, Format::Plain, count, body));
    }

    /// The batch that `bytes` hold, no more and no less; bodies share the buffer.
    ///
    /// # Errors
    /// When the bytes are not exactly one whole, undamaged, well-formed batch.
    pub fn decode(bytes: Bytes) -> Result<Batch, WireError> {
        Batch::decode_from(&mut Reader::new(bytes))
    }

    pub(crate) fn decode_from(from: &mut Reader) -> Result<Batch, WireError> {
        let (raw, bytes) = RawHeader::take(from)?;
        if raw.format != Format::Plain {
            return Err(WireError::Unknown { what: "batch format", value: raw.format as u64 });
        }
        let packed = PackedParts { bytes, base: raw.header.base, count: raw.part_count };
        let mut parts = Vec::new();
        packed.check(from, raw.header.last, |view| parts.push(packed.to_part(view)))?;
        Ok(Batch { header: raw.header, parts })
    }
}

impl Part {
    /// About how many bytes the part takes in a batch (never less than it does, but for the first
    /// keys of a batch): for whoever fills batches up to a limit.
    #[must_use]
    pub fn bytes_estimate(&self) -> usize {
        let changes = self.changes.iter().map(|change| match change {
            Change::Apply(_) => APPLY_BYTES,
            Change::Put(_, content) => 26 + content.len(),
            Change::Delete { .. } => 42,
        });
        PART_BYTES
            + self.meta.shared.len() * SHARER_BYTES
            + self.body.len()
            + changes.sum::<usize>()
    }
}

/// A [`Part`] that is borrowed, and whose changes are all [`Change::Apply`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct AppliedPart<'a> {
    /// The record's bytes in the log.
    pub span: Span,
    /// Start of the record before it.
    pub prev: Lsn,
    /// The other groups that hold a part of the record, ascending.
    pub shared: &'a [GroupId],
    /// The pages.
    pub keys: &'a [PageKey],
    /// The record's bytes.
    pub body: &'a [u8],
}

impl AppliedPart<'_> {
    /// As [`Part::bytes_estimate`].
    #[must_use]
    #[inline]
    pub fn bytes_estimate(&self) -> usize {
        PART_BYTES
            + self.shared.len() * SHARER_BYTES
            + self.body.len()
            + self.keys.len() * APPLY_BYTES
    }
}

pub(crate) fn put_part(out: &mut Vec<u8>, context: &mut Context, part: &Part) {
    let Part { meta, changes, body } = part;
    put_meta(out, context, (meta.span, meta.prev), &meta.shared, changes.len());
    changes.iter().for_each(|change| put_change(out, &mut context.key, change));
    body.put(out);
}

/// The same bytes as [`put_part`].
#[inline(always)]
pub(crate) fn put_applied(out: &mut Vec<u8>, context: &mut Context, part: &AppliedPart<'_>) {
    put_meta(out, context, (part.span, part.prev), part.shared, part.keys.len());
    part.keys.iter().for_each(|key| put_key(out, &mut context.key, KIND_APPLY, key));
    put_varint(out, part.body.len() as u64);
    out.extend_from_slice(part.body);
}

/// What a part has before its changes.
#[inline(always)]
fn put_meta(
    out: &mut Vec<u8>,
    context: &mut Context,
    (span, prev): (Span, Lsn),
    shared: &[GroupId],
    changes: usize,
) {
    let gap = span.start.0.wrapping_sub(context.previous.end.0);
    let prev_in_batch = prev == context.previous.start;
    let mut flags = changes.min(SMALL_COUNT) as u8;
    flags |= (shared.len().min(SMALL_COUNT) as u8) << SHARED_SHIFT;
    flags |= if prev_in_batch { FLAG_PREV_IN_BATCH } else { 0 };
    flags |= if gap == 0 { FLAG_FOLLOWS } else { 0 };
    out.push(flags);
    if gap != 0 {
        put_varint(out, gap);
    }
    put_varint(out, span.end.0.wrapping_sub(span.start.0));
    if !prev_in_batch {
        put_varint(out, span.start.0.wrapping_sub(prev.0));
    }
    if shared.len() >= SMALL_COUNT {
        put_varint(out, shared.len() as u64);
    }
    if !shared.is_empty() {
        put_shared(out, shared);
    }
    if changes >= SMALL_COUNT {
        put_varint(out, changes as u64);
    }
    context.previous = span;
}

fn put_change(out: &mut Vec<u8>, before: &mut PageKey, change: &Change) {
    match change {
        Change::Apply(key) => put_key(out, before, KIND_APPLY, key),
        Change::Put(key, content) => {
            put_key(out, before, KIND_PUT, key);
            content.put(out);
        }
        Change::Delete { from, to } => {
            put_key(out, before, KIND_DELETE, from);
            put_key(out, before, KIND_DELETE, to);
        }
    }
}

/// A key as the number of leading bytes it has in common with the one before, and the rest.
#[inline(always)]
fn put_key(out: &mut Vec<u8>, before: &mut PageKey, kind: u8, key: &PageKey) {
    let common = before.common_prefix(key);
    out.push(kind << PREFIX_BITS | common as u8);
    out.extend_from_slice(&key.0[common..]);
    *before = *key;
}

impl Wire for Batch {
    const BYTES_MIN: usize = 4 + BatchHeader::SIZE;
    fn put(&self, out: &mut Vec<u8>) {
        let begin = out.len();
        0u32.put(out);
        self.encode_into(out);
        let length = (out.len() - begin - 4) as u32;
        out[begin..begin + 4].copy_from_slice(&length.to_le_bytes());
    }
    fn get(from: &mut Reader) -> Result<Self, WireError> {
        let length = u32::get(from)? as usize;
        let bytes = from.take(length, "batch")?;
        from.nested(bytes, Batch::decode_from)
    }
}
