//! Measures mass lease expiry: how late the last lease is revoked, and the effect on puts.
//!
//! The benchmark grants leases as fast as possible, attaches a key to each, and then puts other
//! keys until the last leased key is deleted. Lateness is measured from the last lease's deadline.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::{RangeRequest, RangeResponse};
use serde_json::{Value, json};

use crate::Error;
use crate::access::ClientSecurity;
use crate::call::call;
use crate::compare::{BenchCluster, Concurrency};
use crate::load::{self, StopAfter};
use crate::report::LoadReport;
use crate::workload::{KeySequence, LEASED_PREFIX, RequestMode};

/// Concurrency used to grant leases and attach keys.
const FILL: Concurrency = Concurrency { connections: 20, streams: 50 };
/// Timeout for counting the leased keys on a busy server.
const COUNT_TIMEOUT: Duration = Duration::from_secs(30);
/// The benchmark fails if leases remain this long after their deadline.
const MAX_LATENESS: Duration = Duration::from_mins(30);

/// Options for the lease expiry benchmark.
#[derive(Clone, Debug)]
pub struct ExpiryOptions {
    /// The server binaries, measured one after another.
    pub programs: Vec<PathBuf>,
    /// Number of members per cluster.
    pub members: usize,
    /// Number of leases to grant.
    pub leases: u64,
    /// Lease TTL in seconds. Should exceed the time needed to grant all leases.
    pub ttl_s: u32,
    /// Duration of each interval over which puts are measured.
    pub slice: Duration,
    /// Number of writer connections, each with one put in flight.
    pub connections: usize,
    /// Value size in bytes.
    pub value_size: usize,
    /// Parent directory for the data directories.
    pub directory: PathBuf,
}

/// The result of the lease expiry benchmark for one server.
#[derive(Clone, Debug)]
pub struct ExpiryReport {
    /// The server binary.
    pub program: PathBuf,
    /// Time taken to grant all leases and attach their keys.
    pub granting: Duration,
    /// How long the last lease outlived its TTL.
    pub lateness: Duration,
    /// The worst p99 put latency in milliseconds and the lowest puts per second of any interval
    /// before the first lease expired.
    pub before: (f64, f64),
    /// Like `before`, but for the intervals during which leases expired.
    pub during: (f64, f64),
}

/// Runs the benchmark against each server binary.
pub fn run(
    options: &ExpiryOptions,
    progress: &mut dyn FnMut(&str),
) -> Result<Vec<ExpiryReport>, Error> {
    let mut outcomes = Vec::new();
    for program in &options.programs {
        let outcome = measure(options, program, progress)?;
        progress(&outcome.to_string());
        outcomes.push(outcome);
    }
    Ok(outcomes)
}

fn measure(
    options: &ExpiryOptions,
    program: &Path,
    progress: &mut dyn FnMut(&str),
) -> Result<ExpiryReport, Error> {
    let mut cluster = BenchCluster::start(program, options.members, &options.directory, &[])?;
    let endpoint = cluster.leader()?;

    let started = Instant::now();
    fill(options, endpoint, RequestMode::LeaseGrant { ttl_s: options.ttl_s })?;
    let last_deadline = Instant::now() + Duration::from_secs(options.ttl_s.into());
    fill(options, endpoint, RequestMode::LeasedPut)?;
    let granting = started.elapsed();

    let total = count(endpoint)?;
    let mut before: (f64, f64) = (0.0, f64::INFINITY);
    let mut during = before;
    loop {
        let report = puts(options, endpoint)?;
        cluster.check_running()?;
        let left = count(endpoint)?;
        progress(&format!("{}: {left} leases left, {report}", program.display()));

        let slice = (report.quantile_ms(990), report.throughput());
        let worst = if left == total { &mut before } else { &mut during };
        *worst = (worst.0.max(slice.0), worst.1.min(slice.1));

        let lateness = Instant::now().saturating_duration_since(last_deadline);
        if left == 0 {
            let program = program.to_owned();
            return Ok(ExpiryReport { program, granting, lateness, before, during });
        }
        if lateness > MAX_LATENESS {
            return Err(Error::Server(format!("{left} leases did not expire")));
        }
    }
}

fn fill(options: &ExpiryOptions, endpoint: SocketAddr, mode: RequestMode) -> Result<(), Error> {
    let stop_after = StopAfter::Requests(options.leases);
    let report = load(options, endpoint, mode, stop_after, FILL, KeySequence::sequential())?;
    if report.succeeded() == options.leases {
        return Ok(());
    }
    Err(Error::Server(format!("some setup requests failed: {report}")))
}

fn puts(options: &ExpiryOptions, endpoint: SocketAddr) -> Result<LoadReport, Error> {
    let in_flight = Concurrency { connections: options.connections, streams: 1 };
    let keys = KeySequence::random(1, 10_000);
    load(options, endpoint, RequestMode::Put, StopAfter::Time(options.slice), in_flight, keys)
}

fn load(
    options: &ExpiryOptions,
    endpoint: SocketAddr,
    mode: RequestMode,
    stop_after: StopAfter,
    in_flight: Concurrency,
    keys: KeySequence,
) -> Result<LoadReport, Error> {
    load::run(&load::LoadOptions {
        endpoints: vec![endpoint],
        connections: in_flight.connections,
        streams: in_flight.streams,
        stop_after,
        mode,
        keys,
        value_size: options.value_size,
        seed: 1,
        server_pids: Vec::new(),
        access: ClientSecurity::default(),
    })
}

/// Counts the remaining leased keys with a serializable read.
fn count(endpoint: SocketAddr) -> Result<i64, Error> {
    let mut end = LEASED_PREFIX.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    let all = RangeRequest {
        key: LEASED_PREFIX.as_bytes().to_vec().into(),
        range_end: end.into(),
        count_only: true,
        serializable: true,
        ..Default::default()
    };
    let path = RequestMode::RangeSerializable.path();
    let found: RangeResponse = call(endpoint, path, &all, COUNT_TIMEOUT)?;
    Ok(found.count)
}

impl ExpiryReport {
    /// Returns the result as JSON.
    pub fn to_json(&self) -> Value {
        json!({
            "program": self.program.display().to_string(),
            "granting_s": self.granting.as_secs_f64(),
            "lateness_s": self.lateness.as_secs_f64(),
            "before_p99_ms": self.before.0,
            "before_puts_per_s": self.before.1,
            "meanwhile_p99_ms": self.during.0,
            "meanwhile_puts_per_s": self.during.1,
        })
    }
}

impl fmt::Display for ExpiryReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { program, granting, lateness, before, during } = self;
        write!(
            f,
            "{}: granted in {:.1} s, the last lease expired {:.1} s late; puts before: \
             p99 {:.1} ms, {:.0}/s; worst interval during expiry: p99 {:.1} ms, {:.0}/s",
            program.display(),
            granting.as_secs_f64(),
            lateness.as_secs_f64(),
            before.0,
            before.1,
            during.0,
            during.1
        )
    }
}
