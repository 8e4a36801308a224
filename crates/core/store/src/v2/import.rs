//! Parses a v2 store from the JSON in an etcd snapshot.
//!
//! Input that etcd would not write is rejected, not repaired. Memory use is proportional to the
//! input size, because each node must spell out its full path and the number of events is bounded.

use bytes::Bytes;
use quoin_gocompat::{JsonLimits, JsonReader};

use super::history::{MAX_EVENTS, V2History};
use super::node::V2TreeNode;
use super::{V2Action, V2Event, V2Node, V2Stats, V2Store, path, restore, time};
use crate::tree::Tree;

/// The depth is Go's. The memory of a node is proportional to its text.
const LIMITS: JsonLimits = JsonLimits { depth: 10_000, values: usize::MAX };

type ImportResult<T> = Result<T, String>;

impl V2Store {
    /// Parses the JSON written by [`V2View::to_json`](super::V2View::to_json) or by etcd 3.3 to
    /// 3.6. The error describes the problem.
    pub fn from_json(json: &[u8]) -> Result<Self, String> {
        let mut reader = JsonReader::new(json, LIMITS)?;
        let mut nodes = None;
        let mut last_index = 0;
        let mut index = 0;
        let mut stats = V2Stats::default();
        let mut events = Vec::new();

        reader.begin(b'{')?;
        while let Some(name) = reader.field() {
            match name.as_str() {
                "Root" => {
                    let tree = TreeReader::read(&mut reader)?;
                    nodes = Some(tree.nodes);
                    last_index = tree.last_index;
                }
                "WatcherHub" => events = read_hub(&mut reader)?,
                "CurrentIndex" => index = reader.scalar()?,
                "Stats" => stats = read_stats(&mut reader)?,
                _ => _ = reader.skip(),
            }
        }

        // Validate at the end, because the fields may appear in any order.
        restore::check_index(index)?;
        if last_index > index {
            return Err(format!("a node has index {last_index}, but the store's index is {index}"));
        }

        let nodes = nodes.ok_or("the Root field is missing")?;
        let history = V2History::restored(events, index)?;
        Ok(Self::with_nodes(nodes, index, stats, history))
    }
}

/// A node whose JSON object is still being parsed.
#[derive(Default)]
struct OpenNode {
    node: V2TreeNode,
    value: Vec<u8>,
    has_path: bool,
    has_children: bool,
    /// Whether the parser is inside the node's `Children` object.
    in_children: bool,
    /// Lengths of the parent's path and key, which are restored when the node is closed.
    path_length: usize,
    key_length: usize,
}

/// Parses the node tree with an explicit stack instead of recursion.
#[derive(Default)]
struct TreeReader {
    nodes: Tree<V2TreeNode>,
    /// The highest created or modified index seen so far.
    last_index: u64,
    open: Vec<OpenNode>,
    /// Path and key of the innermost open node. Both are empty for the root.
    path: Vec<u8>,
    key: Vec<u8>,
}

impl TreeReader {
    /// Parses the `Root` node of etcd's v2 snapshot JSON, with all its descendants.
    fn read(reader: &mut JsonReader<'_>) -> ImportResult<Self> {
        let mut tree = Self::default();
        reader.begin(b'{')?;
        tree.open.push(OpenNode::default());

        // Loop instead of recursing, because the input controls the nesting depth.
        while let Some(open) = tree.open.last() {
            if open.in_children {
                tree.read_child(reader)?;
            } else {
                tree.read_field(reader)?;
            }
        }

        let root = tree.nodes.get(b"").ok_or("the tree has no root")?;
        // A root that is a file would fail every request, and an expiring root would delete the
        // entire store.
        if !root.is_directory() || root.expiration_ns.is_some() {
            return Err("the root is not a permanent directory".to_owned());
        }
        Ok(tree)
    }

