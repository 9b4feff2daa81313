//! The messages of version 5, inside their chunks.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use types::Lsn;
use wire::{Extension, Message};

use crate::strategies::{history, report, segment};

fn extension() -> impl Strategy<Value = Extension> {
    let bytes = || vec(any::<u8>(), 0..40).prop_map(Bytes::from);
    prop_oneof![
        (segment(), history(), any::<(u64, u32)>()).prop_map(
            |(segment, history, (after, bytes_max))| {
                Extension::PullPacked { segment, history, after: Lsn(after), bytes_max }
            }
        ),
        (report(), vec(bytes(), 0..4))
            .prop_map(|(report, batches)| Extension::Packed { report, batches }),
        (segment(), bytes()).prop_map(|(segment, job)| Extension::Save { segment, job }),
        bytes().prop_map(Extension::Saving),
    ]
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(6), failure_persistence: None, ..Config::default() })]

    #[test]
    fn an_extension_comes_back_as_it_was_and_a_changed_one_has_only_its_own_encoding(
        extension in extension(),
        (at, bit) in (any::<prop::sample::Index>(), 0..8u8),
    ) {
        let Message::Chunk(bytes) = Message::from(extension.clone()) else { panic!("not a chunk") };
        prop_assert_eq!(Extension::decode(bytes.clone()), Ok(extension));
        let (at, mut changed) = (at.index(bytes.len()), bytes.to_vec());
        prop_assert!(Extension::decode(bytes.slice(..at)).is_err());
        changed[at] ^= 1u8 << bit;
        if let Ok(other) = Extension::decode(changed.clone().into()) {
            prop_assert_eq!(Message::from(other), Message::Chunk(changed.into()));
        }
    }
}
