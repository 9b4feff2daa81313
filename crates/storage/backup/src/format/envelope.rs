//! What wraps every object: a version, compression, and a checksum that covers the object's key too.

use std::io::Read as _;

use bytes::Bytes;

use super::fields::{Fields, FormatError, check};

const MAGIC: [u8; 4] = *b"6fBK";
const VERSION: u8 = 1;
/// The version of an index of format 2, which makes older programs refuse the backup.
pub(crate) const VERSION_2: u8 = 2;
/// The version of an index or a log object of format 3.
pub(crate) const VERSION_3: u8 = 3;
const LEVEL: i32 = 1;
/// At this level zstd does little more than copy.
const COPYING_LEVEL: i32 = -1000;
/// Largest content: a few megabytes, and one record with a full batch in each of many groups.
pub const CONTENT_BYTES_MAX: u64 = 1 << 30;
/// The most memory that an object's own word for its size gets.
const RESERVED_BYTES_MAX: u64 = 16 << 20;

fn checksum(key: &str, version: u8, packed: &[u8]) -> u32 {
    let head = crc32c::crc32c_append(crc32c::crc32c(key.as_bytes()), &[version]);
    crc32c::crc32c_append(head, packed)
}

/// The object that stores `content` under `key`.
#[must_use]
pub fn seal(key: &str, content: &[u8]) -> Bytes {
    wrap(key, &pack(content))
}

/// The first half of [`seal`], for an object whose key depends on its size.
pub(crate) fn pack(content: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(content, LEVEL).expect("compressing in memory succeeds")
}

/// [`pack`] for content that is compressed already.
pub(crate) fn pack_compressed(content: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(content, COPYING_LEVEL).expect("compressing in memory succeeds")
}

/// The second half.
pub(crate) fn wrap(key: &str, packed: &[u8]) -> Bytes {
    wrap_as(VERSION, key, packed)
}

pub(crate) fn wrap_as(version: u8, key: &str, packed: &[u8]) -> Bytes {
    let checksum = checksum(key, version, packed).to_le_bytes();
    [&MAGIC[..], &[version], &checksum, packed].concat().into()
}

/// The content of the object found under `key`.
///
/// # Errors
/// When it is corrupt, was written for another key, or has a newer format.
pub fn open(key: &str, object: Bytes) -> Result<Bytes, FormatError> {
    open_up_to(VERSION, key, object).map(|(_, content)| content)
}

/// The same for any version up to `newest`; also returns the version.
pub(crate) fn open_up_to(newest: u8, key: &str, object: Bytes) -> Result<(u8, Bytes), FormatError> {
    let mut fields = Fields(object);
    check(fields.array()? == MAGIC, "it is not a backup object")?;
    let ([version], found) = (fields.array()?, fields.u32()?);
    if found != checksum(key, version, &fields.0) {
        return Err(FormatError::Checksum);
    }
    if !(VERSION..=newest).contains(&version) {
        return Err(FormatError::Version(version));
    }
    Ok((version, unpack(&fields.0)?))
}

/// Reverses [`pack`].
pub(crate) fn unpack(packed: &[u8]) -> Result<Bytes, FormatError> {
    // Decoded pages and records keep the whole buffer, so it should not be larger than they are.
    let announced = zstd::zstd_safe::get_frame_content_size(packed).ok().flatten();
    let mut content = Vec::with_capacity(announced.unwrap_or(0).min(RESERVED_BYTES_MAX) as usize);
    let read = zstd::Decoder::with_buffer(packed)
        .and_then(|decoder| decoder.take(CONTENT_BYTES_MAX + 1).read_to_end(&mut content));
    check(read.is_ok(), "it does not decompress")?;
    check(content.len() as u64 <= CONTENT_BYTES_MAX, "it is too long")?;
    Ok(content.into())
}
