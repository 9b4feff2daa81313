//! Where the bytes of a page file are read from: the node's disk, or a backup.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::descriptors::Descriptor;
use super::remote::{Remote, aligned};
use crate::error::StoreError;

/// Gives a range of the file with this index.
pub(crate) type ReadRange = Arc<dyn Fn(usize, Range<u64>) -> Result<Bytes, String> + Send + Sync>;

/// See the module's description.
pub(crate) enum Medium {
    /// A file in a segment's directory. It is sparse or missing while it is remote.
    Disk(Descriptor, Option<Remote>),
    /// One file of a save that is read without a store.
    Backup(ReadRange, usize),
}

/// What a backup answered, if it has the length that was asked for.
pub(crate) fn received(
    answer: Result<Bytes, String>,
    asked: &Range<u64>,
) -> Result<Bytes, StoreError> {
    let bytes = answer.map_err(StoreError::Invalid)?;
    let (found, expected) = (bytes.len() as u64, asked.end - asked.start);
    if found != expected {
        let why = format!("the backup gave {found} bytes of a page file, expected {expected}");
        return Err(StoreError::Invalid(why));
    }
    Ok(bytes)
}

/// Reads any bytes of a file of this length with aligned requests.
pub(super) fn read_backup(
    read: impl Fn(Range<u64>) -> Result<Bytes, String>,
    bytes: &Range<u64>,
    length: u64,
) -> Result<Bytes, StoreError> {
    let mut out = BytesMut::new();
    for request in aligned(bytes, length) {
        let answer = received(read(request.clone()), &request)?;
        let within = |at: u64| (at.clamp(request.start, request.end) - request.start) as usize;
        let part = answer.slice(within(bytes.start)..within(bytes.end));
        if part.len() as u64 == bytes.end - bytes.start {
            return Ok(part);
        }
        out.extend_from_slice(&part);
    }
    Ok(out.freeze())
}
