//! Measures the store under a real kube-apiserver, over mutual TLS.
//!
//! The initial pods and leases are written directly to the store, which is much faster than
//! creating them. All later writes go through the Kubernetes API, and the API server runs its own
//! watches and compactions. No scheduler or controller runs, so new pods are not bound to a node.
//!
//! `launch` starts the API server, `requests` translates the writes, and `churn` sends them.

mod churn;
mod launch;
mod requests;

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::{RangeRequest, RangeResponse};

use super::objects::ObjectCatalog;
use super::population::{ObjectCounts, Population};
use super::{preload, report_disk};
use crate::call::call_with;
use crate::compare::{BenchCluster, LARGE_QUOTA};
use crate::figures::{FigureTable, Figures, MIB, ServerPlan};
use crate::footprint::MemorySampler;
use crate::threads::ThreadSnapshot;
use crate::workload::RequestMode;
use crate::{Error, process};

use churn::Churn;
use launch::KubeApiServer;

const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Options for the API server benchmark.
#[derive(Clone, Debug)]
pub struct ApiServerOptions {
    /// The servers to measure.
    pub servers: ServerPlan,
    /// The kube-apiserver binary.
    pub program: PathBuf,
    /// The initial objects.
    pub counts: ObjectCounts,
    /// Number of distinct pod templates.
    pub applications: usize,
    /// Seed for the objects and the order of writes.
    pub seed: u64,
    /// Pod creations, status updates and deletions per second.
    pub pod_rate: u32,
    /// Time between two renewals of a node's lease.
    pub renew_interval: Duration,
    /// The API server's `--etcd-compaction-interval`.
    pub compaction_interval: Duration,
    /// Duration of the unmeasured load.
    pub warm_up: Duration,
    /// Duration of the measured load.
    pub duration: Duration,
}

/// Runs the benchmark against each server, reporting each run's figures to `progress`.
pub fn run(
    options: &ApiServerOptions,
    progress: &mut dyn FnMut(&str),
) -> Result<FigureTable, Error> {
    let catalog = ObjectCatalog::new(options.applications, options.seed)?;
    options.servers.measure(progress, |server, figures| {
        server.run(&[LARGE_QUOTA], true, |cluster| {
            let mut population = Population::new(&catalog, options.counts, options.seed);
            preload::run(&cluster.target(), &mut population)?;

            let memory = MemorySampler::start(cluster.pids());
            let mut api = KubeApiServer::start(options, cluster)?;
            let mut client = api.client();
            for request in requests::setup(&catalog, &population, options.counts.nodes) {
                client.call(&request)?;
            }

            let outcome = Churn::new(options, population).run(&api, || {
                thread::sleep(options.warm_up);
                let startup_peak = memory.take_peak();
                measure(options.duration, cluster, api.pid(), figures)?;
                figures.add("store peak anonymous memory, MiB", memory.take_peak() as f64 / MIB);
                figures.add("the same during startup and warm-up, MiB", startup_peak as f64 / MIB);
                report_disk(cluster, figures)
            });
            api.check_running().and(outcome)?.report(options.duration, figures);
            Ok(())
        })
    })
}

/// Reports the resources that are used during the next `duration`.
fn measure(
    duration: Duration,
    cluster: &BenchCluster,
    api_pid: u32,
    figures: &mut Figures,
) -> Result<(), Error> {
    let pids = cluster.pids();
    let compactions_before = compactions(cluster)?;
    let revision_before = cluster.revision()?;
    let device_before = cluster.flushed_device_bytes();
    let threads_before = ThreadSnapshot::take(&pids)?;
    let store_before_us = process::cpu_us(&pids)?;
    let api_before_us = process::cpu_us(&[api_pid])?;
    let client_before_us = process::cpu_us(&[std::process::id()])?;
    let start = Instant::now();

    thread::sleep(duration);

    let elapsed_ms = start.elapsed().as_secs_f64() * 1e3;
    let store_us = (process::cpu_us(&pids)? - store_before_us) as f64;
    let api_us = (process::cpu_us(&[api_pid])? - api_before_us) as f64;
    let client_us = (process::cpu_us(&[std::process::id()])? - client_before_us) as f64;
    let threads = ThreadSnapshot::take(&pids)?.since(&threads_before);
    let writes = (cluster.revision()? - revision_before).max(1) as f64;

    figures.add("store writes/s", writes / elapsed_ms * 1e3);
    figures.add("store CPU, millicores", store_us / elapsed_ms);
    figures.add("store CPU per write, us", store_us / writes);
    threads.report("CPU per write", writes, figures);
    figures.add("API server CPU, millicores", api_us / elapsed_ms);
    figures.add("client CPU, millicores", client_us / elapsed_ms);
    if let Some((before, after)) = device_before.zip(cluster.flushed_device_bytes()) {
        let bytes = after.saturating_sub(before) as f64;
        figures.add("device bytes, kB/s", bytes / elapsed_ms);
        figures.add("device bytes per write", bytes / writes);
    }
    figures.add("compactions", (compactions(cluster)? - compactions_before) as f64);
    Ok(())
}

/// Returns the number of compactions that the API server has started. It writes one key in each
/// interval, and compacts after every write but the first.
fn compactions(cluster: &BenchCluster) -> Result<i64, Error> {
    let request = RangeRequest { key: "compact_rev_key".into(), ..RangeRequest::default() };
    let path = RequestMode::RangeLinearizable.path();
    let response: RangeResponse =
        call_with(cluster.access(), cluster.endpoints()[0], path, &request, READ_TIMEOUT)?;
    Ok(response.kvs.first().map_or(0, |kv| kv.version - 1))
}
