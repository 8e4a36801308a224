//! Measures the cost of a cluster that is idle or takes a few writes per second.
//!
//! Device bytes are those of the whole disk, so nothing else may write to it. Their extrapolation
//! holds only if the window spans whole periods of background work, such as the checkpoints.

use std::thread;
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::PutRequest;

use crate::compare::BenchCluster;
use crate::figures::{FigureTable, Figures, MIB, ServerPlan};
use crate::threads::ThreadSnapshot;
use crate::workload::RequestMode;
use crate::{Error, bulk, probe, process};

const MINUTES_PER_DAY: f64 = 24.0 * 60.0;

/// Options for the idle benchmark.
#[derive(Clone, Debug)]
pub struct IdleOptions {
    /// The servers to measure.
    pub servers: ServerPlan,
    /// Size of the incompressible values to preload.
    pub preload_mb: u64,
    /// Puts per second, during the settle time and the window.
    pub write_rate: u32,
    /// Value size of those puts, in bytes.
    pub value_size: usize,
    /// Unmeasured time after the preload.
    pub settle: Duration,
    /// Measured time.
    pub window: Duration,
}

/// Runs the benchmark against each server, reporting each run's figures to `progress`.
pub fn run(options: &IdleOptions, progress: &mut dyn FnMut(&str)) -> Result<FigureTable, Error> {
    options.servers.measure(progress, |server, figures| {
        server.run(&[], false, |cluster| sample(options, cluster, figures))
    })
}

fn sample(
    options: &IdleOptions,
    cluster: &BenchCluster,
    figures: &mut Figures,
) -> Result<(), Error> {
    let target = cluster.target();
    let mut random = fastrand::Rng::with_seed(1);
    if options.preload_mb > 0 {
        bulk::write_noise(&target, options.preload_mb * bulk::KEYS_PER_MB, &mut random)?;
    }

    let put = || {
        let value = bulk::noise(options.value_size, &mut random).into();
        PutRequest { key: "/probe".into(), value, ..PutRequest::default() }
    };
    let (puts, ()) = probe::during(&target, RequestMode::Put, options.write_rate, put, || {
        thread::sleep(options.settle);
        measure(cluster, options.window, figures)
    })?;
    if options.write_rate > 0 {
        figures.add("put p99, ms", puts.until(Instant::now()).quantile_ms(990));
        figures.add("failed puts", puts.failed as f64);
    }
    Ok(())
}

fn measure(cluster: &BenchCluster, window: Duration, figures: &mut Figures) -> Result<(), Error> {
    let pids = cluster.pids();
    let device_before = cluster.flushed_device_bytes();
    let threads_before = ThreadSnapshot::take(&pids)?;
    let before_us = process::cpu_us(&pids)?;
    let start = Instant::now();

    thread::sleep(window);

    let minutes = start.elapsed().as_secs_f64() / 60.0;
    let cpu_us = process::cpu_us(&pids)? - before_us;
    let threads = ThreadSnapshot::take(&pids)?.since(&threads_before);
    let memory: Result<u64, Error> = pids.iter().copied().map(process::anonymous_bytes).sum();

    figures.add("CPU per minute of all members, ms", cpu_us as f64 / 1e3 / minutes);
    figures.add("anonymous memory per member, MiB", memory? as f64 / MIB / pids.len() as f64);
    figures.add("context switches per minute", threads.switches as f64 / minutes);
    if let Some((before, after)) = device_before.zip(cluster.flushed_device_bytes()) {
        let per_day = after.saturating_sub(before) as f64 / minutes * MINUTES_PER_DAY;
        figures.add("device bytes per day (extrapolated), GB", per_day / 1e9);
    }
    threads.report("CPU per minute", minutes, figures);
    Ok(())
}
