//! Measures how much throughput writers lose while many watchers catch up from an old revision.

use std::time::Duration;

use crate::Error;
use crate::compare::{BenchCluster, Concurrency};
use crate::figures::{FigureTable, Figures, ServerPlan};
use crate::load::{self, LoadOptions, StopAfter};
use crate::watch::{self, WatchLoadOptions};
use crate::workload::{KeySequence, RequestMode};

/// The revision of the first write to an empty store.
const FIRST_REVISION: i64 = 2;
/// Concurrency used to write the history.
const FILL: Concurrency = Concurrency { connections: 20, streams: 50 };

/// Options for the catch-up benchmark.
#[derive(Clone, Debug)]
pub struct CatchUpOptions {
    /// The servers to measure.
    pub servers: ServerPlan,
    /// Number of revisions to write before measuring.
    pub history: u64,
    /// The concurrency of the writers.
    pub writers: Concurrency,
    /// The watch streams, and the watchers of all keys on each.
    pub watchers: Concurrency,
    /// Duration of each of the two samples.
    pub sample_time: Duration,
    /// Number of distinct keys.
    pub key_space: u64,
    /// Value size in bytes.
    pub value_size: usize,
    /// Seed for generating keys and values.
    pub seed: u64,
}

/// Runs the benchmark against each server, reporting each run's figures to `progress`.
pub fn run(options: &CatchUpOptions, progress: &mut dyn FnMut(&str)) -> Result<FigureTable, Error> {
    options.servers.measure(progress, |server, figures| {
        server.run(&[], false, |cluster| sample(options, cluster, figures))
    })
}

fn sample(
    options: &CatchUpOptions,
    cluster: &BenchCluster,
    figures: &mut Figures,
) -> Result<(), Error> {
    let puts = |load: Concurrency, stop_after| LoadOptions {
        endpoints: cluster.endpoints().to_vec(),
        connections: load.connections,
        streams: load.streams,
        stop_after,
        mode: RequestMode::Put,
        keys: KeySequence::random(options.seed, options.key_space),
        value_size: options.value_size,
        seed: options.seed,
        server_pids: cluster.pids(),
        access: cluster.access().clone(),
    };

    let history = load::run(&puts(FILL, StopAfter::Requests(options.history)))?;
    let timed = puts(options.writers, StopAfter::Time(options.sample_time));
    let alone = load::run(&timed)?;

    let Concurrency { connections: streams, streams: watchers } = options.watchers;
    let drain = Duration::ZERO;
    let watching = WatchLoadOptions { streams, watchers, from_revision: FIRST_REVISION, drain };
    let outcome = watch::run(&watching, &timed)?;

    let during = &outcome.writes;
    let events = outcome.during as f64;
    figures.add("puts/s alone", alone.throughput());
    figures.add("puts/s during catch-up", during.throughput());
    figures.add("throughput kept, %", 100.0 * during.throughput() / alone.throughput());
    figures.add("put p99 alone, ms", alone.quantile_ms(990));
    figures.add("put p99 during catch-up, ms", during.quantile_ms(990));
    figures.add("failed puts", (history.failed() + alone.failed() + during.failed()) as f64);
    figures.add("events/s", events / outcome.elapsed.as_secs_f64());

    // From 100% on, the watchers were current for part of the sample, and the history is too short.
    let backlog = (history.succeeded() + alone.succeeded()) * (streams * watchers) as u64;
    figures.add("backlog delivered, %", 100.0 * events / backlog as f64);
    Ok(())
}
