//! Compares two servers by running the same workloads against each in turn.
//!
//! Only one server runs at a time. Each round starts the reference server, takes all samples, stops
//! it, and then does the same for the server under test, so background load affects both alike.
//! Ratios are computed per round, and the table shows their median.
//!
//! Invariant: no process or file outlives the comparison.

mod certificates;
mod cluster;
mod operations;
mod table;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::access::ClientSecurity;
use crate::figures::Figures;
use crate::load::{self, StopAfter};
use crate::report::LoadReport;
use crate::threads::ThreadSnapshot;
use crate::workload::{KeySequence, RequestMode};
use crate::{Error, process, watch};

pub(crate) use cluster::{BenchCluster, BenchDir, LARGE_QUOTA, ServerProcess};
pub(crate) use cluster::{free_ports, run_until_success};
pub(crate) use table::median;
pub use table::{ComparisonTable, Concurrency, RunSample, WorkloadCase};

/// Concurrency used to preload keys.
const FILL: Concurrency = Concurrency { connections: 20, streams: 50 };
/// Concurrency used to preload v2 keys.
const FILL_V2: Concurrency = Concurrency { connections: 200, streams: 1 };
/// The v2 API is off by default in etcd 3.4 and 3.5.
pub(crate) const ENABLE_V2: [&str; 1] = ["--enable-v2"];

/// Idle time before memory is measured, so that the server can finish background work.
const MEMORY_SETTLE_TIME: Duration = Duration::from_secs(5);

/// TTL of the leases granted for a comparison.
const LEASE_TTL_S: u32 = 24 * 3600;

/// Options for a comparison.
#[derive(Clone, Debug)]
pub struct CompareOptions {
    /// Path of the reference server binary.
    pub reference: PathBuf,
    /// Path of the server binary under test.
    pub candidate: PathBuf,
    /// Number of members per cluster.
    pub members: usize,
    /// Whether requests go only to the leader rather than to all members.
    pub target_leader: bool,
    /// Number of times each server is run.
    pub rounds: usize,
    /// Duration of each sample.
    pub sample_time: Duration,
    /// The workloads to run.
    pub modes: Vec<RequestMode>,
    /// The concurrency levels at which each workload runs.
    pub loads: Vec<Concurrency>,
    /// Watchers of all keys to run alongside each workload.
    pub watchers: Option<watch::WatchLoadOptions>,
    /// Whether to measure memory use after preloading the keys.
    pub memory: bool,
    /// Whether to report the CPU time of each thread of the server under test.
    pub threads: bool,
    /// Number of keys to preload and then access.
    pub key_space: u64,
    /// Value size in bytes.
    pub value_size: usize,
    /// Seed for generating keys and values.
    pub seed: u64,
    /// Parent directory for the data directories.
    pub directory: PathBuf,
}

/// Runs a comparison, reporting each sample to `progress`.
pub fn run(
    options: &CompareOptions,
    progress: &mut dyn FnMut(&str),
) -> Result<ComparisonTable, Error> {
    let mut table = ComparisonTable::default();
    for round in 0..options.rounds {
        let reference = samples(options, &options.reference, round, progress)?;
        let candidate = samples(options, &options.candidate, round, progress)?;
        if let Some((reference, candidate)) = reference.memory_bytes.zip(candidate.memory_bytes) {
            table.add_memory(reference, candidate);
        }
        if options.threads {
            table.add_threads(candidate.threads);
        }
        for ((cell, reference), (_, candidate)) in
            reference.samples.into_iter().zip(candidate.samples)
        {
            table.add(cell, reference, candidate);
        }
    }
    Ok(table)
}

/// One server's results in one round.
struct RoundResults {
    memory_bytes: Option<u64>,
    samples: Vec<(WorkloadCase, RunSample)>,
    threads: Figures,
}

