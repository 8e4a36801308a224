//! Backfill: entries that a follower lacks are read back from the log's segments into memory.
//!
//! Memory keeps a few thousand applied entries, which a busy cluster writes in less than a second.
//! Without backfill, each restart of a follower would cost the transfer of the whole state.
//!
//! Raft asks for a snapshot as always. While the entries are read that request is put off, and Raft
//! repeats it with each heartbeat. Then it finds the entries, or it asks again and gets its way.
//!
//! Invariants:
//! - One span is read at a time.
//! - No entry is read twice for one follower, so one that is not helped by it is sent the state.

use std::collections::BTreeMap;

use quoin_raft::{Entry, Index, NodeId};
use quoin_wal::Span;

use crate::node::Node;
use crate::{Clients, Event, Turn};

/// What is and was read for followers.
#[derive(Debug, Default)]
pub(crate) struct Backfill {
    is_reading: bool,
    /// The end of the last span that was asked for on behalf of each follower.
    tried: BTreeMap<NodeId, Index>,
}

impl<C: Clients> Node<C> {
    /// Takes the entries that [`Event::Backfill`] asked for, or the news that they are not there.
    pub fn backfilled(&mut self, entries: Option<Vec<Entry>>) {
        self.backfill.is_reading = false;
        let Some(entries) = entries else { return };
        // Of the first one, which the follower has, Raft keeps the term only.
        let sizes: Vec<usize> = entries.iter().skip(1).map(|entry| entry.data.len()).collect();
        // Memory may have given up more entries meanwhile, and a log has no gaps.
        if self.raft.prepend(entries) {
            self.retention.prepended(&sizes);
        }
    }

    /// Returns true if the snapshot that Raft wants to send is put off, because the log may do.
    pub(crate) fn try_backfill(&mut self, to: NodeId, turn: &mut Turn<C>) -> bool {
        let Some(span) = self.missing_span(to) else { return false };
        if !self.backfill.is_reading {
            if self.backfill.tried.get(&to).is_some_and(|tried| span.first < *tried) {
                return false;
            }
            self.backfill.is_reading = true;
            self.backfill.tried.retain(|node, _| self.raft.conf().contains(*node));
            self.backfill.tried.insert(to, span.last.index);
            self.retention.hold_after(to, span.first, self.now);
            turn.events.push(Event::Backfill(span));
        }
        self.raft.defer_snapshot(to);
        true
    }

    /// The entries from a follower's last one up to those in memory, if they are worth reading.
    fn missing_span(&self, follower: NodeId) -> Option<Span> {
        // A member without a log needs the state in any case: that of a restored cluster does not
        // follow from its entries.
        let first = self.raft.stalled_at(follower).filter(|index| *index > Index::ZERO)?;
        // A state that fits into the cache is sent sooner than a segment is searched.
        let state_bytes = self.store.view().size();
        let max_bytes = state_bytes.min(self.retention.backfill_bytes());
        let span = Span { first, last: self.raft.last_compacted(), max_bytes };
        (state_bytes > self.options.memory_budget).then_some(span)
    }
}
