//! Measures how much CPU time per put read replicas cost the leader.
//!
//! Two clusters run side by side. One of them has the replicas, of which the first is stopped and
//! the second is distant. The clusters take the load in turn, and then at once. In turn, only one
//! leader competes with busy replicas for the machine's cores and disk; at once, both do.

mod delay;

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use crate::Error;
use crate::compare::{BenchCluster, Concurrency};
use crate::figures::{FigureTable, Figures, ServerPlan};
use crate::load::{self, LoadOptions, StopAfter};
use crate::workload::{KeySequence, RequestMode};

/// Options for the read replica benchmark.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// The servers to measure.
    pub servers: ServerPlan,
    /// The program that adds the replicas.
    pub etcdctl: PathBuf,
    /// Number of replicas.
    pub replicas: usize,
    /// The round-trip time to the distant replica.
    pub round_trip: Duration,
    /// The concurrency levels of the puts.
    pub loads: Vec<Concurrency>,
    /// Duration of each sample.
    pub sample_time: Duration,
    /// Number of distinct keys.
    pub key_space: u64,
    /// Value size in bytes.
    pub value_size: usize,
    /// Seed for generating keys and values.
    pub seed: u64,
}

struct Sample {
    leader_us_per_put: f64,
    throughput: f64,
}

/// Runs the benchmark against each server, reporting each run's figures to `progress`.
pub fn run(options: &ReplicaOptions, progress: &mut dyn FnMut(&str)) -> Result<FigureTable, Error> {
    options.servers.measure(progress, |server, figures| {
        let (mut plain, mut replicated) = (server.start(&[], false)?, server.start(&[], false)?);
        for replica in 0..options.replicas {
            replicated.add_replica(&options.etcdctl, |listener| match replica {
                // A peer sends Raft messages on the connections that it accepts.
                1 => delay::start(listener, options.round_trip),
                _ => Ok(listener),
            })?;
        }
        replicated.freeze(options.servers.members)?;
        let compare = |load: &Concurrency| compare(options, *load, [&plain, &replicated], figures);
        let outcome = options.loads.iter().try_for_each(compare);
        plain.check_running().and(replicated.check_running()).and(outcome)
    })
}

fn compare(
    options: &ReplicaOptions,
    load: Concurrency,
    [plain, replicated]: [&BenchCluster; 2],
    figures: &mut Figures,
) -> Result<(), Error> {
    let sample = |cluster| sample(options, load, cluster);
    let in_turn = (sample(plain)?, sample(replicated)?);
    let at_once = thread::scope(|scope| {
        let (without, with) = (scope.spawn(|| sample(plain)), sample(replicated));
        Ok::<_, Error>((without.join().expect("the load does not panic")?, with?))
    })?;
    for (order, (without, with)) in [("in turn", in_turn), ("at once", at_once)] {
        let mut add = |name: &str, without: f64, with: f64| {
            let name = format!("{}x{} {order}: {name}", load.connections, load.streams);
            figures.add(&format!("{name} without replicas"), without);
            figures.add(&format!("{name} with replicas, % of that"), 100.0 * with / without);
        };
        add("leader us per put", without.leader_us_per_put, with.leader_us_per_put);
        add("puts/s", without.throughput, with.throughput);
    }
    Ok(())
}

fn sample(
    options: &ReplicaOptions,
    load: Concurrency,
    cluster: &BenchCluster,
) -> Result<Sample, Error> {
    let leader = cluster.leader()?;
    let members = cluster.endpoints().iter().zip(cluster.pids());
    let report = load::run(&LoadOptions {
        endpoints: vec![leader],
        connections: load.connections,
        streams: load.streams,
        stop_after: StopAfter::Time(options.sample_time),
        mode: RequestMode::Put,
        keys: KeySequence::random(options.seed, options.key_space),
        value_size: options.value_size,
        seed: options.seed,
        server_pids: members.filter_map(|(it, pid)| (*it == leader).then_some(pid)).collect(),
        access: cluster.access().clone(),
    })?;
    let is_valid = report.failed() == 0 && cluster.leader()? == leader;
    let cpu = report.server_us_per_call().filter(|_| is_valid);
    cpu.map(|leader_us_per_put| Sample { leader_us_per_put, throughput: report.throughput() })
        .ok_or_else(|| Error::Server("puts failed, or the leader changed".to_owned()))
}
