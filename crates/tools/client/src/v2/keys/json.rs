//! Parses v2 events from JSON.
//!
//! The tree is parsed one level at a time, leaving the children as raw JSON. However deeply a
//! response nests, parsing uses at most [`MAX_DEPTH`] small stack frames and scans each byte at
//! most that many times.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{Event, Node};

/// The maximum directory depth of a response.
const MAX_DEPTH: usize = 500;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct FlatEvent<'a> {
    action: String,
    #[serde(borrow)]
    node: Option<&'a RawValue>,
    #[serde(borrow)]
    prev_node: Option<&'a RawValue>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct FlatNode<'a> {
    key: String,
    dir: bool,
    value: String,
    #[serde(borrow)]
    nodes: Option<Vec<&'a RawValue>>,
    created_index: u64,
    modified_index: u64,
    expiration: Option<String>,
    ttl: i64,
}

/// Parses an event. Returns `None` if the body is invalid or has no node.
pub(super) fn event(body: &[u8]) -> Option<Event> {
    let flat: FlatEvent<'_> = serde_json::from_slice(body).ok()?;
    let node = Some(node(flat.node?, MAX_DEPTH)?);
    let prev_node = match flat.prev_node {
        Some(text) => Some(self::node(text, MAX_DEPTH)?),
        None => None,
    };
    Some(Event { action: flat.action, node, prev_node, index: 0 })
}

fn node(text: &RawValue, depth: usize) -> Option<Node> {
    let flat: FlatNode<'_> = serde_json::from_str(text.get()).ok()?;
    let nodes = match flat.nodes {
        Some(_) if depth == 0 => return None,
        Some(texts) => {
            let nodes = texts.into_iter().map(|text| node(text, depth - 1));
            Some(nodes.collect::<Option<Vec<Node>>>()?)
        }
        None => None,
    };
    Some(Node {
        key: flat.key,
        dir: flat.dir,
        value: flat.value,
        nodes,
        created_index: flat.created_index,
        modified_index: flat.modified_index,
        expiration: flat.expiration,
        ttl: flat.ttl,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `serde_json` limits recursion to 128 levels, which is only 64 directories. `ls -r` must
    /// handle deeper trees without allowing unbounded recursion.
    #[test]
    fn trees_parse_up_to_the_depth_limit() {
        let nested = |depth: usize| {
            let (open, close) = (r#"{"dir":true,"nodes":["#.repeat(depth), "]}".repeat(depth));
            format!(r#"{{"action":"get","node":{open}{{"key":"/k"}}{close}}}"#)
        };
        let event_of = |depth| event(nested(depth).as_bytes());
        let mut node = &event_of(MAX_DEPTH).unwrap().node.unwrap();
        let mut depth = 0;
        while let Some(nodes) = &node.nodes {
            node = &nodes[0];
            depth += 1;
        }
        assert_eq!((depth, node.key.as_str()), (MAX_DEPTH, "/k"));
        assert_eq!(event_of(MAX_DEPTH + 1), None);
        assert_eq!(event_of(4 * MAX_DEPTH), None);
    }

    #[test]
    fn response_without_a_node_is_not_an_event() {
        assert_eq!(event(b"{}"), None);
        assert_eq!(event(b"{\"node\":null}"), None);
        assert_eq!(event(b"[1]"), None);
        let event = event(br#"{"node":{"nodes":[]},"prevNode":null,"more":1}"#).unwrap();
        assert_eq!(event.node.unwrap().nodes, Some(Vec::new()));
    }
}
