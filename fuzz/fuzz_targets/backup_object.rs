//! Any bytes as a backup's log object, chunk or part of a delta file: an error, or a value that survives encoding, in bounded memory.
//!
//! The decoders are included as files, because their crate would bring an S3 client and TLS into this build.

#![no_main]

#[path = "../../crates/storage/backup/src/format"]
mod format {
    pub mod chunk;
    #[expect(dead_code, reason = "only the encoding is used")]
    pub mod delta;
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
use format::delta::{BlockBuilder, Table, decode_block};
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
        if let Ok(entries) = decode_block(content.clone()) {
            let mut block = BlockBuilder::default();
            entries.iter().for_each(|entry| block.push(entry));
            let encoded = block.finish().map(|(_, encoded)| encoded).unwrap_or_default();
            assert_eq!(decode_block(encoded.into()), Ok(entries));
        }
        if let Ok(table) = Table::decode(content.clone()) {
            assert_eq!(table.encode(), content);
        }
        if let Ok(contents) = Contents::decode(content.clone()) {
            assert_eq!(contents.encode(), content);
        }
    });
});
