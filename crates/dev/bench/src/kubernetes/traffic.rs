//! Runs the writer, the watchers and the lists together, each on its own thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::lists::{self, ListOptions, ListResults};
use super::population::Population;
use super::watchers::{WatchResults, WatcherSet};
use super::writer::{OpenLoopWriter, WriteOptions, WriteResults};
use crate::channel::ClientTarget;
use crate::figures::Figures;
use crate::report::Latencies;
use crate::{Error, join};

/// The load that the API servers generate.
#[derive(Clone, Debug)]
pub struct TrafficOptions {
    /// The writes.
    pub writes: WriteOptions,
    /// The key prefix of each watcher.
    pub watch_prefixes: Vec<String>,
    /// The lists.
    pub lists: ListOptions,
}

/// The results of all clients.
#[derive(Debug)]
pub(super) struct TrafficResults {
    pub(super) writes: WriteResults,
    watches: WatchResults,
    lists: ListResults,
}

/// Generates traffic for as long as `meanwhile` runs on the calling thread.
pub(super) fn run<T>(
    target: &ClientTarget,
    options: &TrafficOptions,
    population: &mut Population<'_>,
    meanwhile: impl FnOnce() -> Result<T, Error>,
) -> Result<(TrafficResults, T), Error> {
    let watchers = WatcherSet::open(target, &options.watch_prefixes)?;
    let writer = OpenLoopWriter::open(target, options.writes, population)?;
    let (stop, stop_watching) = (AtomicBool::new(false), AtomicBool::new(false));
    thread::scope(|scope| {
        let watches = scope.spawn(|| watchers.run(&stop_watching));
        let writes = scope.spawn(|| writer.run(&stop));
        let lists = scope.spawn(|| lists::run(target, options.lists, &stop));
        let outcome = meanwhile();
        stop.store(true, Ordering::Relaxed);
        let writes = join(writes);
        stop_watching.store(true, Ordering::Relaxed);
        let (watches, lists) = (join(watches), join(lists));
        Ok((TrafficResults { writes: writes?, watches: watches?, lists: lists? }, outcome?))
    })
}

impl TrafficResults {
    /// Adds the results to `figures`, with `phase` before each name.
    pub(super) fn report(&self, phase: &str, figures: &mut Figures) {
        let Self { writes, watches, lists } = self;
        let mut add = |name: &str, value| figures.add(&format!("{phase}{name}"), value);

        let seconds = writes.elapsed.as_secs_f64();
        add("pod writes/s", writes.pods.count() as f64 / seconds);
        add("lease updates/s", writes.leases.count() as f64 / seconds);
        add("write p50, ms", writes.all.quantile_ms(500));
        add("write p99, ms", writes.all.quantile_ms(990));
        add("write max, ms", writes.all.quantile_ms(1000));
        add("pod write p99, ms", writes.pods.quantile_ms(990));
        add("lease update p99, ms", writes.leases.quantile_ms(990));
        add("failed writes", writes.failed as f64);
        add("writes due but not sent", writes.unsent as f64);

        let mut delays = Latencies::default();
        for (revision, arrival) in &watches.arrivals {
            if let Some(scheduled) = writes.scheduled.get(revision) {
                delays.record(*arrival - *scheduled);
            }
        }
        add("watch events per write", watches.events as f64 / writes.all.count().max(1) as f64);
        add("watch delay p50, ms", delays.quantile_ms(500));
        add("watch delay p99, ms", delays.quantile_ms(990));
        add("canceled watchers", watches.canceled as f64);

        add("list p50, ms", lists.times.quantile_ms(500));
        add("list max, ms", lists.times.quantile_ms(1000));
        add("failed lists", lists.failed as f64);
    }
}
