//! The load of a large Kubernetes cluster on its store.
//!
//! A run preloads the objects, then sends open-loop writes alongside watchers and paged lists, with
//! a compaction in the middle. It can then replace a member under that load, and time a restart.
//!
//! `objects` and `population` decide what is written. `preload`, `writer`, `watchers` and `lists`
//! are the clients, on the connections of `channel`, and `traffic` runs the last three together.

pub mod apiserver;
pub(crate) mod lists;
mod objects;
mod population;
mod preload;
mod samples;
pub mod soak;
mod traffic;
mod watchers;
mod writer;

use std::thread;
use std::time::{Duration, Instant};

use crate::channel::ClientTarget;
use crate::compare::{BenchCluster, LARGE_QUOTA};
use crate::figures::{FigureTable, Figures, MB, MIB, ServerPlan};
use crate::footprint::{MemorySampler, directory_bytes};
use crate::threads::ThreadSnapshot;
use crate::{Error, join, process};

pub use lists::ListOptions;
use objects::ObjectCatalog;
pub use population::ObjectCounts;
use population::Population;
pub use preload::{FillOptions, fill};
pub use samples::{SampleOptions, write_samples};
pub use traffic::TrafficOptions;
pub use writer::WriteOptions;

/// Options for the Kubernetes workload.
#[derive(Clone, Debug)]
pub struct KubernetesOptions {
    /// The servers to measure.
    pub servers: ServerPlan,
    /// Whether clients and peers use mutual TLS.
    pub tls: bool,
    /// The objects to preload.
    pub counts: ObjectCounts,
    /// Number of distinct pod templates.
    pub applications: usize,
    /// Seed for the objects and the order of writes.
    pub seed: u64,
    /// The load after the preload.
    pub traffic: TrafficOptions,
    /// Duration of the unmeasured load that precedes the measured one.
    pub warm_up: Duration,
    /// Duration of the measured load.
    pub duration: Duration,
    /// Idle time after the preload, and again before the data directory is measured.
    pub settle: Duration,
    /// Whether to compact, halfway through, to the revision at a quarter of the duration.
    pub compact: bool,
    /// Whether to replace a follower with an empty member under load.
    pub replace: bool,
    /// Whether to kill a member and time its restart.
    pub restart: bool,
}

/// Runs the workload against each server, reporting each run's figures to `progress`.
pub fn run(
    options: &KubernetesOptions,
    progress: &mut dyn FnMut(&str),
) -> Result<FigureTable, Error> {
    if options.replace && options.servers.members < 3 {
        return Err(Error::Usage("--replace needs --members 3 or more".to_owned()));
    }
    let catalog = ObjectCatalog::new(options.applications, options.seed)?;
    options.servers.measure(progress, |server, figures| {
        let mut population = Population::new(&catalog, options.counts, options.seed);
        server.run(&[LARGE_QUOTA], options.tls, |cluster| {
            run_phases(options, cluster, &mut population, figures)
        })
    })
}

fn run_phases(
    options: &KubernetesOptions,
    cluster: &mut BenchCluster,
    population: &mut Population<'_>,
    figures: &mut Figures,
) -> Result<(), Error> {
    let mut target = cluster.target();
    let memory = MemorySampler::start(cluster.pids());
    let client_us = || process::cpu_us(&[std::process::id()]);
    let (start, before_us) = (Instant::now(), client_us()?);
    let preloaded = preload::run(&target, population)? as f64;
    figures.add("preloaded keys and values, MB", preloaded / MB);
    figures.add("preload, MB/s", preloaded / MB / start.elapsed().as_secs_f64());
    figures.add("preload client CPU, s", (client_us()? - before_us) as f64 / 1e6);
    // A watcher on a lagging follower would otherwise receive the end of the preload.
    cluster.wait_until_caught_up()?;
    thread::sleep(options.settle);
    figures.add("preload peak anonymous memory, MiB", memory.take_peak() as f64 / MIB);

    let mut written = 0.0;
    if !options.warm_up.is_zero() {
        let (results, ()) = traffic::run(&target, &options.traffic, population, || {
            thread::sleep(options.warm_up);
            Ok(())
        })?;
        written += results.writes.bytes as f64;
        figures.add("warm-up peak anonymous memory, MiB", memory.take_peak() as f64 / MIB);
    }

    written += steady_load(options, cluster, &target, population, figures)? as f64;
    figures.add("peak anonymous memory, MiB", memory.take_peak() as f64 / MIB);
    thread::sleep(options.settle);
    figures.add("keys and values written in all, MB", (preloaded + written) / MB);
    report_disk(cluster, figures)?;

    if options.replace {
        let leader = cluster.leader()?;
        let follower = target.endpoints.iter().rposition(|endpoint| *endpoint != leader);
        let follower = follower.expect("the cluster has at least three members");
        target.endpoints.remove(follower);
        let (results, time) = traffic::run(&target, &options.traffic, population, || {
            cluster.replace(follower, leader)?;
            let start = Instant::now();
            memory.follow(cluster.pids());
            cluster.wait_until_caught_up().map(|()| start.elapsed())
        })?;
        figures.add("replacement: time to serve, s", time.as_secs_f64());
        figures.add("replacement: peak anonymous memory, MiB", memory.take_peak() as f64 / MIB);
        results.report("replacement: ", figures);
    }
    if options.restart {
        cluster.restart(0)?;
        let start = Instant::now();
        cluster.wait_until_caught_up()?;
        figures.add("restart after kill -9, s", start.elapsed().as_secs_f64());
    }
    Ok(())
}

