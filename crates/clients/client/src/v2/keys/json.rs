//! Parses v2 events from JSON.

use quoin_gocompat::{JsonLimits, JsonReader};

use super::{Event, Node};

/// The maximum directory depth of a response.
const MAX_DEPTH: usize = 500;
/// Each directory is an object with an array. The event and the deepest node add one level each.
const LIMITS: JsonLimits = JsonLimits { depth: 2 * MAX_DEPTH + 2, values: usize::MAX };

/// Parses an event. Returns `None` if the body is invalid or has no node.
pub(super) fn event(body: &[u8]) -> Option<Event> {
    let reader = &mut JsonReader::new(body, LIMITS).ok()?;
    let mut event = Event { action: String::new(), node: None, prev_node: None, index: 0 };
    reader.begin(b'{').ok()?;
    while let Some(name) = reader.field() {
        match name.as_str() {
            _ if reader.null() => {}
            "action" => event.action = reader.string().ok()?,
            "node" => event.node = Some(node(reader)?),
            "prevNode" => event.prev_node = Some(node(reader)?),
            _ => _ = reader.skip(),
        }
    }
    event.node.is_some().then_some(event)
}

fn node(reader: &mut JsonReader<'_>) -> Option<Node> {
    let mut node = Node::default();
    reader.begin(b'{').ok()?;
    while let Some(name) = reader.field() {
        match name.as_str() {
            _ if reader.null() => {}
            "key" => node.key = reader.string().ok()?,
            "dir" => node.dir = reader.scalar().ok()?,
            "value" => node.value = reader.string().ok()?,
            "nodes" => node.nodes = Some(nodes(reader)?),
            "createdIndex" => node.created_index = reader.scalar().ok()?,
            "modifiedIndex" => node.modified_index = reader.scalar().ok()?,
            "expiration" => node.expiration = Some(reader.string().ok()?),
            "ttl" => node.ttl = reader.scalar().ok()?,
            _ => _ = reader.skip(),
        }
    }
    Some(node)
}

fn nodes(reader: &mut JsonReader<'_>) -> Option<Vec<Node>> {
    let mut nodes = Vec::new();
    reader.begin(b'[').ok()?;
    while reader.has_element() {
        nodes.push(node(reader)?);
    }
    Some(nodes)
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
