//! Measures the server's CPU time per request through the JSON gateway.
//!
//! Each case starts a new cluster, so that it is not charged for another one's background work.
//! The load is closed-loop, with incompressible values. Any failed request aborts the benchmark.

use std::thread;
use std::time::Instant;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use crate::compare::{BenchCluster, LARGE_QUOTA};
use crate::figures::{FigureTable, Figures, ServerPlan};
use crate::rest::{self, RestClient};
use crate::{Error, bulk, join, process};

const PREFIX: &str = "/gateway/";
const PREFIX_END: &str = "/gateway0";
/// Number of keys. Each has its own value.
const KEYS: usize = 100;
/// Value size of the ranges and watch events.
const SMALL_BYTES: usize = 256;
/// A field name that occurs once per event. Base64 cannot contain it.
const EVENT_PATTERN: &str = "\"mod_revision\"";

/// Options for the gateway benchmark.
#[derive(Clone, Debug)]
pub struct GatewayOptions {
    /// The servers to measure.
    pub servers: ServerPlan,
    /// The cases to measure.
    pub cases: Vec<GatewayCase>,
    /// Number of connections, each with one request in flight.
    pub connections: usize,
    /// Maximum number of requests per case.
    pub requests: usize,
    /// Maximum size of the values that a case transfers.
    pub bytes: usize,
}

/// A kind of request.
#[derive(Clone, Copy, Debug)]
pub enum GatewayCase {
    /// Puts with values of this many bytes.
    Put(usize),
    /// Linearizable ranges of one key.
    Get,
    /// Linearizable ranges of all keys.
    Range,
    /// Events to this many watchers, each on its own connection. The cost includes the puts.
    Watch(usize),
}

/// Runs the benchmark against each server, reporting each run's figures to `progress`.
pub fn run(options: &GatewayOptions, progress: &mut dyn FnMut(&str)) -> Result<FigureTable, Error> {
    options.servers.measure(progress, |server, figures| {
        options.cases.iter().try_for_each(|case| {
            server.run(&[LARGE_QUOTA], false, |cluster| sample(options, *case, cluster, figures))
        })
    })
}

impl GatewayCase {
    fn name(self) -> String {
        match self {
            Self::Put(bytes) => format!("put of {bytes} B"),
            Self::Get => "range of one key".to_owned(),
            Self::Range => format!("range of {KEYS} keys"),
            Self::Watch(watchers) => format!("event, with {watchers} watchers"),
        }
    }

    /// Returns the size of the values that one request transfers.
    fn bytes(self) -> usize {
        match self {
            Self::Put(bytes) => bytes,
            Self::Get => SMALL_BYTES,
            Self::Range => KEYS * SMALL_BYTES,
            Self::Watch(watchers) => watchers * SMALL_BYTES,
        }
    }

    /// Returns the encoded requests that the clients cycle through.
    fn requests(self) -> Vec<Vec<u8>> {
        let mut random = fastrand::Rng::with_seed(1);
        let request = |index| {
            let key = BASE64_STANDARD.encode(format!("{PREFIX}{index:04}"));
            let mut put = |bytes| {
                let value = BASE64_STANDARD.encode(bulk::noise(bytes, &mut random));
                post("/v3/kv/put", &json!({ "key": key, "value": value }))
            };
            match self {
                Self::Put(bytes) => put(bytes),
                Self::Watch(_) => put(SMALL_BYTES),
                Self::Get => post("/v3/kv/range", &json!({ "key": key })),
                Self::Range => post("/v3/kv/range", &all_keys()),
            }
        };
        (0..KEYS).map(request).collect()
    }
}

fn sample(
    options: &GatewayOptions,
    case: GatewayCase,
    cluster: &BenchCluster,
    figures: &mut Figures,
) -> Result<(), Error> {
    let connect = || RestClient::new(cluster.endpoints()[0], cluster.access());
    send(connect(), GatewayCase::Put(SMALL_BYTES).requests().iter())?;

    let requests = case.requests();
    let total = (options.bytes / case.bytes().max(1)).clamp(1, options.requests);
    let mut watchers = Vec::new();
    if let GatewayCase::Watch(count) = case {
        watchers = (0..count).map(|_| watch(connect())).collect::<Result<_, _>>()?;
    }
    let operations = (total * watchers.len().max(1)) as f64;

    let before_us = process::cpu_us(&cluster.pids())?;
    let start = Instant::now();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for first in 0..options.connections {
            let client = connect();
            let all = requests.iter().cycle().take(total);
            let share = all.skip(first).step_by(options.connections);
            threads.push(scope.spawn(move || send(client, share)));
        }
        for mut watcher in watchers {
            threads.push(scope.spawn(move || wait_for(&mut watcher, EVENT_PATTERN, total)));
        }
        threads.into_iter().try_for_each(join)
    })?;
    let seconds = start.elapsed().as_secs_f64();
    let cpu_us = process::cpu_us(&cluster.pids())? - before_us;

    figures.add(&format!("{}: server CPU, us", case.name()), cpu_us as f64 / operations);
    figures.add(&format!("{}: per second", case.name()), operations / seconds);
    Ok(())
}

fn send<'a>(
    mut client: RestClient,
    mut requests: impl Iterator<Item = &'a Vec<u8>>,
) -> Result<(), Error> {
    requests.try_for_each(|request| client.call(request).map(drop))
}

/// Starts a watch of all keys and waits for its confirmation.
fn watch(mut client: RestClient) -> Result<RestClient, Error> {
    client.send(&post("/v3/watch", &json!({ "create_request": all_keys() })))?;
    wait_for(&mut client, "\"created\"", 1)?;
    Ok(client)
}

/// Reads a watch stream until `pattern` has occurred `count` times.
fn wait_for(client: &mut RestClient, pattern: &str, count: usize) -> Result<(), Error> {
    let mut input = Vec::new();
    let mut seen = 0;
    while seen < count {
        if let Some(status) = client.receive(&mut input)? {
            return Err(Error::Server(format!("a watch ended after {seen} events: {status:?}")));
        }
        seen += take_matches(&mut input, pattern);
    }
    Ok(())
}

/// Counts the matches in `input`, and keeps only the bytes that may start another one.
fn take_matches(input: &mut Vec<u8>, pattern: &str) -> usize {
    let count = String::from_utf8_lossy(input).matches(pattern).count();
    input.drain(..input.len().saturating_sub(pattern.len() - 1));
    count
}

fn all_keys() -> Value {
    let [key, range_end] = [PREFIX, PREFIX_END].map(|key| BASE64_STANDARD.encode(key));
    json!({ "key": key, "range_end": range_end })
}

fn post(path: &str, body: &Value) -> Vec<u8> {
    rest::request("POST", path, rest::JSON, body.to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_event_counts_once_however_the_stream_is_split() {
        let stream = br#"[{"kv":{"mod_revision":"2"}},{"kv":{"mod_revision":"3"}}]"#;
        for size in 1..=stream.len() {
            let mut input = Vec::new();
            let mut events = 0;
            for chunk in stream.chunks(size) {
                input.extend_from_slice(chunk);
                events += take_matches(&mut input, EVENT_PATTERN);
            }
            assert_eq!(events, 2, "{size}");
        }
    }
}
