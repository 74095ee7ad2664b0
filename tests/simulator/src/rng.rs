//! Seeded randomness.

use std::time::Duration;

use quire_engine::{Random, SplitMix64};

/// A run's only source of randomness.
#[derive(Debug, Clone)]
pub struct Rng(SplitMix64);

impl Rng {
    pub fn new(seed: u64) -> Rng {
        Rng(SplitMix64::new(seed))
    }

    /// Returns an independent generator, whose use does not affect this one.
    pub fn split(&mut self) -> Rng {
        Rng::new(self.0.next_u64())
    }

    /// Returns a number below `end`, which must not be 0. The modulo bias is negligible.
    pub fn below(&mut self, end: u64) -> u64 {
        self.0.next_u64() % end
    }

    /// Returns a number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// Returns `true` with a probability of `per_mille` in 1,000.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    /// Picks a random element.
    pub fn pick<'a, T>(&mut self, of: &'a [T]) -> Option<&'a T> {
        if of.is_empty() { None } else { Some(&of[self.below(of.len() as u64) as usize]) }
    }

    /// Returns a delay in the range, skewed towards `shortest` like real latencies.
    pub fn latency(&mut self, shortest: Duration, longest: Duration) -> Duration {
        let range = (longest.saturating_sub(shortest)).as_micros() as u64;
        let scaled = range >> self.below(8);
        shortest + Duration::from_micros(self.below(scaled + 1))
    }
}

impl Random for Rng {
    fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }
}
