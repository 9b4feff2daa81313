//! Pages that an engine cannot build, as values: a *marker* takes the place of the page's content.
//!
//! Scans, repairs, backups and restores carry a marker like any page, so one such page stops none of them. It says
//! which record failed and why. While they fit, it also keeps the page's earlier content and every record since, and
//! each [`build`] tries them again: a corrected engine gets the page back. The layout is in `segstore`'s `FORMAT.md`.

use crate::{Engine, EngineError, Lsn, PAGE_BYTES_MAX, PageKey, Span};

const MAGIC: &[u8] = b"sixfold-unbuildable-1";
/// A longer reason is cut off.
const REASON_BYTES_MAX: usize = 1024;

/// A parsed marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marker<'a> {
    key: PageKey,
    /// The first record that failed.
    pub span: Span,
    /// Why, in the engine's words.
    pub reason: &'a str,
    /// `None` if it was too large, or left out.
    history: Option<History<'a>>,
}

/// What a page is built from.
#[derive(Clone, Debug, PartialEq, Eq)]
struct History<'a> {
    base: &'a [u8],
    records: Vec<(Span, &'a [u8])>,
}

/// Whether this content of `key` is a marker. Its length is odd, and that of a page which may have one is even.
#[must_use]
#[inline]
pub fn is_marker(key: &PageKey, content: &[u8]) -> bool {
    content.len() % 2 == 1
        && content.strip_prefix(MAGIC).is_some_and(|rest| rest.starts_with(&key.0))
}

impl<'a> Marker<'a> {
    /// `None` unless [`is_marker`]. What is malformed beyond that reads as a marker without a history.
    #[must_use]
    pub fn parse(key: &PageKey, content: &'a [u8]) -> Option<Marker<'a>> {
        if !is_marker(key, content) {
            return None;
        }
        let mut fields = Fields(content.get(MAGIC.len() + PageKey::SIZE..)?);
        let span = fields.span().unwrap_or(Span::ZERO);
        let reason = fields.bytes().and_then(|reason| str::from_utf8(reason).ok());
        let reason = reason.unwrap_or("the reason is unreadable");
        Some(Marker { key: *key, span, reason, history: fields.history() })
    }

    /// The marker of this error, without a history.
    #[must_use]
    pub fn of(key: &PageKey, error: &'a EngineError) -> Marker<'a> {
        let cut = (0..=REASON_BYTES_MAX).rev().find_map(|length| error.what.get(..length));
        Marker { key: *key, span: error.span, reason: cut.unwrap_or_default(), history: None }
    }

    /// Whether it still has everything that the page is built from.
    #[must_use]
    pub fn has_history(&self) -> bool {
        self.history.is_some()
    }

    /// Its bytes without the history, which readers of single pages have no use for.
    #[must_use]
    pub fn summary(&self) -> Vec<u8> {
        self.encode(None)
    }

    fn encode(&self, history: Option<&History<'_>>) -> Vec<u8> {
        let mut out = [MAGIC, &self.key.0[..]].concat();
        put_span(&mut out, self.span);
        put_bytes(&mut out, self.reason.as_bytes());
        if let Some(History { base, records }) = history {
            put_bytes(&mut out, base);
            put_count(&mut out, records.len());
            for (span, body) in records {
                put_span(&mut out, *span);
                put_bytes(&mut out, body);
                if out.len() >= PAGE_BYTES_MAX {
                    return self.summary();
                }
            }
        }
        out.resize(out.len() | 1, 0);
        out
    }
}

/// The page after `records`, oldest first, or its marker. `base` is its content before them, which may be a marker;
/// it is empty if the first record replaces the page.
///
/// # Errors
/// The engine's, for a page that it does not [isolate](Engine::isolates).
pub fn build<'a>(
    engine: &dyn Engine,
    key: &PageKey,
    base: &'a [u8],
    records: impl Iterator<Item = (Span, &'a [u8])> + Clone,
) -> Result<Vec<u8>, EngineError> {
    match Marker::parse(key, base).filter(|_| engine.isolates(key)) {
        None => replay(engine, key, base, records),
        Some(Marker { history: None, .. }) => Ok(base.to_vec()),
        Some(Marker { history: Some(kept), .. }) => {
            replay(engine, key, kept.base, kept.records.iter().copied().chain(records))
        }
    }
}

fn replay<'a>(
    engine: &dyn Engine,
    key: &PageKey,
    base: &'a [u8],
    records: impl Iterator<Item = (Span, &'a [u8])> + Clone,
) -> Result<Vec<u8>, EngineError> {
    let mut page = base.to_vec();
    match records.clone().try_for_each(|(span, body)| engine.apply(key, &mut page, span, body)) {
        Ok(()) => Ok(page),
        Err(error) if engine.isolates(key) => {
            let history = History { base, records: records.collect() };
            Ok(Marker::of(key, &error).encode(Some(&history)))
        }
        Err(error) => Err(error),
    }
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    out.extend(u32::try_from(count).unwrap_or(u32::MAX).to_le_bytes());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.extend_from_slice(bytes);
}

fn put_span(out: &mut Vec<u8>, span: Span) {
    out.extend(span.start.0.to_le_bytes());
    out.extend(span.end.0.to_le_bytes());
}

/// The bytes that are left to parse.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*first)
    }

    fn count(&mut self) -> Option<usize> {
        usize::try_from(u32::from_le_bytes(self.array()?)).ok()
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.count()?;
        let (first, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(first)
    }

    fn span(&mut self) -> Option<Span> {
        let start = Lsn(u64::from_le_bytes(self.array()?));
        Some(Span { start, end: Lsn(u64::from_le_bytes(self.array()?)) })
    }

    fn history(&mut self) -> Option<History<'a>> {
        let base = self.bytes()?;
        let count = self.count().filter(|count| *count > 0)?;
        let records = (0..count).map(|_| Some((self.span()?, self.bytes()?)));
        Some(History { base, records: records.collect::<Option<_>>()? })
    }
}
