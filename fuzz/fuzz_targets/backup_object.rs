//! Any bytes as a backup's log object or chunk: an error, or a value that survives encoding, in bounded memory.
//!
//! The decoders are included as files, because their crate would bring an S3 client and TLS into this build.

#![no_main]

#[path = "../../crates/storage/backup/src/format"]
mod format {
    pub mod chunk;
    #[expect(dead_code, reason = "two errors belong to the envelope, which is not included")]
    pub mod fields;
    pub mod log;
}

mod time {
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Time(pub i64);
}

use bytes::Bytes;
use format::chunk::{Chunk, Contents};
use format::log::LogObject;
use fuzz::within;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let content = Bytes::copy_from_slice(input);
    within((16 << 10) + 128 * input.len(), || {
        if let Ok(object) = LogObject::decode(content.clone()) {
            assert_eq!(LogObject::decode(object.encode().into()), Ok(object));
        }
        if let Ok(chunk) = Chunk::decode(content.clone()) {
            assert_eq!(chunk.encode(), content);
            assert!(chunk.extent().from < chunk.extent().to);
        }
        if let Ok(contents) = Contents::decode(content.clone()) {
            assert_eq!(contents.encode(), content);
        }
    });
});
