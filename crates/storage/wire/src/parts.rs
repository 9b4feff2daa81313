//! The parts of a batch in their encoded form, and the one parser that reads them.
//!
//! A storage node indexes millions of parts a second, so the cursor allocates nothing per part and
//! gives bodies as ranges of the buffer.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;
use types::{Lsn, PageKey, Span};

use crate::batch::{Change, Part, PartMeta};
use crate::batch_codec::{
    FLAG_FOLLOWS, FLAG_PREV_IN_BATCH, FLAGS_KNOWN, KIND_APPLY, KIND_DELETE, KIND_PUT, PREFIX_BITS,
    SHARED_SHIFT, SMALL_COUNT,
};
use crate::codec::{Reader, get_shared};
use crate::error::WireError;

/// As many ones as a key is long, then as many zeros: a window of it masks a key's first bytes.
const KEEP: &[u8] = [[0xff; PageKey::SIZE], [0; PageKey::SIZE]].as_flattened();

/// The encoded parts of one batch. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedParts {
    pub(crate) bytes: Bytes,
    pub(crate) base: Lsn,
    pub(crate) count: u32,
}

/// A [`Change`] whose content is a range of [`PackedParts::bytes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeView {
    /// [`Change::Apply`].
    Apply(PageKey),
    /// [`Change::Put`].
    Put(PageKey, Range<usize>),
    /// [`Change::Delete`].
    Delete {
        /// First key of the range.
        from: PageKey,
        /// First key past the range.
        to: PageKey,
    },
}

/// A [`Part`] whose body is a range of [`PackedParts::bytes`].
#[derive(Debug)]
pub struct PartView {
    /// End of the group's previous part.
    pub base: Lsn,
    /// Position, links and sharers.
    pub meta: PartMeta,
    /// The pages concerned.
    pub changes: Vec<ChangeView>,
    /// The record's bytes.
    pub body: Range<usize>,
    /// Length of the encoded part.
    pub encoded_bytes: usize,
}

/// Reads the parts in log order.
pub struct PartCursor {
    from: Reader,
    left: u32,
    key: PageKey,
    part: PartView,
}

impl PackedParts {
    /// The buffer that the ranges of [`PartView`] refer to.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// End of the group's part before the first one.
    #[must_use]
    pub fn base(&self) -> Lsn {
        self.base
    }

    /// Whether there are no parts, as in an announcement.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// A cursor before the first part.
    #[must_use]
    pub fn cursor(&self) -> PartCursor {
        self.cursor_on(Reader::new(self.bytes.clone()))
    }

    fn cursor_on(&self, from: Reader) -> PartCursor {
        let span = Span { start: Lsn::MAX, end: self.base };
        let meta = PartMeta { span, prev: Lsn::ZERO, shared: SmallVec::new() };
        let changes = Vec::new();
        let part = PartView { base: self.base, meta, changes, body: 0..0, encoded_bytes: 0 };
        PartCursor { from, left: self.count, key: PageKey::MIN, part }
    }

    /// Checks that the parts are well formed and end at `last`, charging them to the frame that
    /// `frame` reads, and shows each to `visit`.
    pub(crate) fn check(
        &self,
        frame: &mut Reader,
        last: Lsn,
        mut visit: impl FnMut(&PartView),
    ) -> Result<(), WireError> {
        frame.charge_parts(self.count.into())?;
        // Flags, length and body length: no part is shorter.
        if self.bytes.len() / 3 < self.count as usize {
            return Err(WireError::Short { what: "parts" });
        }
        frame.nested(self.bytes.clone(), |from| {
            let mut cursor = self.cursor_on(std::mem::replace(from, Reader::new(Bytes::new())));
            for _ in 0..self.count {
                cursor.read_part()?;
                visit(&cursor.part);
            }
            if cursor.part.meta.span.end != last {
                let what = "a batch that does not end where its header says";
                return Err(WireError::Invalid { what });
            }
            *from = cursor.from;
            from.finish("parts")
        })
    }

    /// A part with its body and contents as slices of the buffer.
    pub(crate) fn to_part(&self, view: &PartView) -> Part {
        let change = |change: &ChangeView| match change {
            ChangeView::Apply(key) => Change::Apply(*key),
            ChangeView::Put(key, content) => Change::Put(*key, self.bytes.slice(content.clone())),
            ChangeView::Delete { from, to } => Change::Delete { from: *from, to: *to },
        };
        Part {
            meta: view.meta.clone(),
            changes: view.changes.iter().map(change).collect(),
            body: self.bytes.slice(view.body.clone()),
        }
    }
}

impl PartCursor {
    /// The next part.
    ///
    /// # Panics
    /// When the parts were encoded from a malformed [`crate::Batch`]; decoded ones were checked.
    #[expect(clippy::should_implement_trait, reason = "the part is borrowed from the cursor")]
    pub fn next(&mut self) -> Option<&PartView> {
        self.left = self.left.checked_sub(1)?;
        self.read_part().expect("packed parts are well formed");
        Some(&self.part)
    }

