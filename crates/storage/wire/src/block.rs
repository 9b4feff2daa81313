//! Reads the blocks of page files. A node stores them, and sends them unchanged to scans. `segstore`'s `FORMAT.md` has
//! their bytes.

use std::cell::RefCell;

use bytes::Bytes;
use types::{Engine, Lsn, PageKey, Span, unbuildable};
use zstd::bulk::Decompressor;

/// Bytes of a packed block before its data: the method, and the content's length.
pub const HEADER: usize = 5;
/// No block is compressed, or decompressed, beyond this: a block ends with at most one batch's part.
pub const CONTENT_BYTES_MAX: usize = types::FRAME_BYTES_MAX;

/// The method of a block that is not compressed.
pub const STORED: u8 = 0;
/// LZ4's block format.
pub const LZ4: u8 = 1;
/// A zstd frame.
pub const ZSTD: u8 = 2;

/// What is wrong with a block.
pub type Defect = &'static str;

thread_local! {
    /// Making a context costs more than decompressing a block.
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// The content of a packed block.
///
/// # Errors
/// When it is malformed, or has more than `bytes_max` bytes.
pub fn unpack(packed: &Bytes, bytes_max: u64) -> Result<Bytes, Defect> {
    let ([method, length @ ..], data) =
        packed.split_first_chunk::<HEADER>().ok_or("block too short")?;
    let length = u32::from_le_bytes(*length) as usize;
    if length as u64 > bytes_max || (*method != STORED && length > CONTENT_BYTES_MAX) {
        return Err("block claims too much content");
    }
    let content = match *method {
        STORED => Some(packed.slice(HEADER..)),
        LZ4 => lz4::block::decompress(data, Some(length as i32)).ok().map(Bytes::from),
        ZSTD => {
            let mut content = Vec::with_capacity(length);
            let done =
                DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress_to_buffer(data, &mut content));
            done.ok().map(|_| Bytes::from(content))
        }
        _ => return Err("unknown compression method"),
    };
    content.filter(|content| content.len() == length).ok_or("block does not decompress")
}

/// What an entry's body is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A change, which the engine applies.
    Apply = 0,
    /// The whole page, from the log.
    Put = 1,
    /// The whole page, as a node has built it.
    Image = 2,
}

/// One version of a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The page.
    pub key: PageKey,
    /// The record that made this version.
    pub span: Span,
    /// The number of the change within that record's part.
    pub number: u32,
    /// What `body` is.
    pub kind: Kind,
    /// A slice of the block's content.
    pub body: Bytes,
}

/// The entries of a block's content, by key and then oldest first. Nothing follows an error.
pub fn entries(content: &Bytes) -> impl Iterator<Item = Result<Entry, Defect>> {
    let (mut rest, mut key) = (&content[..], PageKey::MIN);
    std::iter::from_fn(move || {
        (!rest.is_empty()).then(|| entry(content, &mut rest, &mut key).inspect_err(|_| rest = &[]))
    })
}

/// The page at a read point, from entries that include all its versions; `None` if it does not exist then.
///
/// # Errors
/// When the engine cannot build it.
pub fn page<'a>(
    engine: &dyn Engine,
    (key, read_point): (&PageKey, Lsn),
    entries: impl Iterator<Item = &'a Entry>,
) -> Result<Option<Bytes>, Defect> {
    let versions: Vec<&Entry> =
        entries.filter(|entry| entry.key == *key && entry.span.end <= read_point).collect();
    let is_base = |entry: &&Entry| entry.kind != Kind::Apply || engine.replaces(key, &entry.body);
    let (base, parts) = match &versions[versions.iter().rposition(is_base).unwrap_or(0)..] {
        [] => return Ok(None),
        [whole, parts @ ..] if whole.kind != Kind::Apply => (whole.body.clone(), parts),
        parts => (Bytes::new(), parts),
    };
    let page = if parts.is_empty() {
        Some(base)
    } else {
        let parts = parts.iter().map(|part| (part.span, &part.body[..]));
        unbuildable::build(engine, key, &base, parts).ok().map(Bytes::from)
    };
    let page = page.filter(|page| !unbuildable::is_marker(key, page));
    page.map(Some).ok_or("the page cannot be built")
}

/// `key` is that of the entry before, and becomes this one's.
fn entry(content: &Bytes, rest: &mut &[u8], key: &mut PageKey) -> Result<Entry, Defect> {
    let first = *rest.split_off_first().ok_or("truncated")?;
    let own = key.0.get_mut(usize::from(first & 0x1f)..).ok_or("invalid entry key")?;
    own.copy_from_slice(rest.split_off(..own.len()).ok_or("truncated")?);
    let number = u32::try_from(varint(rest)?).map_err(|_| "change number")?;
    let end = varint(rest)?;
    let start = end.checked_sub(varint(rest)?).ok_or("invalid entry LSN range")?;
    let length = usize::try_from(varint(rest)?).map_err(|_| "length")?;
    let body = content.slice_ref(rest.split_off(..length).ok_or("truncated")?);
    let kind = match first >> 5 {
        0 => Kind::Apply,
        1 => Kind::Put,
        2 => Kind::Image,
        _ => return Err("unknown entry type"),
    };
    Ok(Entry { key: *key, span: Span { start: Lsn(start), end: Lsn(end) }, number, kind, body })
}

fn varint(rest: &mut &[u8]) -> Result<u64, Defect> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first().ok_or("truncated")?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err("number too long")
}
