//! Typed messages in both directions, for a proxy that reads them: splitting a stream, and building and reading
//! single messages.
//!
//! ```text
//! type u8 | length u32 | body        the length counts itself
//! ```

/// Length of a message's type and length.
pub const HEAD_BYTES: usize = 5;
/// Rows longer than this are passed on in parts.
const ROW_BYTES_MAX: usize = 64 << 10;
/// An empty buffer keeps no more memory than this.
const KEPT_BYTES: usize = 128 << 10;

/// A length below four or above the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadLength(pub u32);

/// What a server has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    /// A message with its head.
    Whole(&'a [u8]),
    /// Some bytes of a long `DataRow` or `CopyData`.
    Part {
        /// The first part begins with the head.
        bytes: &'a [u8],
        /// Whether the message ends here.
        is_last: bool,
    },
}

/// Splits a stream into messages. It allocates for bytes that have arrived, never for a stated length.
#[derive(Clone, Debug, Default)]
pub struct Frames {
    buffer: Vec<u8>,
    start: usize,
    /// Bytes still to come of a message that is passed on in parts.
    left: usize,
}

impl Frames {
    /// Adds received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..std::mem::take(&mut self.start));
        if self.buffer.is_empty() {
            self.buffer.shrink_to(KEPT_BYTES);
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// The bytes that have not been taken.
    #[must_use]
    pub fn unread(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    /// Takes up to `count` bytes, whatever they are.
    pub fn take(&mut self, count: usize) -> &[u8] {
        let from = self.start;
        self.start += count.min(self.unread().len());
        &self.buffer[from..self.start]
    }

    /// Takes the next message if all of it has arrived.
    ///
    /// # Errors
    /// As soon as its length is known to be invalid or above `bytes_max`.
    pub fn message(&mut self, bytes_max: usize) -> Result<Option<&[u8]>, BadLength> {
        let size = self.size(bytes_max)?.filter(|size| *size <= self.unread().len());
        Ok(size.map(|size| self.take(size)))
    }

    /// The same for a server's stream, in which rows may be of any length.
    ///
    /// # Errors
    /// As [`Frames::message`].
    pub fn piece(&mut self, bytes_max: usize) -> Result<Option<Piece<'_>>, BadLength> {
        if self.left == 0 && matches!(self.unread().first(), Some(b'D' | b'd')) {
            self.left = self.size(usize::MAX)?.filter(|size| *size > ROW_BYTES_MAX).unwrap_or(0);
        }
        if self.left == 0 {
            return Ok(self.message(bytes_max.max(ROW_BYTES_MAX))?.map(Piece::Whole));
        }
        let count = self.left.min(self.unread().len());
        self.left -= count;
        let is_last = self.left == 0;
        Ok((count > 0).then(|| Piece::Part { bytes: self.take(count), is_last }))
    }

    fn size(&self, bytes_max: usize) -> Result<Option<usize>, BadLength> {
        let Some(&[_, length @ ..]) = self.unread().first_chunk::<HEAD_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(length);
        let is_valid = (4..=bytes_max).contains(&(length as usize));
        if is_valid { Ok(Some(length as usize + 1)) } else { Err(BadLength(length)) }
    }
}

/// A message whose body is these parts, joined.
#[must_use]
pub fn message(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let size = 4 + parts.iter().map(|part| part.len()).sum::<usize>();
    let mut bytes = Vec::with_capacity(1 + size);
    bytes.push(kind);
    bytes.extend(u32::try_from(size).unwrap_or(u32::MAX).to_be_bytes());
    parts.iter().for_each(|part| bytes.extend_from_slice(part));
    bytes
}

/// A message's type.
#[must_use]
pub fn kind(message: &[u8]) -> u8 {
    message.first().copied().unwrap_or(0)
}

/// What follows a message's head.
#[must_use]
pub fn body(message: &[u8]) -> &[u8] {
    message.get(HEAD_BYTES..).unwrap_or_default()
}

/// The zero-terminated string at this index of those that begin `bytes`; empty if there is none.
#[must_use]
pub fn string(bytes: &[u8], index: usize) -> &[u8] {
    bytes.split(|byte| *byte == 0).nth(index).unwrap_or_default()
}

/// A field of an `ErrorResponse`, such as `C` for the SQLSTATE; empty if it is absent.
#[must_use]
pub fn field(error: &[u8], code: u8) -> &[u8] {
    let mut fields = body(error).split(|byte| *byte == 0);
    fields.find_map(|field| field.strip_prefix(&[code])).unwrap_or_default()
}

/// The columns of a `DataRow`; none if it is malformed.
#[must_use]
pub fn columns(row: &[u8]) -> Option<Vec<Option<&[u8]>>> {
    let (count, mut rest) = body(row).split_first_chunk()?;
    let column = |_| {
        let (length, after) = rest.split_first_chunk()?;
        let length = usize::try_from(i32::from_be_bytes(*length)).ok();
        let (value, after) = after.split_at_checked(length.unwrap_or(0))?;
        rest = after;
        Some(length.map(|_| value))
    };
    (0..u16::from_be_bytes(*count)).map(column).collect()
}

/// An `ErrorResponse`, or a `NoticeResponse` for the severity `WARNING`. An empty hint is left out.
#[must_use]
pub fn report(severity: &str, sqlstate: &str, text: &str, hint: &str) -> Vec<u8> {
    let mut body = Vec::with_capacity(64 + text.len() + hint.len());
    for (code, value) in
        [(b'S', severity), (b'V', severity), (b'C', sqlstate), (b'M', text), (b'H', hint)]
    {
        if !value.is_empty() {
            body.push(code);
            // A zero would end the field.
            body.extend(value.bytes().filter(|byte| *byte != 0));
            body.push(0);
        }
    }
    message(if severity == "WARNING" { b'N' } else { b'E' }, &[&body, &[0]])
}
