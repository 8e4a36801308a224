//! Measures the latency at each member of a cluster in which one member has a slow disk.
//!
//! Each fault gets a new cluster, whose first member is the slow one. That member is measured as a
//! follower and then as the leader, which it need not remain. Every member has an open-loop client.

mod device;

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::{PutRequest, RangeRequest};

use crate::channel::ClientTarget;
use crate::compare::BenchCluster;
use crate::figures::{FigureTable, Figures, ServerPlan};
use crate::probe::{self, ProbeResults};
use crate::workload::RequestMode;
use crate::{Error, join};
use device::SlowDevice;

/// The index of the member with the slow disk.
const SLOW: usize = 0;
/// The slow member's roles, each with the index of the leader.
const ROLES: [(&str, usize); 2] = [("follower", SLOW + 1), ("leader", SLOW)];
const STALL: Duration = Duration::from_secs(2);
const STALL_PERIOD: Duration = Duration::from_secs(10);
/// Unmeasured load on a new cluster, so that its start does not inflate the baseline.
const WARM_UP: Duration = Duration::from_secs(1);
const VALUE: &[u8] = &[b'v'; 256];

/// Options for the slow disk benchmark.
#[derive(Clone, Debug)]
pub struct SlowDiskOptions {
    /// The servers to measure.
    pub servers: ServerPlan,
    /// The faults to measure. A healthy cluster is always measured first, as their baseline.
    pub faults: Vec<DiskFault>,
    /// Puts per second at each member, and as many linearizable gets.
    pub rate: u32,
    /// Measured time per fault and role. For stalls, it is rounded up to whole periods.
    pub window: Duration,
}

/// The behavior of the slow member's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Each sync takes this much longer.
    Delay(Duration),
    /// Writes block for 2 s in every 10 s.
    Stalls,
}

/// The results of the clients at one or more members.
#[derive(Debug, Default)]
struct ClientResults {
    puts: ProbeResults,
    gets: ProbeResults,
}

/// Runs the benchmark against each server, reporting each run's figures to `progress`.
pub fn run(
    options: &SlowDiskOptions,
    progress: &mut dyn FnMut(&str),
) -> Result<FigureTable, Error> {
    options.servers.measure(progress, |server, figures| {
        let faults = options.faults.iter().copied().map(Some);
        for fault in [None].into_iter().chain(faults) {
            let delay = match fault {
                Some(DiskFault::Delay(delay)) => delay,
                Some(DiskFault::Stalls) | None => Duration::ZERO,
            };
            let device = SlowDevice::mount(&options.servers.directory)?;
            let mut cluster = server.start_adapted(&[], false, &|index, command| {
                if index == SLOW { device.host(&command, delay) } else { command }
            })?;

            let outcome = measure(options, fault, &mut cluster, &device, figures);
            cluster.check_running().and(outcome)?;
        }
        Ok(())
    })
}

/// Measures one fault, or a healthy cluster, with the slow member in each role.
fn measure(
    options: &SlowDiskOptions,
    fault: Option<DiskFault>,
    cluster: &mut BenchCluster,
    device: &SlowDevice,
    figures: &mut Figures,
) -> Result<(), Error> {
    let has_stalls = fault == Some(DiskFault::Stalls);
    let periods = options.window.as_secs().div_ceil(STALL_PERIOD.as_secs());
    let stalls = if has_stalls { periods as u32 } else { 0 };
    let window = options.window.max(stalls * STALL_PERIOD);

    load(cluster, options.rate, WARM_UP, || Ok(()))?;
    for (role, leader) in ROLES {
        cluster.move_leader(leader)?;
        let term = cluster.status(leader)?.raft_term;
        let [slow, others] = load(cluster, options.rate, window, || stall(device, stalls))?;
        let elections = cluster.status(leader)?.raft_term.saturating_sub(term);

        let case = case_name(fault, role);
        let baseline = fault.map(|_| case_name(None, role));
        slow.report(&case, "slow member", baseline.as_deref(), figures);
        others.report(&case, "others", None, figures);
        figures.add(&format!("{case}: elections"), elections as f64);
    }
    Ok(())
}

fn case_name(fault: Option<DiskFault>, role: &str) -> String {
    match fault {
        None => format!("healthy {role}"),
        Some(DiskFault::Delay(delay)) => format!("{} ms on the {role}", delay.as_millis()),
        Some(DiskFault::Stalls) => format!("stalls on the {role}"),
    }
}

/// Runs a client at each member for `window`, alongside `meanwhile`. Returns the results at the
/// slow member, and those at all others.
fn load(
    cluster: &BenchCluster,
    rate: u32,
    window: Duration,
    meanwhile: impl FnOnce() -> Result<(), Error>,
) -> Result<[ClientResults; 2], Error> {
    thread::scope(|scope| {
        let spawn = |&endpoint: &SocketAddr| {
            let access = cluster.access().clone();
            let target = ClientTarget { endpoints: vec![endpoint], access };
            scope.spawn(move || client(&target, rate, window))
        };
        let clients: Vec<_> = cluster.endpoints().iter().map(spawn).collect();
        meanwhile()?;

        let mut groups = <[ClientResults; 2]>::default();
        for (index, client) in clients.into_iter().enumerate() {
            let results = join(client)?;
            let group = &mut groups[usize::from(index != SLOW)];
            group.puts.merge(results.puts);
            group.gets.merge(results.gets);
        }
        Ok(groups)
    })
}

fn client(target: &ClientTarget, rate: u32, window: Duration) -> Result<ClientResults, Error> {
    let put = || PutRequest { key: "/probe".into(), value: VALUE.into(), ..PutRequest::default() };
    let get = || RangeRequest { key: "/probe".into(), ..RangeRequest::default() };
    let wait = || {
        thread::sleep(window);
        Ok(())
    };

    let (puts, (gets, ())) = probe::during(target, RequestMode::Put, rate, put, || {
        probe::during(target, RequestMode::RangeLinearizable, rate, get, wait)
    })?;
    Ok(ClientResults { puts, gets })
}

/// Stalls the device in the middle of each of `count` periods, so that each includes the recovery.
fn stall(device: &SlowDevice, count: u32) -> Result<(), Error> {
    let first = Instant::now() + STALL_PERIOD.saturating_sub(STALL) / 2;
    for period in 0..count {
        let due = first + period * STALL_PERIOD;
        thread::sleep(due.saturating_duration_since(Instant::now()));
        device.stall(STALL)?;
    }
    Ok(())
}

impl ClientResults {
    /// Adds the figures of `case`. Each p99 is also divided by that of the case `baseline`.
    fn report(&self, case: &str, place: &str, baseline: Option<&str>, figures: &mut Figures) {
        for (request, results) in [("put", &self.puts), ("get", &self.gets)] {
            let name = |case: &str, figure: &str| format!("{case}, {place}: {request} {figure}");
            let latencies = results.until(Instant::now());
            let p99_ms = latencies.quantile_ms(990);
            figures.add(&name(case, "p50, ms"), latencies.quantile_ms(500));
            figures.add(&name(case, "p99, ms"), p99_ms);

            if let Some(healthy_ms) = baseline.and_then(|it| figures.get(&name(it, "p99, ms"))) {
                figures.add(&name(case, "p99 / healthy"), p99_ms / healthy_ms);
            }
        }

        let failed = self.puts.failed + self.gets.failed;
        figures.add(&format!("{case}, {place}: failed requests"), failed as f64);
    }
}
