//! Any bytes as a working set: an error, or blocks that a file can have, in bounded memory.
//!
//! The decoder is included as a file, because its crate would bring the whole daemon into this build.

#![no_main]

#[expect(dead_code, reason = "building a set is not fuzzed")]
#[path = "../../crates/postgres/compute/src/prewarm/working_set.rs"]
mod working_set;

use fuzz::within;
use libfuzzer_sys::fuzz_target;
use working_set::WorkingSet;

fuzz_target!(|bytes: &[u8]| {
    within(4096 + 128 * bytes.len(), || {
        let Ok(set) = WorkingSet::decode(bytes) else { return };
        for (name, runs) in set.files() {
            assert!(runs.iter().all(|run| run.end <= seam::BLOCKS_PER_SEGMENT));
            assert!(name.first_block().checked_add(seam::BLOCKS_PER_SEGMENT - 1).is_some());
        }
        assert_eq!(WorkingSet::decode(&set.encode(usize::MAX)), Ok(set));
    });
});
