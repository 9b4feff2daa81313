//! The body of a record in a MariaDB volume.
//!
//! ```text
//! [0 0 0 0  time: u64]  tag: u8  number: u64  bytes        little-endian
//! ```
//!
//! A volume has its own LSNs, because file operations consume none of InnoDB's. Records that commit something or
//! change a file begin with the time, by which a restore finds its last record. No PostgreSQL record begins with four
//! zeros.

use crate::error::{Error, Result};

const TIMED: [u8; 4] = [0; 4];

/// What a record does to the pages that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Body<'a> {
    /// One mini-transaction.
    Redo {
        /// InnoDB's LSN at its end.
        end_lsn: u64,
        /// Its records.
        records: &'a [u8],
    },
    /// A write within one chunk of a file.
    Write {
        /// Offset in the chunk.
        at: u64,
        /// The bytes.
        bytes: &'a [u8],
    },
    /// One chunk gets this length.
    Resize(u64),
    /// Nothing: the record only stores or deletes whole pages.
    Catalog,
}

impl<'a> Body<'a> {
    /// The bytes, with a time in microseconds since 1970 if one is given.
    #[must_use]
    pub fn encode(self, time: Option<u64>) -> Vec<u8> {
        let (tag, number, bytes) = match self {
            Body::Redo { end_lsn, records } => (1, end_lsn, records),
            Body::Write { at, bytes } => (2, at, bytes),
            Body::Resize(length) => (3, length, &[][..]),
            Body::Catalog => (4, 0, &[][..]),
        };
        assemble(time, tag, number, bytes)
    }

    /// Decodes a body.
    ///
    /// # Errors
    /// When it is cut short or of an unknown kind.
    pub fn decode(body: &'a [u8]) -> Result<Body<'a>> {
        let (tag, number, bytes) = split(body).ok_or(Error::Malformed("a body is cut short"))?;
        match tag {
            1 => Ok(Body::Redo { end_lsn: number, records: bytes }),
            2 => Ok(Body::Write { at: number, bytes }),
            3 => Ok(Body::Resize(number)),
            4 => Ok(Body::Catalog),
            other => Err(Error::Unsupported(format!("body tag {other}"))),
        }
    }
}

pub(crate) fn assemble(time: Option<u64>, tag: u8, number: u64, bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(21 + bytes.len());
    if let Some(time) = time {
        out.extend_from_slice(&TIMED);
        out.extend_from_slice(&time.to_le_bytes());
    }
    out.push(tag);
    out.extend_from_slice(&number.to_le_bytes());
    out.extend_from_slice(bytes);
    out
}

/// The tag, the number and the bytes.
pub(crate) fn split(body: &[u8]) -> Option<(u8, u64, &[u8])> {
    let body = if time(body).is_some() { &body[12..] } else { body };
    let ([tag, number @ ..], bytes) = body.split_first_chunk::<9>()?;
    Some((*tag, u64::from_le_bytes(*number), bytes))
}

/// The time of a record that has one, in microseconds since 1970.
#[must_use]
pub fn time(body: &[u8]) -> Option<u64> {
    body.strip_prefix(&TIMED)?.first_chunk().copied().map(u64::from_le_bytes)
}
