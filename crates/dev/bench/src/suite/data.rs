//! The seeded keys and values of the suite, and the clusters that hold them.

use std::time::Duration;

use fastrand::Rng;
use quoin_api::etcdserverpb::{RangeRequest, RangeResponse};

use super::meter::settle;
use super::stage::{StageRun, expect};
use crate::call::call_with;
use crate::compare::BenchCluster;
use crate::workload::{KEY_END, KEY_PREFIX, RequestMode, key_name};
use crate::{Error, bulk};

/// The size of the values that requests write, and the mean size of those in a store.
pub(super) const VALUE_BYTES: usize = 256;
/// The size of the smallest value in a store.
pub(super) const VALUE_BYTES_MIN: usize = VALUE_BYTES / 4;
const READ_TIMEOUT: Duration = Duration::from_secs(60);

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

/// Fails unless member `index` has `expected` keys of [`StageRun::pairs`].
pub(super) fn expect_keys(
    cluster: &BenchCluster,
    index: usize,
    expected: u64,
) -> Result<(), Error> {
    let (key, range_end) = (KEY_PREFIX.into(), KEY_END.into());
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let path = RequestMode::RangeLinearizable.path();
    let endpoint = cluster.endpoints()[index];
    let found: RangeResponse = call_with(cluster.access(), endpoint, path, &request, READ_TIMEOUT)?;
    expect("number of keys", found.count.unsigned_abs(), expected)
}

/// Returns how often `pattern` occurs in `text`.
pub(super) fn occurrences(text: &[u8], pattern: &str) -> u64 {
    text.windows(pattern.len()).filter(|window| *window == pattern.as_bytes()).count() as u64
}
