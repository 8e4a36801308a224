//! Measures compactions, snapshot saves and lists on a large store of incompressible values.
//!
//! Small puts and random gets run alongside each operation except the lists. Their p99 is reported
//! for the operation itself, and for a window from its start that is equal for both servers.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use quoin_api::etcdserverpb::{PutRequest, RangeRequest};

use crate::channel::ChannelSet;
use crate::compare::{BenchCluster, LARGE_QUOTA, median};
use crate::figures::{FigureTable, Figures, MB, ServerPlan};
use crate::kubernetes::lists;
use crate::workload::RequestMode;
use crate::{Error, bulk, probe, process};

/// Options for the maintenance benchmark.
#[derive(Clone, Debug)]
pub struct MaintenanceOptions {
    /// The servers to measure.
    pub servers: ServerPlan,
    /// Size of the values to preload for the compaction and the snapshot.
    pub preload_mb: u64,
    /// Whether to overwrite a quarter of the keys and then compact.
    pub compact: bool,
    /// The `etcdctl` that saves a snapshot, or `None` to skip that phase.
    pub etcdctl: Option<PathBuf>,
    /// The lists, or `None` to skip that phase.
    pub lists: Option<RepeatedList>,
    /// Small puts per second.
    pub put_rate: u32,
    /// Gets of random keys per second.
    pub get_rate: u32,
    /// Idle time after a preload.
    pub settle: Duration,
    /// The fixed window, which is also the minimum duration of the puts and gets.
    pub window: Duration,
}

/// A list of a whole store.
#[derive(Clone, Copy, Debug)]
pub struct RepeatedList {
    /// Size of the values.
    pub size_mb: u64,
    /// Keys per page.
    pub page: u64,
    /// Number of measured lists. One more runs first, to warm the caches.
    pub repeats: usize,
}

/// Runs the benchmark against each server, reporting each run's figures to `progress`.
pub fn run(
    options: &MaintenanceOptions,
    progress: &mut dyn FnMut(&str),
) -> Result<FigureTable, Error> {
    options.servers.measure(progress, |server, figures| {
        if options.compact || options.etcdctl.is_some() {
            server.run(&[LARGE_QUOTA], false, |cluster| maintain(options, cluster, figures))?;
        }
        // The lists get their own store, because each page counts all keys that follow it.
        if let Some(list) = options.lists {
            server.run(&[LARGE_QUOTA], false, |cluster| {
                repeat_list(list, options.settle, cluster, figures)
            })?;
        }
        Ok(())
    })
}

fn maintain(
    options: &MaintenanceOptions,
    cluster: &BenchCluster,
    figures: &mut Figures,
) -> Result<(), Error> {
    let target = cluster.target();
    let keys = options.preload_mb * bulk::KEYS_PER_MB;
    let mut random = Rng::with_seed(1);

    let start = Instant::now();
    bulk::write_noise(&target, keys, &mut random)?;
    figures.add("preload, MB/s", options.preload_mb as f64 / start.elapsed().as_secs_f64());
    thread::sleep(options.settle);

    if options.compact {
        let overwrite = || bulk::write_noise(&target, keys / 4, &mut random);
        probed("overwrite a quarter", options, cluster, figures, overwrite)?;
        let compact = || cluster.compact(cluster.revision()?, true);
        probed("physical compaction", options, cluster, figures, compact)?;
    }
    if let Some(etcdctl) = &options.etcdctl {
        let save = || cluster.save_snapshot(etcdctl);
        let bytes = probed("snapshot save", options, cluster, figures, save)?;
        figures.add("snapshot size, MB", bytes as f64 / MB);
    }
    Ok(())
}

/// Runs `operation` alongside the puts and gets, and reports its duration and their latencies.
fn probed<T>(
    name: &str,
    options: &MaintenanceOptions,
    cluster: &BenchCluster,
    figures: &mut Figures,
    operation: impl FnOnce() -> Result<T, Error>,
) -> Result<T, Error> {
    let target = cluster.target();
    let mut random = Rng::with_seed(2);
    let put = || PutRequest { key: "/probe".into(), value: "v".into(), ..PutRequest::default() };
    let get = || {
        let key = bulk::noise_key(random.u64(..options.preload_mb * bulk::KEYS_PER_MB));
        RangeRequest { key: key.into(), ..RangeRequest::default() }
    };
    let timed = || {
        let start = Instant::now();
        let output = operation()?;
        let span = start..Instant::now();
        thread::sleep(options.window.saturating_sub(start.elapsed()));
        Ok((span, output))
    };

    let device_before = cluster.flushed_device_bytes();
    let (puts, inner) = probe::during(&target, RequestMode::Put, options.put_rate, put, || {
        probe::during(&target, RequestMode::RangeLinearizable, options.get_rate, get, timed)
    })?;
    let (gets, (span, output)) = inner;

    let mut add = |figure: &str, value| figures.add(&format!("{name}: {figure}"), value);
    let in_window = puts.until(span.start + options.window);
    add("time, s", (span.end - span.start).as_secs_f64());
    add("put p99, ms", puts.until(span.end).quantile_ms(990));
    add(&format!("put p99 over {} s, ms", options.window.as_secs()), in_window.quantile_ms(990));
    add("put max, ms", puts.until(span.end).quantile_ms(1000));
    add("get p99, ms", gets.until(span.end).quantile_ms(990));
    add("failed requests", (puts.failed + gets.failed) as f64);
    if let Some((before, after)) = device_before.zip(cluster.flushed_device_bytes()) {
        add("device bytes, MB", after.saturating_sub(before) as f64 / MB);
    }
    Ok(output)
}

fn repeat_list(
    list: RepeatedList,
    settle: Duration,
    cluster: &BenchCluster,
    figures: &mut Figures,
) -> Result<(), Error> {
    let target = cluster.target();
    let keys = list.size_mb * bulk::KEYS_PER_MB;
    bulk::write_noise(&target, keys, &mut Rng::with_seed(1))?;
    thread::sleep(settle);

    let mut channels = ChannelSet::open(&target, RequestMode::RangeLinearizable.path(), 1, true)?;
    let mut times_ms = Vec::new();
    let mut cpu_ms = Vec::new();
    for _ in 0..=list.repeats {
        let mut request = lists::first_page(list.page);
        let before_us = process::cpu_us(&cluster.pids())?;
        let start = Instant::now();
        if !lists::list(&mut channels, &mut request, keys.div_ceil(list.page))? {
            return Err(Error::Server("the server rejected a page; lower --limit".to_owned()));
        }
        times_ms.push(start.elapsed().as_secs_f64() * 1e3);
        cpu_ms.push((process::cpu_us(&cluster.pids())? - before_us) as f64 / 1e3);
    }

    figures.add("repeated list: time, ms", median(times_ms.split_off(1)));
    figures.add("repeated list: server CPU, ms", median(cpu_ms.split_off(1)));
    Ok(())
}
