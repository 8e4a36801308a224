//! Counters, gauges and histograms: atomics that any thread adds to and nobody waits for.
//!
//! Processors pass a number that several of them change back and forth, which costs more than the
//! addition. So each number has some shards, and a thread adds to one of them; who reads it adds
//! them up.

use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// Shards of each number. More threads than that share them.
const SHARDS: usize = 4;
/// What processors pass back and forth, in numbers.
const CACHE_LINE: usize = 8;

/// A number that shares its cache line with no other.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Alone<T>(T);

/// Returns the shard of this thread.
fn shard() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static SHARD: usize = NEXT.fetch_add(1, Ordering::Relaxed) % SHARDS;
    }
    SHARD.with(|shard| *shard)
}

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter([Alone<AtomicU64>; SHARDS]);

impl Counter {
    /// Adds to it.
    pub fn add(&self, amount: u64) {
        if amount > 0 {
            self.0[shard()].0.fetch_add(amount, Ordering::Relaxed);
        }
    }

    /// Returns it.
    pub fn load(&self) -> u64 {
        self.0.iter().map(|shard| shard.0.load(Ordering::Relaxed)).sum()
    }
}

/// A number of things that are there now.
#[derive(Debug, Default)]
pub struct Gauge([Alone<AtomicI64>; SHARDS]);

/// One of those things, until it is dropped.
#[derive(Debug)]
pub struct Present<'a>(&'a Gauge);

impl Gauge {
    /// Counts one more until the result is dropped.
    pub fn enter(&self) -> Present<'_> {
        self.add(1);
        Present(self)
    }

    /// Adds to it, or takes away, where what is counted passes from one thread to another.
    pub fn add(&self, change: i64) {
        self.0[shard()].0.fetch_add(change, Ordering::Relaxed);
    }

    /// Sets it, where not things are counted but a state is shown. One thread does that.
    pub fn set(&self, value: i64) {
        self.0[shard()].0.store(value, Ordering::Relaxed);
    }

    /// Returns how many there are.
    pub fn load(&self) -> i64 {
        // A shard is below zero if things that came on another thread went on this one.
        self.0.iter().map(|shard| shard.0.load(Ordering::Relaxed)).sum()
    }
}

impl Drop for Present<'_> {
    fn drop(&mut self) {
        self.0.add(-1);
    }
}

/// How often values fell between which bounds. Values are whole numbers of a small unit, so that
/// their sum is an atomic addition too.
#[derive(Debug)]
pub struct Histogram {
    /// The upper bounds, which belong to the bucket below them.
    bounds: Box<[u64]>,
    /// For each shard the sum, and then the counts: one more than there are bounds.
    cells: Box<[AtomicU64]>,
    /// Units in what the page shows as 1.
    scale: f64,
}

/// A histogram as it was at some time.
#[derive(Debug)]
pub(crate) struct Reading {
    /// Each bound, with how many values were not above it.
    pub(crate) buckets: Vec<(f64, u64)>,
    /// The sum of all values.
    pub(crate) sum: f64,
    /// How many values there are.
    pub(crate) count: u64,
}

impl Histogram {
    /// Durations that are shown in seconds; each bound is twice the one before.
    pub fn seconds(first: Duration, bounds: usize) -> Self {
        Self::new(doubling(nanos(first), bounds), 1e9)
    }

    /// The same, shown in milliseconds.
    pub fn milliseconds(first: Duration, bounds: usize) -> Self {
        Self::new(doubling(nanos(first), bounds), 1e6)
    }

    /// Durations that are shown in seconds, with these bounds in milliseconds.
    pub fn seconds_at(bounds_ms: &[u64]) -> Self {
        Self::new(bounds_ms.iter().map(|bound| bound * 1_000_000).collect(), 1e9)
    }

    /// Whole numbers; each bound is twice the one before.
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

    /// Takes a duration.
    pub fn observe(&self, time: Duration) {
        self.observe_n(time, 1);
    }

    /// The same for several values that are alike.
    pub fn observe_n(&self, time: Duration, count: u64) {
        self.observe_units(nanos(time), count);
    }

    /// Takes a value in the unit of this histogram, so many times.
    pub fn observe_units(&self, value: u64, count: u64) {
        if count == 0 {
            return;
        }
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        let shard = &self.cells[shard() * stride(&self.bounds)..];
        shard[0].fetch_add(value.saturating_mul(count), Ordering::Relaxed);
        shard[1 + bucket].fetch_add(count, Ordering::Relaxed);
    }

    /// Whether there is no value yet.
    pub(crate) fn is_empty(&self) -> bool {
        (0..=self.bounds.len()).all(|bucket| self.counts(bucket) == 0)
    }

    /// The count is that of all buckets, whatever is added meanwhile.
    pub(crate) fn read(&self) -> Reading {
        let sum: u64 = self.shards().map(|shard| shard[0].load(Ordering::Relaxed)).sum();
        let sum = sum as f64 / self.scale;
        let mut count = 0;
        let mut buckets = Vec::with_capacity(self.bounds.len());
        for (bucket, bound) in self.bounds.iter().enumerate() {
            count += self.counts(bucket);
            buckets.push((*bound as f64 / self.scale, count));
        }
        count += self.counts(self.bounds.len());
        Reading { buckets, sum, count }
    }
}

/// Cells from one shard of a histogram to the next. Between two there is a cache line that neither
/// uses.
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
    fn a_value_on_a_bound_belongs_below_it_and_buckets_add_up() {
        let histogram = Histogram::seconds(Duration::from_millis(1), 3);
        for micros in [0, 1000, 1001, 2000, 4000, 4001, 9_000_000] {
            histogram.observe(Duration::from_micros(micros));
        }
        let Reading { buckets, sum, count } = histogram.read();
        assert_eq!(buckets, [(0.001, 2), (0.002, 4), (0.004, 5)]);
        assert_eq!(count, 7);
        assert!((sum - 9.012_002).abs() < 1e-9, "{sum}");
    }

    #[test]
    fn alike_values_count_each() {
        let histogram = Histogram::plain(1, 2);
        histogram.observe_units(2, 3);
        histogram.observe_units(9, 0);
        let Reading { buckets, sum, count } = histogram.read();
        assert_eq!((buckets, sum, count), (vec![(1.0, 0), (2.0, 3)], 6.0, 3));
    }

    #[test]
    fn what_threads_count_is_added_up() {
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
        let Reading { buckets, sum, count } = histogram.read();
        assert_eq!((buckets, sum, count), (vec![(1.0, 0), (2.0, 8)], 16.0, 8));
    }

    #[test]
    fn what_is_present_is_counted_until_it_goes() {
        let gauge = Gauge::default();
        let (one, two) = (gauge.enter(), gauge.enter());
        assert_eq!(gauge.load(), 2);
        drop(one);
        assert_eq!(gauge.load(), 1);
        drop(two);
        assert_eq!(gauge.load(), 0);
    }
}
