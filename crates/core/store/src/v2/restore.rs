//! Validates and rebuilds a v2 store from rows and events loaded from a file.

use super::history::{MAX_EVENTS, V2History};
use super::node::V2TreeNode;
use super::{V2Action, V2Event, V2Row, V2Stats, V2Store, path};
use crate::tree::Builder;

/// The highest index accepted when loading a store, which leaves headroom for future changes.
const MAX_INDEX: u64 = i64::MAX as u64;

impl V2Store {
    /// Builds a store from `rows`, in the order of [`V2View::rows`](super::V2View::rows) with the
    /// root first, and from `history`, oldest first. The error describes the inconsistency.
    pub fn restored(
        index: u64,
        stats: V2Stats,
        rows: impl IntoIterator<Item = V2Row>,
        history: Vec<V2Event>,
    ) -> Result<Self, String> {
        check_index(index)?;

        let mut nodes = Builder::default();
        let mut order = PreorderCheck::default();
        for row in rows {
            let V2Row { path, created_index, modified_index, expiration_ns, value } = row;
            let bad = |what: &str| Err(format!("{:?} {what}", String::from_utf8_lossy(&path)));
            // A node with an unnormalized path would be unreachable, and could be duplicated under
            // the normalized path.
            if path::clean(&path) != path || !path::is_loadable(&path) {
                return bad("is not a valid node path");
            }
            let key = path::encode(&path);
            if let Err(what) = order.push(&key, value.is_none()) {
                return bad(what);
            }
            // A future change would reuse this node's index, which would confuse watchers.
            if created_index > index || modified_index > index {
                return bad("has an index above the store's index");
            }
            // An expiring root would delete the entire store.
            if key.is_empty() && (value.is_some() || expiration_ns.is_some()) {
                return bad("is not a permanent directory");
            }

            nodes.push(key, V2TreeNode { created_index, modified_index, expiration_ns, value });
        }
        if order.last.is_none() {
            return Err("there is no root".to_owned());
        }

        let history = V2History::restored(history, index)?;
        Ok(Self::with_nodes(nodes.finish(), index, stats, history))
    }
}

/// Validates that keys arrive in pre-order and that each has a parent directory.
#[derive(Default)]
struct PreorderCheck {
    last: Option<Vec<u8>>,
    /// Key lengths of the last key's ancestors, and of the key itself if it is a directory.
    directories: Vec<usize>,
}

impl PreorderCheck {
    /// Checks that the root comes first, and that each later key ascends and has a parent
    /// directory. The error completes a sentence that starts with the node's path.
    ///
    /// `directories` is a stack of the key lengths of the directories along the last key's path.
    fn push(&mut self, key: &[u8], is_directory: bool) -> Result<(), &'static str> {
        if let Some(last) = &self.last {
            if key <= &last[..] {
                return Err("is out of order");
            }

            let above = path::directory_length(key);
            // Rows are in pre-order, so directories deeper than this key's parent are complete.
            while self.directories.last().is_some_and(|length| *length > above) {
                self.directories.pop();
            }
            if self.directories.last() != Some(&above) || last[..above] != key[..above] {
                return Err("has no parent directory");
            }
        } else if !key.is_empty() {
            return Err("is not the root");
        }

        if is_directory {
            self.directories.push(key.len());
        }
        self.last = Some(key.to_vec());
        Ok(())
    }
}

/// Rejects an index that is so high that future changes could overflow it.
pub(super) fn check_index(index: u64) -> Result<(), String> {
    if index > MAX_INDEX {
        return Err(format!("the index {index} is too high"));
    }
    Ok(())
}

impl V2History {
    /// Validates and rebuilds the event history of a store whose current index is `index`.
    pub(super) fn restored(events: Vec<V2Event>, index: u64) -> Result<Self, String> {
        if events.len() > MAX_EVENTS {
            return Err(format!("the history has more than {MAX_EVENTS} events"));
        }

        let mut history = Self::default();
        for event in events {
            let last = history.last_index();
            let this = event.index();
            // Watches binary-search the history, so the indexes must ascend.
            if this <= last || this > index {
                return Err(format!(
                    "the history has event {this} after {last}, in a store at index {index}"
                ));
            }
            if event.action == V2Action::Get {
                return Err(format!("event {this} of the history is a read"));
            }
            history.push(event.into());
        }
        Ok(history)
    }
}
