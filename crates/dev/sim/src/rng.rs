//! The choices of a run: one seed gives one sequence, on every machine.

/// A sequence of choices.
#[derive(Clone, Debug)]
pub(crate) struct Rng(fastrand::Rng);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    /// Splits off a sequence of its own, so that one part of a run can draw more or fewer numbers
    /// without changing what the others draw.
    pub(crate) fn fork(&mut self) -> Self {
        Self(self.0.fork())
    }

    /// Returns a seed for what takes one.
    pub(crate) fn seed(&mut self) -> u64 {
        self.0.u64(..)
    }

    /// Returns a number from `low` to `high`, both included.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        self.0.u64(low..=high)
    }

    /// Returns a position in something with `len` elements, which must not be empty.
    pub(crate) fn below(&mut self, len: usize) -> usize {
        self.0.usize(..len)
    }

    /// Returns true in so many of a thousand cases.
    pub(crate) fn chance(&mut self, per_mille: u64) -> bool {
        self.0.u64(..1000) < per_mille
    }

    pub(crate) fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len())]
    }

    /// Returns something around `mean`: from a quarter of it to seven quarters.
    pub(crate) fn around(&mut self, mean: u64) -> u64 {
        self.between(mean / 4, mean / 4 + mean * 3 / 2)
    }
}