    /// Reads the next field of the innermost open node, or closes the node.
    fn read_field(&mut self, reader: &mut JsonReader<'_>) -> ImportResult<()> {
        let Some(open) = self.open.last_mut() else { return Ok(()) };
        let Some(name) = reader.field() else { return self.close(reader) };

        match name.as_str() {
            "Path" => {
                let path = reader.string()?.into_bytes();
                // Requiring the correct full path in every node also bounds memory: a short input
                // cannot expand into a large tree.
                let expected = if self.path.is_empty() { &b"/"[..] } else { &self.path };
                if path != expected {
                    return Err(reader.error("a path that does not match its position in the tree"));
                }
                open.has_path = true;
            }
            "CreatedIndex" => open.node.created_index = reader.scalar()?,
            "ModifiedIndex" => open.node.modified_index = reader.scalar()?,
            "ExpireTime" => open.node.expiration_ns = read_time(reader)?,
            "Value" if reader.null() => {}
            "Value" => open.value = reader.string()?.into_bytes(),
            "Children" if reader.null() => {}
            "Children" => {
                reader.begin(b'{')?;
                open.has_children = true;
                open.in_children = true;
            }
            _ => _ = reader.skip(),
        }
        Ok(())
    }

    /// Opens the next child of the innermost node, or finishes its `Children` object.
    fn read_child(&mut self, reader: &mut JsonReader<'_>) -> ImportResult<()> {
        let Some(name) = reader.field().map(String::into_bytes) else {
            if let Some(open) = self.open.last_mut() {
                open.in_children = false;
            }
            return Ok(());
        };
        // Request paths are normalized, so no client could read or delete a node with such a name.
        if matches!(name.as_slice(), b"" | b"." | b"..") || name.contains(&b'/') {
            return Err(reader.error("an invalid node name"));
        }

        let path_length = self.path.len();
        let key_length = self.key.len();
        self.path.push(b'/');
        self.path.extend_from_slice(&name);
        self.key.extend(path::encode(&self.path[path_length..]));

        // This limit is looser than the one for requests, because etcd has no limit and its
        // existing data must load.
        if !path::is_loadable(&self.path) {
            return Err(reader.error("a node that is too deep"));
        }
        if self.nodes.find(&self.key).is_some() {
            // Distinct non-UTF-8 names can collide after replacement. As in Go, the last one wins.
            self.remove();
        }

        reader.begin(b'{')?;
        self.open.push(OpenNode { path_length, key_length, ..OpenNode::default() });
        Ok(())
    }

    /// Removes the already parsed node at the current key and its descendants, so that a later
    /// sibling with the same name replaces it.
    fn remove(&mut self) {
        let end = path::subtree_end(&self.key);
        let keys: Vec<Vec<u8>> =
            self.nodes.range(&self.key, Some(&end)).map(|slot| slot.key()).collect();
        for key in keys {
            self.nodes.remove(&key);
        }
    }

    /// Inserts the innermost node into the tree at the end of its JSON object.
    fn close(&mut self, reader: &JsonReader<'_>) -> ImportResult<()> {
        let Some(OpenNode {
            mut node, value, has_path, has_children, path_length, key_length, ..
        }) = self.open.pop()
        else {
            return Ok(());
        };
        if !has_path {
            return Err(reader.error("a node without a path"));
        }

        // etcd writes an empty `Value` for directories too, so only `Children` distinguishes them
        // from files.
        if !has_children {
            node.value = Some(Bytes::from(value));
        }
        // Checked later against `CurrentIndex`, which may follow the tree in the input.
        self.last_index = self.last_index.max(node.created_index).max(node.modified_index);
        self.nodes.upsert(&self.key, |slot| *slot = node);

        self.path.truncate(path_length);
        self.key.truncate(key_length);
        Ok(())
    }
}

/// Reads an expiration in nanoseconds since the epoch. `null` and Go's zero time give `None`.
fn read_time(reader: &mut JsonReader<'_>) -> ImportResult<Option<i64>> {
    if reader.null() {
        return Ok(None);
    }
    let text = reader.string()?;
    time::parse(text.as_bytes()).ok_or_else(|| reader.error("an invalid or out-of-range time"))
}

fn read_stats(reader: &mut JsonReader<'_>) -> ImportResult<V2Stats> {
    let mut stats = V2Stats::default();
    if reader.null() {
        return Ok(stats);
    }

    reader.begin(b'{')?;
    while let Some(name) = reader.field() {
        match V2Stats::COUNTS.iter().find(|(known, _)| *known == name) {
            Some((_, count)) => *count(&mut stats) = reader.scalar()?,
            // Ignore unknown counters from other etcd releases.
            None => _ = reader.skip(),
        }
    }
    Ok(stats)
}

