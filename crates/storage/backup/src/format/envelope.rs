//! What wraps every object: a version, compression, and a checksum that covers the object's key too.

use std::io::Read as _;

use bytes::Bytes;

use super::fields::{Fields, FormatError, check};

const MAGIC: [u8; 4] = *b"6fBK";
const VERSION: u8 = 1;
const LEVEL: i32 = 1;
/// Largest content: a few megabytes, and one record with a full batch in each of many groups.
pub const CONTENT_BYTES_MAX: u64 = 1 << 30;

fn checksum(key: &str, version: u8, packed: &[u8]) -> u32 {
    let head = crc32c::crc32c_append(crc32c::crc32c(key.as_bytes()), &[version]);
    crc32c::crc32c_append(head, packed)
}

/// The object that stores `content` under `key`.
#[must_use]
pub fn seal(key: &str, content: &[u8]) -> Bytes {
    let packed = zstd::bulk::compress(content, LEVEL).expect("compressing in memory succeeds");
    let checksum = checksum(key, VERSION, &packed).to_le_bytes();
    [&MAGIC[..], &[VERSION], &checksum, &packed].concat().into()
}

/// The content of the object found under `key`.
///
/// # Errors
/// When it is corrupt, was written for another key, or has a newer format.
pub fn open(key: &str, object: Bytes) -> Result<Bytes, FormatError> {
    let mut fields = Fields(object);
    check(fields.array()? == MAGIC, "it is not a backup object")?;
    let ([version], found) = (fields.array()?, fields.u32()?);
    if found != checksum(key, version, &fields.0) {
        return Err(FormatError::Checksum);
    }
    if version != VERSION {
        return Err(FormatError::Version(version));
    }
    let mut content = Vec::new();
    let read = zstd::Decoder::with_buffer(&fields.0[..])
        .and_then(|decoder| decoder.take(CONTENT_BYTES_MAX + 1).read_to_end(&mut content));
    check(read.is_ok(), "it does not decompress")?;
    check(content.len() as u64 <= CONTENT_BYTES_MAX, "it is too long")?;
    Ok(content.into())
}
