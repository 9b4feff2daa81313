//! Any bytes as a backup's index, save, manifest, log object, chunk or part of a delta file: an error, or a value that survives encoding, in bounded memory.
//!
//! The decoders are included as files, because their crate would bring an S3 client and TLS into this build.

#![no_main]

extern crate self as registry;

#[path = "../../crates/storage/backup/src/format"]
#[expect(dead_code, reason = "only the encodings are used")]
mod format {
    pub mod batch_log;
    pub mod chunk;
    pub mod delta;
    pub mod fields;
    pub mod id;
    pub mod index;
    pub mod keys;
    pub mod log;
    pub mod log_table;
    pub mod manifest;
    pub mod periods;
    pub mod root;
    pub mod save;
    pub mod save_table;
    pub mod series;
    pub mod steps;
}

#[path = "../../crates/cluster/registry/src/text.rs"]
pub mod text;
#[path = "../../crates/storage/backup/src/time.rs"]
#[expect(dead_code, reason = "only the archiver reads the uptime")]
pub mod time;

/// An index only carries it.
type EngineVersion = serde_json::Value;

use std::time::Duration;

use bytes::Bytes;
use format::batch_log::BatchLog;
use format::chunk::{Chunk, Contents};
use format::delta::{Table, decode_block};
use format::log::LogObject;
use format::log_table::{LogRef, Page};
use format::manifest::Manifest;
use format::root::Root;
use format::save::Save;
use format::save_table::{SavePage, Saves};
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
            assert!(entries.is_sorted_by_key(format::delta::Entry::rank));
        }
        if let Ok(table) = Table::decode(content.clone()) {
            assert!(table.0.is_sorted_by(|(_, one), (_, next)| one.end == next.start));
        }
        if let Ok(log) = BatchLog::decode(content.clone()) {
            assert_eq!(log.encode(), content);
        }
        if let Ok(save) = Save::decode(content.clone()) {
            assert_eq!(save.encode(), content);
            assert!(
                save.files
                    .iter()
                    .all(|(_, file)| file.all().take(9).all(|(_, of)| of.end <= file.bytes))
            );
        }
        if let Ok(contents) = Contents::decode(content.clone()) {
            assert_eq!(contents.encode(), content);
        }
    });
    if let Ok(mut root) = Root::decode(content.clone()) {
        root.expire(time::Time(1 << 51), Duration::from_secs(1), Duration::from_secs(60));
        assert!(root.view().snapshots.len() >= root.snapshots.len());
    }
    if let Ok(manifest) = Manifest::decode(content.clone()) {
        let visible = manifest.visible(types::Lsn::MAX);
        assert!(visible.is_sorted_by(|(one, _), (next, _)| one.end <= next.start));
    }
    std::hint::black_box(
        Saves::at(types::Lsn::MAX, SavePage::decode(content.clone()).unwrap_or_default()).replay(),
    );
    for log in Page::decode(content).unwrap_or_default() {
        assert_eq!(LogRef::parse(&log.entry()), Some(log));
    }
});