/// Starts a cluster of `program`, takes all samples of one round, and stops the cluster.
fn samples(
    options: &CompareOptions,
    program: &Path,
    round: usize,
    progress: &mut dyn FnMut(&str),
) -> Result<RoundResults, Error> {
    let has_v2 = options.modes.iter().any(|mode| mode.is_v2());
    let flags: &[&str] = if has_v2 { &ENABLE_V2 } else { &[] };
    let mut cluster = BenchCluster::start(program, options.members, &options.directory, flags)?;
    let endpoints =
        if options.target_leader { vec![cluster.leader()?] } else { cluster.endpoints().to_vec() };
    if !options.modes.iter().all(|mode| mode.is_v2()) {
        write_all(options, &endpoints, RequestMode::Put, FILL)?;
        cluster.expect_keys(0, options.key_space)?;
    }
    if has_v2 {
        write_all(options, &endpoints, RequestMode::V2Set, FILL_V2)?;
    }
    if options.modes.contains(&RequestMode::KeepAlive) {
        grant(options, &endpoints)?;
    }
    let memory_bytes = options.memory.then(|| memory_at_rest(&cluster)).transpose()?;
    let mut samples = Vec::new();
    let mut threads = Figures::default();
    for mode in &options.modes {
        for load in &options.loads {
            let before =
                options.threads.then(|| ThreadSnapshot::take(&cluster.pids())).transpose()?;
            let sampled = sample(options, &cluster, &endpoints, *mode, *load);
            // Check this first: a crashed server's log explains more than a connection error.
            cluster.check_running()?;
            let (report, events) = sampled?;
            progress(&format!("round {}, {}: {report}", round + 1, program.display()));
            if !report.is_complete {
                return Err(Error::Server(format!("{}: {report}", program.display())));
            }

            if let Some(before) = before {
                let usage = ThreadSnapshot::take(&cluster.pids())?.since(&before);
                let case = format!("{} {}x{}", mode.name(), load.connections, load.streams);
                let requests = report.succeeded().max(1) as f64;
                usage.report(&format!("{case}: CPU per request"), requests, &mut threads);
            }

            samples
                .push((WorkloadCase { name: mode.name(), load: *load }, RunSample::from(&report)));
            samples.extend(
                events.map(|events| (WorkloadCase { name: "events", load: *load }, events)),
            );
        }
    }
    Ok(RoundResults { memory_bytes, samples, threads })
}

fn memory_at_rest(cluster: &BenchCluster) -> Result<u64, Error> {
    std::thread::sleep(MEMORY_SETTLE_TIME);
    cluster.pids().into_iter().map(process::anonymous_bytes).sum()
}

/// Runs one workload. Returns its report and, if there are watchers, a sample of event delivery.
fn sample(
    options: &CompareOptions,
    cluster: &BenchCluster,
    endpoints: &[SocketAddr],
    mode: RequestMode,
    load: Concurrency,
) -> Result<(LoadReport, Option<RunSample>), Error> {
    let load = load::LoadOptions {
        endpoints: endpoints.to_vec(),
        connections: load.connections,
        streams: load.streams,
        stop_after: StopAfter::Time(options.sample_time),
        mode,
        keys: KeySequence::random(options.seed, options.key_space),
        value_size: options.value_size,
        seed: options.seed,
        server_pids: cluster.pids(),
        access: ClientSecurity::default(),
    };

    let Some(watchers) = &options.watchers else { return Ok((load::run(&load)?, None)) };
    let outcome = watch::run(watchers, &load)?;

    let is_write = matches!(mode, RequestMode::Put | RequestMode::Txn);
    let each = if is_write { outcome.writes.succeeded() } else { 0 };
    let events = RunSample {
        // Measure up to the last event, so that a server gains nothing by letting watchers lag.
        throughput: outcome.events as f64 / outcome.elapsed.as_secs_f64(),
        server_us: outcome.writes.server_cpu_us.unwrap_or(0) as f64 / outcome.during.max(1) as f64,
        failed: outcome.events.abs_diff(each * (watchers.streams * watchers.watchers) as u64),
        p99_ms: None,
        ..RunSample::from(&outcome.writes)
    };
    Ok((outcome.writes, Some(events)))
}

/// Grants one lease per key, with a TTL far longer than the comparison.
fn grant(options: &CompareOptions, endpoints: &[SocketAddr]) -> Result<(), Error> {
    let report = load::run(&load::LoadOptions {
        endpoints: endpoints.to_vec(),
        connections: FILL.connections,
        streams: FILL.streams,
        stop_after: StopAfter::Requests(options.key_space),
        mode: RequestMode::LeaseGrant { ttl_s: LEASE_TTL_S },
        keys: KeySequence::sequential(),
        value_size: 0,
        seed: options.seed,
        server_pids: Vec::new(),
        access: ClientSecurity::default(),
    })?;
    if report.succeeded() == options.key_space {
        return Ok(());
    }
    Err(Error::Server(format!("not all leases were granted: {report}")))
}

/// Writes every key once.
fn write_all(
    options: &CompareOptions,
    endpoints: &[SocketAddr],
    mode: RequestMode,
    load: Concurrency,
) -> Result<(), Error> {
    let report = load::run(&load::LoadOptions {
        endpoints: endpoints.to_vec(),
        connections: load.connections,
        streams: load.streams,
        stop_after: StopAfter::Requests(options.key_space),
        mode,
        keys: KeySequence::sequential(),
        value_size: options.value_size,
        seed: options.seed,
        server_pids: Vec::new(),
        access: ClientSecurity::default(),
    })?;
    if report.succeeded() == options.key_space {
        return Ok(());
    }
    Err(Error::Server(format!("not all keys were written: {report}")))
}
