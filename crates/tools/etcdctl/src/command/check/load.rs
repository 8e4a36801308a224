//! Generates a paced write load, records latencies and evaluates the result.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quoin_api::etcdserverpb::PutRequest;
use quoin_cli::exit::Exit;
use quoin_cli::progress::{self, Measure, ProgressGuard};
use quoin_client::Client;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// The fraction of the target rate that throughput must exceed to pass.
const MIN_THROUGHPUT_RATIO: f64 = 0.9;
/// The maximum request latency to pass, in seconds.
const MAX_LATENCY_S: f64 = 0.5;
/// The maximum standard deviation of the latency to pass, in seconds.
const MAX_STDDEV_S: f64 = 0.1;

/// The number and schedule of the writes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Pace {
    /// A fixed number of writes, sent as fast as possible.
    Count(u64),
    /// A fixed rate of writes for a fixed duration.
    Rate { per_second: u32, seconds: u64 },
}

impl Pace {
    /// Returns the offset from the start at which write `number` is due, or `None` if the schedule
    /// has no such write.
    fn due(self, number: u64) -> Option<Duration> {
        match self {
            Self::Count(count) => (number < count).then_some(Duration::ZERO),
            Self::Rate { per_second, seconds } => {
                let due = Duration::from_secs_f64(number as f64 / f64::from(per_second));
                (due < Duration::from_secs(seconds)).then_some(due)
            }
        }
    }

    fn end(self) -> Option<Duration> {
        match self {
            Self::Count(_) => None,
            Self::Rate { seconds, .. } => Some(Duration::from_secs(seconds)),
        }
    }
}

/// A write load. Clones share the schedule, so that workers can divide it.
#[derive(Clone)]
pub(super) struct Load {
    pace: Pace,
    put: Arc<dyn Fn(u64) -> PutRequest + Send + Sync>,
    next: Arc<AtomicU64>,
}

impl Load {
    /// Creates a load. `put` builds each request from a random number.
    pub(super) fn new(pace: Pace, put: Arc<dyn Fn(u64) -> PutRequest + Send + Sync>) -> Self {
        Self { pace, put, next: Arc::new(AtomicU64::new(0)) }
    }

    /// Runs the load with one worker for each client.
    pub(super) async fn run(&self, clients: &[Client]) -> Result<Report, Exit> {
        let writes = match self.pace {
            Pace::Count(count) => count,
            Pace::Rate { per_second, seconds } => u64::from(per_second) * seconds,
        };
        let _progress = ProgressGuard::start("writing", Measure::KeysOf(writes));
        let start = Instant::now();
        let mut workers = JoinSet::new();
        for client in clients {
            workers.spawn(self.clone().work(client.clone(), start));
        }
        let mut report = Report::default();
        while let Some(part) = workers.join_next().await {
            report.add(part.map_err(Exit::failure)?);
        }
        report.total = start.elapsed().as_secs_f64();
        Ok(report)
    }

    async fn work(self, client: Client, start: Instant) -> Report {
        let mut report = Report::default();
        let end = self.pace.end();

        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let Some(due) = self.pace.due(number) else {
                break;
            };
            sleep_until(start + due).await;
            // Stop on time even if writes remain, or a slow cluster would eventually complete them
            // all.
            if end.is_some_and(|end| start.elapsed() >= end) {
                break;
            }

            let put = (self.put)(fastrand::u64(..));
            progress::advance(1);
            let started = Instant::now();
            match client.put(put).await {
                Ok(_) => report.seconds.push(started.elapsed().as_secs_f64()),
                Err(error) => *report.errors.entry(error.to_string()).or_default() += 1,
            }
        }
        report
    }
}

/// The latencies and errors of a load.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// The latency of each successful write.
    seconds: Vec<f64>,
    errors: BTreeMap<String, u64>,
    /// The duration of the whole load, in seconds.
    total: f64,
}

