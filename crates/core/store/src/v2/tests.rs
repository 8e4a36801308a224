//! Tests the v2 store against the behavior of etcd 3.4.23.

mod hub;
mod json;
mod model;
mod time;
mod verbs;

use bytes::Bytes;
use quoin_api::etcdserverpb::Request;

use super::{V2Error, V2Event, V2Node, V2Outcome, V2Store};

/// Returns a request with only `method` and `path` set.
pub(super) fn request(method: &str, path: &str) -> Request {
    Request {
        method: method.to_owned(),
        path: Bytes::copy_from_slice(path.as_bytes()),
        ..Request::default()
    }
}

/// Parses a request of the form `PUT /1/a val=x prevIndex=5 dir`.
pub(super) fn parse(line: &str) -> Request {
    let mut words = line.split_whitespace();
    let method = words.next().unwrap();
    let mut parsed = request(method, words.next().unwrap_or_default());
    for word in words {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        let bytes = Bytes::copy_from_slice(value.as_bytes());
        match name {
            "val" => parsed.val = bytes,
            "dir" => parsed.dir = true,
            "recursive" => parsed.recursive = true,
            "prevValue" => parsed.prev_value = bytes,
            "prevIndex" => parsed.prev_index = value.parse().unwrap(),
            "prevExist" => parsed.prev_exist = Some(value == "true"),
            "refresh" => parsed.refresh = Some(true),
            "exp" => parsed.expiration = seconds(value),
            "time" => parsed.time = seconds(value),
            other => panic!("no field {other}"),
        }
    }
    parsed
}

/// The origin of test timestamps, in Unix seconds. It is late enough for expirations to be valid.
const DAY_ONE_S: i64 = 1_700_000_000;

fn seconds(text: &str) -> i64 {
    let seconds: i64 = text.parse().unwrap();
    (if seconds < 0 { -seconds } else { DAY_ONE_S + seconds }) * 1_000_000_000
}

/// Formats the result of a request as one line.
pub(super) fn outcome(result: &Result<V2Outcome, V2Error>) -> String {
    match result {
        Ok(V2Outcome::Event(event)) => event_line(event),
        Ok(V2Outcome::Read) => "read".to_owned(),
        Ok(V2Outcome::None) => "nothing".to_owned(),
        Err(V2Error { code, cause, index }) => {
            format!("{} ({}) [{index}]", *code as u16, String::from_utf8_lossy(cause))
        }
    }
}

pub(super) fn event_line(event: &V2Event) -> String {
    let V2Event { action, node, prev_node, refresh } = event;
    let before = prev_node.as_ref().map(|node| format!(" was {}", node_line(node)));
    let refresh = if *refresh { " refresh" } else { "" };
    format!("{} {}{}{refresh}", action.as_str(), node_line(node), before.unwrap_or_default())
}

/// Formats a node as `key=value created/modified ends=seconds`. Directories get a trailing slash.
pub(super) fn node_line(node: &V2Node) -> String {
    let V2Node { key, value, dir, expiration_ns, modified_index, created_index } = node;
    let key = String::from_utf8_lossy(key);
    let value = value.as_ref().map(|value| format!("={}", String::from_utf8_lossy(value)));
    let slash = if *dir { "/" } else { "" };
    let ends = expiration_ns.map(|ns| format!(" ends={}", ns / 1_000_000_000 - DAY_ONE_S));
    let (value, ends) = (value.unwrap_or_default(), ends.unwrap_or_default());
    format!("{key}{slash}{value} {created_index}/{modified_index}{ends}")
}

/// Runs a script on a new store. A `request -> result` line checks the request's result, and a `>
/// event | event` line checks the events since the previous such line.
pub(super) fn check(script: &str) -> V2Store {
    let mut store = V2Store::new();
    let lines = script.lines().map(str::trim).filter(|line| !line.is_empty());
    for line in lines {
        if let Some(expected) = line.strip_prefix("> ") {
            let expected: Vec<&str> = expected.split(" | ").collect();
            let notices = store.take_notices();
            let events: Vec<String> = notices.iter().map(|n| event_line(&n.event)).collect();
            assert_eq!(events, expected, "{script}");
            continue;
        }
        let (line, expected) = line.split_once(" -> ").unwrap_or((line, ""));
        let result = store.apply(&parse(line));
        if !expected.is_empty() {
            assert_eq!(outcome(&result), expected, "{line}");
        }
    }
    store
}

/// Reads `path` and formats each node of the listing as a line.
pub(super) fn list(store: &V2Store, path: &str, recursive: bool) -> Vec<String> {
    let listing = store.view().get(path.as_bytes(), recursive).unwrap();
    std::iter::once(&listing.node).chain(&listing.descendants).map(node_line).collect()
}

#[test]
fn size_tracks_client_nodes_and_survives_a_reload() {
    let mut store = V2Store::new();
    let node = super::V2View::NODE_BYTES;
    for (line, size) in [
        ("PUT /0/version val=3.7.0", 0),
        ("PUT /1/d/k val=abc", 2 * node + 4 + 6 + 3),
        ("PUT /1/d/k val=a", 2 * node + 4 + 6 + 1),
        ("PUT /1/t val=ab exp=1", 3 * node + 4 + 6 + 1 + 4 + 2),
        ("DELETE /1/d dir recursive", node + 4 + 2),
        ("SYNC / time=2", 0),
    ] {
        store.apply(&parse(line)).unwrap();
        let view = store.view();
        assert_eq!(view.size(), size, "{line}");
        let history = super::history::V2History::default();
        let reloaded = V2Store::with_nodes(view.nodes, view.index, view.stats, history);
        assert_eq!(reloaded.view().size(), size, "{line}");
    }
}