/// Reads the event history from the `WatcherHub` object, oldest first.
fn read_hub(reader: &mut JsonReader<'_>) -> ImportResult<Vec<V2Event>> {
    let mut events = Vec::new();
    if reader.null() {
        return Ok(events);
    }

    reader.begin(b'{')?;
    while let Some(name) = reader.field() {
        if name != "EventHistory" || reader.peek() == Some(b'n') {
            reader.skip();
            continue;
        }

        reader.begin(b'{')?;
        while let Some(name) = reader.field() {
            match name.as_str() {
                "Queue" => events = read_queue(reader)?,
                // `StartIndex` and `LastIndex` are derived from the events.
                _ => _ = reader.skip(),
            }
        }
    }
    Ok(events)
}

/// Reads etcd's ring buffer of events, oldest first. The JSON syntax has already been checked.
fn read_queue(reader: &mut JsonReader<'_>) -> ImportResult<Vec<V2Event>> {
    let mut slots = Vec::new();
    let mut size = 0;
    let mut front = 0;

    reader.begin(b'{')?;
    while let Some(name) = reader.field() {
        match name.as_str() {
            "Events" => slots = read_slots(reader)?,
            "Size" => size = reader.scalar()?,
            "Front" => front = reader.scalar()?,
            _ => _ = reader.skip(),
        }
    }

    // Validate the untrusted size and offset before using them as positions.
    let capacity = slots.len() as u64;
    if size > capacity || front > capacity {
        return Err(reader.error("a history size or offset beyond its capacity"));
    }

    // Rotate the ring so that the oldest event comes first.
    slots.rotate_left(front as usize);
    let events: Option<Vec<V2Event>> = slots.into_iter().take(size as usize).collect();
    events.ok_or_else(|| reader.error("a history with holes"))
}

/// Reads the slots of etcd's ring buffer of events in stored order. An unused slot is `None`.
fn read_slots(reader: &mut JsonReader<'_>) -> ImportResult<Vec<Option<V2Event>>> {
    let mut slots = Vec::new();
    if reader.null() {
        return Ok(slots);
    }

    reader.begin(b'[')?;
    while reader.has_element() {
        // Enforce the limit while parsing, or a long run of `null` would use many times its size in
        // memory.
        if slots.len() == MAX_EVENTS {
            return Err(reader.error("a history that is too long"));
        }
        slots.push(if reader.null() { None } else { Some(read_event(reader)?) });
    }
    Ok(slots)
}

fn read_event(reader: &mut JsonReader<'_>) -> ImportResult<V2Event> {
    let mut action = None;
    let mut node = None;
    let mut prev_node = None;
    let mut refresh = false;

    reader.begin(b'{')?;
    while let Some(name) = reader.field() {
        match name.as_str() {
            "action" => {
                let name = reader.string()?;
                let known = V2Action::ALL.into_iter().find(|known| known.as_str() == name);
                action = Some(known.ok_or_else(|| reader.error("an unknown action"))?);
            }
            "node" => node = read_event_node(reader)?,
            "prevNode" => prev_node = read_event_node(reader)?,
            "refresh" => refresh = reader.scalar()?,
            _ => _ = reader.skip(),
        }
    }

    match (action, node) {
        (Some(action), Some(node)) => Ok(V2Event { action, node, prev_node, refresh }),
        _ => Err(reader.error("an event without an action or a node")),
    }
}

fn read_event_node(reader: &mut JsonReader<'_>) -> ImportResult<Option<V2Node>> {
    if reader.null() {
        return Ok(None);
    }

    let mut node = V2Node::default();
    reader.begin(b'{')?;
    while let Some(name) = reader.field() {
        match name.as_str() {
            "key" => node.key = Bytes::from(reader.string()?),
            "value" if reader.null() => node.value = None,
            "value" => node.value = Some(Bytes::from(reader.string()?)),
            "dir" => node.dir = reader.scalar()?,
            "expiration" => node.expiration_ns = read_time(reader)?,
            "modifiedIndex" => node.modified_index = reader.scalar()?,
            "createdIndex" => node.created_index = reader.scalar()?,
            _ => _ = reader.skip(),
        }
    }
    Ok(Some(node))
}