    #[inline(always)] // Its two callers are the hot loops of ingest.
    fn read_part(&mut self) -> Result<(), WireError> {
        let PartCursor { from, key, part, .. } = self;
        let (previous, remaining) = (part.meta.span, from.remaining());
        let flags = from.byte("part")?;
        if flags & !FLAGS_KNOWN != 0 {
            return Err(WireError::Unknown { what: "part flags", value: flags.into() });
        }
        let gap = if flags & FLAG_FOLLOWS == 0 { nonzero(from, "gap before a part")? } else { 0 };
        let length = nonzero(from, "length of a record")?;
        let beyond = || WireError::Invalid { what: "a position beyond 64 bits" };
        let start = previous.end.0.checked_add(gap).ok_or_else(beyond)?;
        let end = start.checked_add(length).ok_or_else(beyond)?;
        part.meta.prev = if flags & FLAG_PREV_IN_BATCH == 0 {
            let back = from.varint("distance to the previous record")?;
            let prev = Lsn(start.checked_sub(back).ok_or_else(beyond)?);
            if prev == previous.start {
                return Err(WireError::Invalid { what: "a previous record written the long way" });
            }
            prev
        } else if previous.start == Lsn::MAX {
            let what = "a first part whose previous record is in the batch";
            return Err(WireError::Invalid { what });
        } else {
            previous.start
        };
        match small_or_counted(from, usize::from(flags >> SHARED_SHIFT & 3), "sharers")? {
            0 => part.meta.shared.clear(),
            count => part.meta.shared = get_shared(from, count)?,
        }
        let change_count = small_or_counted(from, usize::from(flags & 3), "changes")?;
        from.charge_changes(change_count as u64)?;
        part.changes.clear();
        for _ in 0..change_count {
            part.changes.push(get_change(from, key)?);
        }
        part.body = get_range(from)?;
        part.base = previous.end;
        part.meta.span = Span { start: Lsn(start), end: Lsn(end) };
        part.encoded_bytes = remaining - from.remaining();
        Ok(())
    }
}

#[inline(always)] // As `read_part`, here and below.
fn nonzero(from: &mut Reader, what: &'static str) -> Result<u64, WireError> {
    match from.varint(what)? {
        0 => Err(WireError::Invalid { what: "a gap or length of zero" }),
        value => Ok(value),
    }
}

#[inline(always)]
fn small_or_counted(
    from: &mut Reader,
    small: usize,
    what: &'static str,
) -> Result<usize, WireError> {
    if small < SMALL_COUNT {
        return Ok(small);
    }
    match from.count(what, 1, crate::CHANGES_MAX)? {
        count if count < SMALL_COUNT => Err(WireError::Invalid { what: "a small count spelt out" }),
        count => Ok(count),
    }
}

#[inline(always)]
fn get_range(from: &mut Reader) -> Result<Range<usize>, WireError> {
    let length = from.varint("length of bytes")?;
    from.skip(usize::try_from(length).unwrap_or(usize::MAX), "length of bytes")
}

#[inline(always)]
fn get_change(from: &mut Reader, key: &mut PageKey) -> Result<ChangeView, WireError> {
    match get_key(from, key)? {
        KIND_APPLY => Ok(ChangeView::Apply(*key)),
        KIND_PUT => Ok(ChangeView::Put(*key, get_range(from)?)),
        KIND_DELETE => {
            let first = *key;
            match get_key(from, key)? {
                KIND_DELETE => Ok(ChangeView::Delete { from: first, to: *key }),
                _ => Err(WireError::Invalid { what: "a deletion without an end" }),
            }
        }
        kind => Err(WireError::Unknown { what: "kind of change", value: kind.into() }),
    }
}

/// Reads a key over the previous one, and returns the kind of its change.
#[inline(always)]
fn get_key(from: &mut Reader, key: &mut PageKey) -> Result<u8, WireError> {
    let tag = from.byte("change")?;
    let (kind, common) = (tag >> PREFIX_BITS, usize::from(tag & ((1 << PREFIX_BITS) - 1)));
    if common > PageKey::SIZE {
        return Err(WireError::Invalid { what: "more common bytes than a key has" });
    }
    if common == PageKey::SIZE {
        return Ok(kind);
    }
    let rest = from.skip(PageKey::SIZE - common, "page key")?;
    let before = &from.bytes()[..rest.end];
    if before[rest.start] == key.0[common] {
        let what = "a key with fewer common bytes than it could have";
        return Err(WireError::Invalid { what });
    }
    match before.last_chunk::<{ PageKey::SIZE }>() {
        // A copy of fixed length under a mask needs no call, unlike one of variable length.
        Some(window) => {
            let keep = &KEEP[PageKey::SIZE - common..][..PageKey::SIZE];
            let [old, new, keep] = [words(&key.0), words(window), words(keep)];
            key.0[..16].copy_from_slice(&(old.0 & keep.0 | new.0 & !keep.0).to_ne_bytes());
            key.0[16..].copy_from_slice(&(old.1 & keep.1 | new.1 & !keep.1).to_ne_bytes());
        }
        None => key.0[common..].copy_from_slice(&before[rest]),
    }
    Ok(kind)
}

/// A key's bytes as two numbers.
#[inline(always)]
fn words(key: &[u8]) -> (u128, u32) {
    let (head, tail) = key.first_chunk().zip(key.last_chunk()).expect("a key has twenty bytes");
    (u128::from_ne_bytes(*head), u32::from_ne_bytes(*tail))
}
