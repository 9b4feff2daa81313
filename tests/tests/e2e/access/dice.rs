//! Seeded choices.

use tests::Moments;

pub struct Dice(Moments);

impl Dice {
    pub fn new(seed: u64) -> Dice {
        Dice(Moments::from_seed(seed))
    }

    pub fn below(&mut self, bound: usize) -> usize {
        // The generator's lowest bits are its least random.
        (self.0.below(u64::MAX) >> 24) as usize % bound
    }

    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }
}
