//! Encodes and decodes the v2 store of a checkpoint. The parent module documents the format.

use bytes::{BufMut, Bytes, BytesMut};

use super::blocks::BlockReader;
use super::format::{END, FULL_BLOCK_BYTES, ROW, put_bytes, put_list};
use crate::file_error::CheckpointError;
use crate::v2::{V2Action, V2Event, V2Node, V2Row, V2Stats, V2Store, V2View};

/// Event actions in file encoding order: an action is stored as its position plus 1. `Get` never
/// appears in the history.
const ACTIONS: [V2Action; 7] = [
    V2Action::Create,
    V2Action::Set,
    V2Action::Update,
    V2Action::Delete,
    V2Action::CompareAndSwap,
    V2Action::CompareAndDelete,
    V2Action::Expire,
];

/// The progress of encoding a v2 store.
#[derive(Clone)]
pub(super) enum V2Encoder {
    /// The index, counters and events come next.
    Head,
    /// The nodes come next, starting at this path.
    From(Option<Bytes>),
    /// Encoding is complete.
    Done,
}

impl V2Encoder {
    /// Encodes the next part of the v2 store into `out`. Returns false once nothing is left.
    pub(super) fn put(&mut self, out: &mut BytesMut, view: &V2View) -> bool {
        match self {
            Self::Head => {
                put_head(out, view);
                *self = Self::From(None);
                true
            }
            // Nodes are sorted by path, so a path suffices as a cursor.
            Self::From(path) => {
                let rest = put_rows(out, view, path.as_deref());
                *self = rest.map_or(Self::Done, |path| Self::From(Some(path)));
                true
            }
            Self::Done => false,
        }
    }
}

/// Encodes the v2 store's index, operation counters and watch event history.
fn put_head(out: &mut BytesMut, view: &V2View) {
    out.put_u64_le(view.index());
    for count in counts(&mut view.stats()) {
        out.put_u64_le(*count);
    }

    let events: Vec<_> = view.history().collect();
    put_list(out, &events, |out, event| {
        // Use `ACTIONS`, not the enum discriminant, because the number is part of the file format.
        let action = ACTIONS.iter().position(|action| *action == event.action);
        let action = action.expect("the history has no reads");
        out.put_u8(u8::try_from(action + 1).expect("there are seven actions"));
        out.put_u8(u8::from(event.refresh));
        put_node(out, &event.node);
        put_option(out, event.prev_node.as_ref(), put_node);
    });
}

/// Encodes nodes starting at path `from`. If `out` reaches the block size first, returns the path
/// at which to resume.
fn put_rows(out: &mut BytesMut, view: &V2View, from: Option<&[u8]>) -> Option<Bytes> {
    for row in view.rows(from) {
        if FULL_BLOCK_BYTES.is_reached(out.len()) {
            return Some(row.path);
        }
        let V2Row { path, created_index, modified_index, expiration_ns, value } = row;
        out.put_u8(ROW);
        put_bytes(out, &path);
        put_option(out, value.as_ref(), |out, value| put_bytes(out, value));
        put_option(out, expiration_ns.as_ref(), |out, at| out.put_i64_le(*at));
        out.put_u64_le(modified_index);
        out.put_u64_le(created_index);
    }

    out.put_u8(END);
    None
}

fn put_node(out: &mut BytesMut, node: &V2Node) {
    put_bytes(out, &node.key);
    out.put_u8(u8::from(node.dir));
    put_option(out, node.value.as_ref(), |out, value| put_bytes(out, value));
    put_option(out, node.expiration_ns.as_ref(), |out, at| out.put_i64_le(*at));
    out.put_u64_le(node.modified_index);
    out.put_u64_le(node.created_index);
}

fn put_option<T>(out: &mut BytesMut, value: Option<&T>, put: impl FnOnce(&mut BytesMut, &T)) {
    out.put_u8(u8::from(value.is_some()));
    if let Some(value) = value {
        put(out, value);
    }
}

/// Decodes a v2 store. Rejects the entire store if any part is invalid.
pub(super) fn read(content: &mut BlockReader) -> Result<V2Store, CheckpointError> {
    let index = content.u64()?;
    let mut stats = V2Stats::default();
    for count in counts(&mut stats) {
        *count = content.u64()?;
    }
    let history = content.list(event)?;

    // Collect all rows first: `V2Store::restored` validates the nodes and events as a whole.
    let mut rows = Vec::new();
    loop {
        match content.u8()? {
            END => break,
            ROW => rows.push(row(content)?),
            _ => return Err(content.corrupt("an unknown tag in the v2 node list")),
        }
    }
    V2Store::restored(index, stats, rows, history)
        .map_err(|_| content.corrupt("an inconsistent v2 store"))
}

fn row(content: &mut BlockReader) -> Result<V2Row, CheckpointError> {
    Ok(V2Row {
        path: content.bytes()?,
        value: option(content, BlockReader::bytes)?,
        expiration_ns: option(content, BlockReader::i64)?,
        modified_index: content.u64()?,
        created_index: content.u64()?,
    })
}

fn option<T>(
    content: &mut BlockReader,
    read: impl FnOnce(&mut BlockReader) -> Result<T, CheckpointError>,
) -> Result<Option<T>, CheckpointError> {
    if content.bool()? { read(content).map(Some) } else { Ok(None) }
}

fn event(content: &mut BlockReader) -> Result<V2Event, CheckpointError> {
    let number = usize::from(content.u8()?);
    let action = number.checked_sub(1).and_then(|at| ACTIONS.get(at).copied());
    let Some(action) = action else {
        return Err(content.corrupt("an unknown v2 action"));
    };

    let refresh = content.bool()?;
    let changed = node(content)?;
    let prev_node = option(content, node)?;
    Ok(V2Event { action, node: changed, prev_node, refresh })
}

fn node(content: &mut BlockReader) -> Result<V2Node, CheckpointError> {
    Ok(V2Node {
        key: content.bytes()?,
        dir: content.bool()?,
        value: option(content, BlockReader::bytes)?,
        expiration_ns: option(content, BlockReader::i64)?,
        modified_index: content.u64()?,
        created_index: content.u64()?,
    })
}

/// Returns the counters in file order, for both encoding and decoding.
fn counts(stats: &mut V2Stats) -> [&mut u64; 15] {
    [
        &mut stats.get_success,
        &mut stats.get_fail,
        &mut stats.set_success,
        &mut stats.set_fail,
        &mut stats.delete_success,
        &mut stats.delete_fail,
        &mut stats.update_success,
        &mut stats.update_fail,
        &mut stats.create_success,
        &mut stats.create_fail,
        &mut stats.compare_and_swap_success,
        &mut stats.compare_and_swap_fail,
        &mut stats.compare_and_delete_success,
        &mut stats.compare_and_delete_fail,
        &mut stats.expire_count,
    ]
}