/// Runs the timed load and returns the size of the keys and values that it wrote.
fn steady_load(
    options: &KubernetesOptions,
    cluster: &BenchCluster,
    target: &ClientTarget,
    population: &mut Population<'_>,
    figures: &mut Figures,
) -> Result<u64, Error> {
    let (servers, client) = (cluster.pids(), [std::process::id()]);
    let device_before = cluster.flushed_device_bytes();
    let threads_before = ThreadSnapshot::take(&servers)?;
    let client_before_us = process::cpu_us(&client)?;
    let server_before_us = process::cpu_us(&servers)?;

    let mut first_half_us = 0;
    let (results, compaction) = thread::scope(|scope| {
        // The compaction has its own thread, so that a slow one does not extend the load.
        let (results, compaction) = traffic::run(target, &options.traffic, population, || {
            let compact = || compact(cluster, options.duration / 4);
            let compaction = options.compact.then(|| scope.spawn(compact));
            thread::sleep(options.duration / 2);
            first_half_us = process::cpu_us(&servers)? - server_before_us;
            thread::sleep(options.duration / 2);
            Ok(compaction)
        })?;
        Ok::<_, Error>((results, compaction.map(join).transpose()?))
    })?;

    let server_us = (process::cpu_us(&servers)? - server_before_us) as f64;
    let client_us = (process::cpu_us(&client)? - client_before_us) as f64;
    let threads = ThreadSnapshot::take(&servers)?.since(&threads_before);

    results.report("", figures);
    if let Some(time) = compaction {
        figures.add("compaction, s", time.as_secs_f64());
    }
    let writes = results.writes.all.count().max(1) as f64;
    figures.add("server CPU per write, us", server_us / writes);
    figures.add("server CPU per write in the first half, us", 2.0 * first_half_us as f64 / writes);
    if let Some((before, after)) = device_before.zip(cluster.flushed_device_bytes()) {
        figures.add("device bytes per write", after.saturating_sub(before) as f64 / writes);
    }
    figures.add("context switches per write", threads.switches as f64 / writes);
    threads.report("CPU per write", writes, figures);
    figures.add("client CPU, cores", client_us / results.writes.elapsed.as_micros() as f64);
    Ok(results.writes.bytes)
}

/// Compacts to a past revision, as the API server does, and returns the time until it is physical.
fn compact(cluster: &BenchCluster, age: Duration) -> Result<Duration, Error> {
    thread::sleep(age);
    let revision = cluster.revision()?;
    thread::sleep(age);
    let start = Instant::now();
    cluster.compact(revision, true)?;
    Ok(start.elapsed())
}

/// Reports the first member's data. etcd's data is `member/snap/db`; for quoin, that is a copy.
fn report_disk(cluster: &BenchCluster, figures: &mut Figures) -> Result<(), Error> {
    figures.add("reported size in use, MB", cluster.status(0)?.db_size_in_use as f64 / MB);
    let directory = cluster.data_directory(0);
    let wal = directory.join("member/wal");
    let database = directory.join("member/snap/db");
    for (name, excluded) in [
        ("", vec![]),
        (" without snap/db", vec![database.clone()]),
        (" without the WAL", vec![wal.clone()]),
        (" without the WAL and snap/db", vec![wal, database]),
    ] {
        let bytes = directory_bytes(&directory, &excluded);
        figures.add(&format!("data directory{name}, MB"), bytes as f64 / MB);
    }
    Ok(())
}
