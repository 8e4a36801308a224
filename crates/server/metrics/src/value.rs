//! Lock-free counters, gauges and histograms.
//!
//! When several CPUs update one atomic, cache line contention costs more than the addition. Each
//! metric is therefore sharded: a thread updates one shard, and a reader sums all shards.

use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// The number of shards per metric. With more threads than this, threads share shards.
const SHARDS: usize = 4;
/// The size of a cache line, in 64-bit words.
const CACHE_LINE: usize = 8;

/// A value aligned to its own cache line, to prevent false sharing.
#[derive(Debug, Default)]
#[repr(align(64))]
struct CacheAligned<T>(T);

/// Returns the shard index of the current thread.
fn shard() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static SHARD: usize = NEXT.fetch_add(1, Ordering::Relaxed) % SHARDS;
    }
    SHARD.with(|shard| *shard)
}

/// A sharded counter that only increases.
#[derive(Debug, Default)]
pub struct Counter([CacheAligned<AtomicU64>; SHARDS]);

impl Counter {
    /// Increments the counter by `amount`.
    pub fn add(&self, amount: u64) {
        if amount > 0 {
            self.0[shard()].0.fetch_add(amount, Ordering::Relaxed);
        }
    }

    /// Returns the counter's value, summed over all shards.
    pub fn load(&self) -> u64 {
        self.0.iter().map(|shard| shard.0.load(Ordering::Relaxed)).sum()
    }
}

/// A sharded value that can increase and decrease.
#[derive(Debug, Default)]
pub struct Gauge([CacheAligned<AtomicI64>; SHARDS]);

/// A guard that decrements its gauge when dropped.
#[derive(Debug)]
pub struct GaugeGuard<'a>(&'a Gauge);

impl Gauge {
    /// Increments the gauge until the returned guard is dropped.
    pub fn enter(&self) -> GaugeGuard<'_> {
        self.add(1);
        GaugeGuard(self)
    }

    /// Adds `change`, which may be negative. Use this instead of `enter` when the increment and the
    /// decrement happen on different threads.
    pub fn add(&self, change: i64) {
        self.0[shard()].0.fetch_add(change, Ordering::Relaxed);
    }

    /// Sets the gauge. This overwrites only the calling thread's shard, so only one thread may ever
    /// update such a gauge.
    pub fn set(&self, value: i64) {
        self.0[shard()].0.store(value, Ordering::Relaxed);
    }

    /// Returns the gauge's value, summed over all shards.
    pub fn load(&self) -> i64 {
        // A single shard can be negative if one thread increments and another decrements.
        self.0.iter().map(|shard| shard.0.load(Ordering::Relaxed)).sum()
    }
}

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.add(-1);
    }
}

/// A sharded histogram. Values are integers in a small unit, such as nanoseconds, so that the sum
/// is also a single atomic addition.
#[derive(Debug)]
pub struct Histogram {
    /// The inclusive upper bounds of the buckets.
    bounds: Box<[u64]>,
    /// For each shard: the sum, one count per bound, and the count above the last bound.
    cells: Box<[AtomicU64]>,
    /// The number of internal units per exported unit, such as 1e9 for nanoseconds exported as
    /// seconds.
    scale: f64,
}

/// A point-in-time copy of a histogram.
#[derive(Debug)]
pub(crate) struct HistogramSnapshot {
    /// Each upper bound with the cumulative count of values at or below it.
    pub(crate) buckets: Vec<(f64, u64)>,
    /// The sum of all values.
    pub(crate) sum: f64,
    /// The number of values.
    pub(crate) count: u64,
}

impl Histogram {
    /// Creates a duration histogram exported in seconds, with `bounds` bucket bounds that start at
    /// `first` and double.
    pub fn seconds(first: Duration, bounds: usize) -> Self {
        Self::new(doubling(nanos(first), bounds), 1e9)
    }

    /// Like `seconds`, but exported in milliseconds.
    pub fn milliseconds(first: Duration, bounds: usize) -> Self {
        Self::new(doubling(nanos(first), bounds), 1e6)
    }

    /// Creates a duration histogram exported in seconds, with explicit bucket bounds given in
    /// milliseconds.
    pub fn seconds_at(bounds_ms: &[u64]) -> Self {
        Self::new(bounds_ms.iter().map(|bound| bound * 1_000_000).collect(), 1e9)
    }

    /// Creates an integer histogram with `bounds` bucket bounds that start at `first` and double.
    pub fn plain(first: u64, bounds: usize) -> Self {
        Self::new(doubling(first, bounds), 1.0)
    }

