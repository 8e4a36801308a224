//! The seeded keys and values of the suite, and the clusters that hold them.

use fastrand::Rng;

use super::meter::settle;
use super::stage::{StageRun, expect};
use crate::compare::BenchCluster;
use crate::workload::key_name;
use crate::{Error, bulk};

/// The size of the values that requests write, and the mean size of those in a store.
pub(super) const VALUE_BYTES: usize = 256;
/// The size of the smallest value in a store.
const VALUE_BYTES_MIN: usize = VALUE_BYTES / 4;

/// A key and its value.
pub(super) type Pair = (Vec<u8>, Vec<u8>);

impl StageRun<'_> {
    /// Starts an empty cluster without TLS.
    pub(super) fn start(&self, members: usize, flags: &[&str]) -> Result<BenchCluster, Error> {
        BenchCluster::start(&self.program("etcd"), members, &self.options.directory, flags)
    }

    /// Returns the keys that the load generator reads, in random order. A third of the values are
    /// binary, and the others are text.
    pub(super) fn pairs(&self) -> Vec<Pair> {
        let mut random = Rng::with_seed(self.seed);
        let mut numbers: Vec<u64> = (0..self.keys).collect();
        random.shuffle(&mut numbers);

        let pair = |number| {
            let bytes = random.usize(VALUE_BYTES_MIN..=2 * VALUE_BYTES - VALUE_BYTES_MIN);
            let value = if random.u8(..3) == 0 {
                bulk::noise(bytes, &mut random)
            } else {
                (0..bytes).map(|_| random.alphanumeric() as u8).collect()
            };
            (key_name(number).into_bytes(), value)
        };
        numbers.into_iter().map(pair).collect()
    }

    /// Writes [`Self::pairs`] without timing that, and returns them.
    pub(super) fn fill(&self, cluster: &BenchCluster) -> Result<Vec<Pair>, Error> {
        let pairs = self.pairs();
        bulk::write(&cluster.target(), pairs.iter().cloned())?;
        settle();
        Ok(pairs)
    }
}

/// Identifies the keys and values of a cluster, so that a copy can be checked.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fingerprint {
    pub(super) revision: i64,
    pub(super) hash: u32,
}

impl Fingerprint {
    pub(super) fn of(cluster: &BenchCluster) -> Result<Self, Error> {
        let revision = cluster.revision()?;
        Ok(Self { revision, hash: cluster.hash(0, revision)? })
    }

    /// Fails unless member `index` has this data, possibly followed by newer writes.
    pub(super) fn check(self, cluster: &BenchCluster, index: usize) -> Result<(), Error> {
        expect("hash", cluster.hash(index, self.revision)?, self.hash)
    }
}

/// Returns a lower bound for the total size of `count` random values.
pub(super) fn least_bytes(count: u64) -> u64 {
    // This is over four standard deviations.
    let margin = 2 * VALUE_BYTES as u64 * count.isqrt();
    (count * VALUE_BYTES as u64).saturating_sub(margin).max(count * VALUE_BYTES_MIN as u64)
}

/// Returns how often `pattern` occurs in `text`.
pub(super) fn occurrences(text: &[u8], pattern: &str) -> u64 {
    text.windows(pattern.len()).filter(|window| *window == pattern.as_bytes()).count() as u64
}
