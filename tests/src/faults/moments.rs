//! Random moments that a failed test can be given again: the seed is printed, and
//! `SIXFOLD_TEST_SEED` sets it.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

/// The seeds of a test that runs many: the numbers and ranges in `SIXFOLD_TEST_SEEDS`, such as `7,50..100`, or `usual`.
///
/// # Errors
/// When the variable holds something else.
pub fn seeds(usual: Range<u64>) -> Result<Vec<u64>> {
    let Ok(given) = std::env::var("SIXFOLD_TEST_SEEDS") else { return Ok(usual.collect()) };
    let mut seeds = Vec::new();
    for part in given.split(',') {
        let number = |text: &str| -> Result<u64> {
            text.trim().parse().with_context(|| format!("SIXFOLD_TEST_SEEDS has `{part}`"))
        };
        match part.split_once("..") {
            Some((first, end)) => seeds.extend(number(first)?..number(end)?),
            None => seeds.push(number(part)?),
        }
    }
    ensure!(!seeds.is_empty(), "SIXFOLD_TEST_SEEDS names no seed");
    Ok(seeds)
}

/// A small generator.
#[derive(Debug)]
pub struct Moments(u64);

impl Default for Moments {
    fn default() -> Moments {
        let seed = std::env::var("SIXFOLD_TEST_SEED").ok().and_then(|text| text.parse().ok());
        let seed = seed.unwrap_or_else(|| u64::from(std::process::id()));
        eprintln!("SIXFOLD_TEST_SEED={seed}");
        Moments::from_seed(seed)
    }
}

impl Moments {
    /// Those of this seed.
    #[must_use]
    pub fn from_seed(seed: u64) -> Moments {
        Moments(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    /// A number below `bound`, which is not 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }

    /// Moments for somebody else, which follow from the same seed.
    #[must_use]
    pub fn another(&mut self) -> Moments {
        Moments(self.below(u64::MAX) | 1)
    }

    /// Sleeps for less than `most_ms` milliseconds.
    pub fn pause(&mut self, most_ms: u64) {
        std::thread::sleep(Duration::from_millis(self.below(most_ms)));
    }
}
