//! Any bytes as the marker of a page that redo could not build, which a node reads from a file or a peer.

#![no_main]

use fuzz::case::PAGE;
use fuzz::within;
use libfuzzer_sys::fuzz_target;
use pgwal::keys::{Fork, Key, Rel};
use redo::Postgres;
use types::unbuildable::{Marker, build};

fuzz_target!(|input: &[u8]| {
    let rel = Rel { tablespace: 1663, database: 5, relation: 16384 };
    let key = Key::Block(rel, Fork::Main, 0).encode();
    let mut content = [b"sixfold-unbuildable-1", &key.0[..], input].concat();
    content.resize(content.len() | 1, 0);
    within((512 << 10) + 32 * input.len(), || {
        let marker = Marker::parse(&key, &content).expect("it begins like a marker");
        let summary = marker.summary();
        let short = Marker::parse(&key, &summary).expect("a summary is a marker");
        assert_eq!((short.span, short.reason), (marker.span, marker.reason));
        assert!(!short.has_history());
        let built = build(&Postgres, &key, &content, std::iter::empty());
        let built = built.expect("a relation's block is isolated");
        assert!(built.len() == PAGE || Marker::parse(&key, &built).is_some());
    });
});
