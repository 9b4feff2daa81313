//! The crate's tests, in one binary.

mod format;
mod parsers;
mod simulation;
mod world;

use proptest::test_runner::{Config, RngSeed};

/// Property tests see the same cases in every run.
fn seeded() -> Config {
    Config { rng_seed: RngSeed::Fixed(6), failure_persistence: None, ..Config::default() }
}
