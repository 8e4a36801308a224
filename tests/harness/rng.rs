//! Seeded randomness, so that a whole run can be reproduced from one number.

/// A deterministic random number generator.
#[derive(Clone, Debug)]
pub struct Rng(fastrand::Rng);

impl Rng {
    /// Creates a generator from `seed`.
    pub fn new(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    /// Returns the seed for this run, and prints it so that a failure can be reproduced.
    ///
    /// The default is derived from the test name, so CI checks every change with the same requests.
    /// `QUOIN_SEED` overrides it; the value `new` takes a seed from the clock, for exploring
    /// outside CI.
    ///
    /// # Panics
    /// If `QUOIN_SEED` is neither a number nor `new`.
    pub fn seed_of_run(test: &str) -> u64 {
        let seed = match std::env::var("QUOIN_SEED") {
            Ok(text) if text == "new" => clock_seed(),
            Ok(text) => text.parse().unwrap_or_else(|_| panic!("QUOIN_SEED={text:?}")),
            Err(_) => test_seed(test),
        };
        println!("{test}: QUOIN_SEED={seed}");
        seed
    }

    /// Returns a random `u64`.
    pub fn any(&mut self) -> u64 {
        self.0.u64(..)
    }

    /// Returns a number in `0..bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.0.u64(..bound) }
    }

    /// Returns a number in `low..=high`.
    pub fn between(&mut self, low: i64, high: i64) -> i64 {
        self.0.i64(low..=high)
    }

    /// Returns `length` bytes that do not compress.
    pub fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.0.fill(&mut bytes);
        bytes
    }

    /// Returns true with a probability of `percent` percent.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns a random element of `items`.
    ///
    /// # Panics
    /// If `items` is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.0.usize(..items.len())]
    }

    /// Derives an independent generator for another task.
    pub fn fork(&mut self) -> Self {
        Self(self.0.fork())
    }
}

/// Hashes a test name into a seed.
fn test_seed(test: &str) -> u64 {
    let mut state = 0;
    for byte in test.bytes() {
        state = Rng::new(state ^ u64::from(byte)).any();
    }
    state
}

fn clock_seed() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now = now.expect("the clock is past 1970");
    u64::from(now.subsec_nanos()) ^ (now.as_secs() << 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_generates_same_numbers() {
        let numbers = |seed| {
            let mut rng = Rng::new(seed);
            (0..10).map(|_| rng.between(-3, 3)).collect::<Vec<i64>>()
        };
        assert_eq!(numbers(7), numbers(7));
        assert_ne!(numbers(7), numbers(8));
        assert!(numbers(7).iter().all(|number| (-3..=3).contains(number)));
    }
}