    fn new(bounds: Box<[u64]>, scale: f64) -> Self {
        let cells = (0..SHARDS * stride(&bounds)).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, cells, scale }
    }

    fn shards(&self) -> impl Iterator<Item = &[AtomicU64]> {
        self.cells.chunks(stride(&self.bounds))
    }

    fn counts(&self, bucket: usize) -> u64 {
        self.shards().map(|shard| shard[1 + bucket].load(Ordering::Relaxed)).sum()
    }

    /// Records a duration.
    pub fn observe(&self, time: Duration) {
        self.observe_n(time, 1);
    }

    /// Records the same duration `count` times.
    pub fn observe_n(&self, time: Duration, count: u64) {
        self.observe_units(nanos(time), count);
    }

    /// Records `value`, in the histogram's internal unit, `count` times.
    pub fn observe_units(&self, value: u64, count: u64) {
        if count == 0 {
            return;
        }
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        let shard = &self.cells[shard() * stride(&self.bounds)..];
        shard[0].fetch_add(value.saturating_mul(count), Ordering::Relaxed);
        shard[1 + bucket].fetch_add(count, Ordering::Relaxed);
    }

    /// Returns whether no value has been recorded.
    pub(crate) fn is_empty(&self) -> bool {
        (0..=self.bounds.len()).all(|bucket| self.counts(bucket) == 0)
    }

    /// Reads the histogram. The total count is derived from the buckets, so the two agree even
    /// under concurrent updates.
    pub(crate) fn read(&self) -> HistogramSnapshot {
        let sum: u64 = self.shards().map(|shard| shard[0].load(Ordering::Relaxed)).sum();
        let sum = sum as f64 / self.scale;
        let mut count = 0;
        let mut buckets = Vec::with_capacity(self.bounds.len());
        for (bucket, bound) in self.bounds.iter().enumerate() {
            count += self.counts(bucket);
            buckets.push((*bound as f64 / self.scale, count));
        }
        count += self.counts(self.bounds.len());
        HistogramSnapshot { buckets, sum, count }
    }
}

/// Returns the number of cells per histogram shard, including one cache line of padding to prevent
/// false sharing.
fn stride(bounds: &[u64]) -> usize {
    1 + (bounds.len() + 1) + CACHE_LINE
}

fn doubling(first: u64, bounds: usize) -> Box<[u64]> {
    (0..bounds).map(|power| first << power).collect()
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_bounds_are_inclusive_and_cumulative() {
        let histogram = Histogram::seconds(Duration::from_millis(1), 3);
        for micros in [0, 1000, 1001, 2000, 4000, 4001, 9_000_000] {
            histogram.observe(Duration::from_micros(micros));
        }
        let HistogramSnapshot { buckets, sum, count } = histogram.read();
        assert_eq!(buckets, [(0.001, 2), (0.002, 4), (0.004, 5)]);
        assert_eq!(count, 7);
        assert!((sum - 9.012_002).abs() < 1e-9, "{sum}");
    }

    #[test]
    fn repeated_values_are_each_counted() {
        let histogram = Histogram::plain(1, 2);
        histogram.observe_units(2, 3);
        histogram.observe_units(9, 0);
        let HistogramSnapshot { buckets, sum, count } = histogram.read();
        assert_eq!((buckets, sum, count), (vec![(1.0, 0), (2.0, 3)], 6.0, 3));
    }

    #[test]
    fn shards_are_summed_across_threads() {
        let (counter, gauge, histogram) =
            (Counter::default(), Gauge::default(), Histogram::plain(1, 2));
        std::thread::scope(|scope| {
            for _ in 0..2 * SHARDS {
                scope.spawn(|| {
                    counter.add(3);
                    gauge.add(1);
                    histogram.observe_units(2, 1);
                });
            }
        });
        gauge.add(-4);
        assert_eq!((counter.load(), gauge.load()), (24, 4));
        let HistogramSnapshot { buckets, sum, count } = histogram.read();
        assert_eq!((buckets, sum, count), (vec![(1.0, 0), (2.0, 8)], 16.0, 8));
    }

    #[test]
    fn gauge_guard_decrements_on_drop() {
        let gauge = Gauge::default();
        let (one, two) = (gauge.enter(), gauge.enter());
        assert_eq!(gauge.load(), 2);
        drop(one);
        assert_eq!(gauge.load(), 1);
        drop(two);
        assert_eq!(gauge.load(), 0);
    }
}
