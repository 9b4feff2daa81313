//! The crate's tests, in one binary.

mod encrypted;
mod format;
mod golden;
mod incremental;
mod parsers;
mod scenarios;
mod seeding;
mod settings;
mod simulation;
mod stores;
mod surveys;
mod world;

use proptest::test_runner::{Config, RngSeed};

/// Property tests see the same cases in every run.
fn seeded() -> Config {
    Config { rng_seed: RngSeed::Fixed(6), failure_persistence: None, ..Config::default() }
}

/// Whether this is `make test-full`.
fn is_full() -> bool {
    std::env::var_os("SIXFOLD_TEST_FULL").is_some()
}