impl Report {
    fn add(&mut self, part: Self) {
        self.seconds.extend(part.seconds);
        for (error, count) in part.errors {
            *self.errors.entry(error).or_default() += count;
        }
    }

    /// Formats the errors, one per line, or returns `None` if there were none.
    pub(super) fn errors(&self) -> Option<String> {
        if self.errors.is_empty() {
            return None;
        }
        let mut text = "FAIL: too many errors\n".to_owned();
        for (error, count) in &self.errors {
            // Writing to a string cannot fail.
            writeln!(text, "FAIL: ERROR({error}) -> {count}").ok();
        }
        Some(text)
    }

    /// Returns the report text and whether the cluster passed, given the target `rate`.
    pub(super) fn evaluate(&self, rate: u32) -> (String, bool) {
        let count = self.seconds.len().max(1) as f64;
        let throughput =
            if self.total > 0.0 { self.seconds.len() as f64 / self.total } else { 0.0 };
        let slowest = self.seconds.iter().copied().fold(0.0, f64::max);
        let mean = self.seconds.iter().sum::<f64>() / count;
        let squares = self.seconds.iter().map(|seconds| (seconds - mean).powi(2));
        let deviation = (squares.sum::<f64>() / count).sqrt().abs();

        let mut text = self.errors().unwrap_or_default();
        let mut passed = text.is_empty();
        let mut line = |holds: bool, pass: String, fail: String| {
            passed &= holds;
            text.push_str(if holds { &pass } else { &fail });
            text.push('\n');
        };
        // As in etcdctl, round up by adding one, even to a whole number.
        let writes = throughput as u64 + 1;
        line(
            throughput / f64::from(rate) > MIN_THROUGHPUT_RATIO,
            format!("PASS: Throughput is {writes} writes/s"),
            format!("FAIL: Throughput too low: {writes} writes/s"),
        );
        // etcdctl prefixes only the throughput line with `FAIL`.
        line(
            slowest <= MAX_LATENCY_S,
            format!("PASS: Slowest request took {slowest:.6}s"),
            format!("Slowest request took too long: {slowest:.6}s"),
        );
        line(
            deviation <= MAX_STDDEV_S,
            format!("PASS: Stddev is {deviation:.6}s"),
            format!("Stddev too high: {deviation:.6}s"),
        );
        text.push_str(if passed { "PASS\n" } else { "FAIL\n" });
        (text, passed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_scheduled_at_the_target_rate() {
        let pace = Pace::Rate { per_second: 2, seconds: 3 };
        assert_eq!(pace.due(0), Some(Duration::ZERO));
        assert_eq!(pace.due(5), Some(Duration::from_millis(2500)));
        assert_eq!(pace.due(6), None);
        assert_eq!(Pace::Count(2).due(1), Some(Duration::ZERO));
        assert_eq!(Pace::Count(2).due(2), None);
    }

    #[test]
    fn load_within_all_thresholds_passes() {
        let report = Report { seconds: vec![0.25; 145], total: 1.0, ..Report::default() };
        let text = "PASS: Throughput is 146 writes/s\nPASS: Slowest request took 0.250000s\n\
                    PASS: Stddev is 0.000000s\nPASS\n";
        assert_eq!(report.evaluate(150), (text.to_owned(), true));
    }

    #[test]
    fn every_failed_threshold_is_reported() {
        let errors = BTreeMap::from([("lost".to_owned(), 2)]);
        let report = Report { seconds: vec![0.0, 1.0], errors, total: 1.0 };
        let text = "FAIL: too many errors\nFAIL: ERROR(lost) -> 2\n\
                    FAIL: Throughput too low: 3 writes/s\n\
                    Slowest request took too long: 1.000000s\n\
                    Stddev too high: 0.500000s\nFAIL\n";
        assert_eq!(report.evaluate(150), (text.to_owned(), false));
    }

    #[test]
    fn load_without_writes_fails() {
        assert!(!Report::default().evaluate(150).1);
    }
}
