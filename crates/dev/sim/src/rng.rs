//! A seeded random number generator that yields the same sequence on every machine.

/// A deterministic random number generator.
#[derive(Clone, Debug)]
pub(crate) struct Rng(fastrand::Rng);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    /// Returns an independent generator, so that the number of draws in one part of a run does not
    /// affect other parts.
    pub(crate) fn fork(&mut self) -> Self {
        Self(self.0.fork())
    }

    /// Returns a random seed for another component.
    pub(crate) fn seed(&mut self) -> u64 {
        self.0.u64(..)
    }

    /// Returns a random number in `low..=high`.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        self.0.u64(low..=high)
    }

    /// Returns a random index in `0..len`. `len` must not be zero.
    pub(crate) fn below(&mut self, len: usize) -> usize {
        self.0.usize(..len)
    }

    /// Returns true with a probability of `per_mille` thousandths.
    pub(crate) fn chance(&mut self, per_mille: u64) -> bool {
        self.0.u64(..1000) < per_mille
    }

    pub(crate) fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len())]
    }

    /// Returns a random value between 0.25 and 1.75 times `mean`.
    pub(crate) fn around(&mut self, mean: u64) -> u64 {
        self.between(mean / 4, mean / 4 + mean * 3 / 2)
    }
}
