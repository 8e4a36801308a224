//! The stage that times the JSON gateway.

use std::thread;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::data::{Pair, occurrences};
use super::meter::Effect;
use super::stage::{StageRun, expect};
use crate::compare::BenchCluster;
use crate::rest::{self, RestClient};
use crate::workload::{KEY_END, KEY_PREFIX};
use crate::{Error, join};

const CONNECTIONS: usize = 16;
const WATCHERS: usize = 20;
/// A field name that occurs once per key or event. Base64 cannot contain it.
const EVENT_PATTERN: &str = "\"mod_revision\"";
/// A field name of every response that reports no error.
const HEADER_PATTERN: &str = "\"header\"";

pub(super) fn run(run: &mut StageRun<'_>) -> Result<(), Error> {
    let cluster = run.start(1, &[])?;
    let servers = cluster.pids();
    let pairs = run.fill(&cluster)?;

    let list = run.time("JSON: list", run.keys, Effect::None, &servers, |_| {
        connect(&cluster).call(&post("/v3/kv/range", &all_keys()))
    })?;
    expect("number of keys", occurrences(&list, EVENT_PATTERN), run.keys)?;

    let count = run.share(20);
    let gets: Vec<_> = pairs[..count as usize].iter().map(get).collect();
    run.time("JSON: get, 16 clients", count, Effect::None, &servers, |_| {
        send(&cluster, &gets, EVENT_PATTERN, Vec::new())
    })?;
    let puts: Vec<_> = pairs[..count as usize].iter().map(put).collect();
    run.time("JSON: put, 16 clients", count, Effect::Writes, &servers, |_| {
        send(&cluster, &puts, HEADER_PATTERN, Vec::new())
    })?;

    let puts = &puts[..run.share(100) as usize];
    let watchers = (0..WATCHERS).map(|_| watch(connect(&cluster))).collect::<Result<_, _>>()?;
    let events = (puts.len() * WATCHERS) as u64;
    run.time("JSON: event, 20 watchers", events, Effect::Writes, &servers, |_| {
        send(&cluster, puts, HEADER_PATTERN, watchers)
    })
}

fn connect(cluster: &BenchCluster) -> RestClient {
    RestClient::new(cluster.endpoints()[0], cluster.access())
}

/// Sends `requests`, whose responses must contain `pattern`. Each of `watchers` must receive one
/// event per request.
fn send(
    cluster: &BenchCluster,
    requests: &[Vec<u8>],
    pattern: &str,
    watchers: Vec<RestClient>,
) -> Result<(), Error> {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for share in requests.chunks(requests.len().div_ceil(CONNECTIONS)) {
            let mut client = connect(cluster);
            let call = move |request: &Vec<u8>| {
                let response = client.call(request)?;
                expect("response", String::from_utf8_lossy(&response).contains(pattern), true)
            };
            threads.push(scope.spawn(move || share.iter().try_for_each(call)));
        }
        for mut watcher in watchers {
            threads
                .push(scope.spawn(move || wait_for(&mut watcher, EVENT_PATTERN, requests.len())));
        }
        threads.into_iter().try_for_each(join)
    })
}

fn get(pair: &Pair) -> Vec<u8> {
    let (key, _) = pair;
    post("/v3/kv/range", &json!({ "key": BASE64_STANDARD.encode(key) }))
}

fn put(pair: &Pair) -> Vec<u8> {
    let [key, value] = [&pair.0, &pair.1].map(|bytes| BASE64_STANDARD.encode(bytes));
    post("/v3/kv/put", &json!({ "key": key, "value": value }))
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
    let [key, range_end] = [KEY_PREFIX, KEY_END].map(|key| BASE64_STANDARD.encode(key));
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
