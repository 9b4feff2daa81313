//! Replication slot files and the names of snapshots. The end-to-end `slots` tests check them against PostgreSQL.

use pgwal::slot::{SlotFile, snapshot_name, snapshot_position};
use proptest::prelude::*;
use types::Lsn;

/// A logical slot of database 5 at 1/28.
fn file(name: &str) -> Vec<u8> {
    let mut file = vec![0; SlotFile::SIZE];
    let mut put = |at: usize, bytes: &[u8]| file[at..][..bytes.len()].copy_from_slice(bytes);
    put(0, &[0xa1, 0x1c, 0x05, 0x01]);
    put(8, &[2, 0, 0, 0, 184]);
    put(16, name.as_bytes());
    put(80, &[5]);
    put(96, &[0x28, 0, 0, 0, 1]);
    let checksum = crc32c::crc32c(&file[8..]);
    file[4..8].copy_from_slice(&checksum.to_le_bytes());
    file
}

#[test]
fn an_invalidated_slot_still_loads_and_needs_no_log() {
    let mut slot = SlotFile::decode(&file("cdc")).expect("decodes");
    assert_eq!((slot.name(), slot.restart()), ("cdc", Some(Lsn(0x1_0000_0028))));
    assert!(slot.is_logical() && slot.is_persistent() && !slot.is_invalidated());
    slot.invalidate();
    let slot = SlotFile::decode(slot.bytes()).expect("decodes");
    assert!(slot.is_invalidated() && slot.restart().is_none());
}

#[test]
fn a_name_that_is_no_slot_s_is_refused() {
    for name in ["", "../x", "a.tmp", &"a".repeat(64)] {
        let error = SlotFile::decode(&file(name)).expect_err(name);
        assert!(error.to_string().ends_with("wrong name"), "{error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(15),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_changed_or_short_file_is_refused(at in 0..SlotFile::SIZE, bits in 1..=255u8) {
        let mut bytes = file("cdc");
        prop_assert!(SlotFile::decode(&bytes[..at]).is_err());
        bytes[at] ^= bits;
        prop_assert!(SlotFile::decode(&bytes).is_err());
    }

    #[test]
    fn a_snapshot_s_name_tells_its_position(position: u64) {
        let name = snapshot_name(Lsn(position));
        prop_assert_eq!(snapshot_position(&name), Some(Lsn(position)));
        prop_assert_eq!(snapshot_position(&(name + ".17.tmp")), None);
    }
}
