//! Any bytes as a message between regions: an error, or a value that survives encoding, in bounded memory.
//!
//! The decoders are included as files, because their crates would bring an S3 client and TLS into this build.

#![no_main]

extern crate self as backup;

#[path = "../../crates/storage/backup/src/format"]
mod format {
    #[expect(dead_code, reason = "tables of contents are not sent between regions")]
    pub mod chunk;
    #[expect(dead_code, reason = "one error belongs to the envelope, which is not included")]
    pub mod fields;
    pub mod log;

    pub use fields::FormatError;
}

#[expect(dead_code, reason = "only the format is tested")]
#[path = "../../crates/storage/replication/src/message.rs"]
mod message;

mod time {
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Time(pub i64);
}

use bytes::Bytes;
use fuzz::within;
use libfuzzer_sys::fuzz_target;
use message::Message;
use time::Time;

fuzz_target!(|input: &[u8]| {
    within((16 << 10) + 128 * input.len(), || {
        if let Ok(message) = Message::decode(Bytes::copy_from_slice(input)) {
            assert_eq!(Message::decode(message.encode().into()), Ok(message));
        }
    });
});
