//! Reads entries from the WAL back into memory for a lagging follower.
//!
//! Only a few thousand applied entries stay in memory, and a busy cluster writes that many in under
//! a second. Without backfill, every follower restart would require a full snapshot.
//!
//! Raft requests a snapshot as usual. The node defers that request while it reads the entries, and
//! Raft repeats it on every heartbeat. Afterward, Raft either finds the entries in memory or
//! requests the snapshot again, and this time the node sends it.
//!
//! A follower gets entries whenever etcd would still have them in memory, even if a snapshot is
//! cheaper. A snapshot replaces the follower's state, which may be the better one. It also needs a
//! connection to the follower, whereas entries travel on the streams that the follower opens.
//!
//! Invariants:
//! - At most one span of entries is being read at a time.
//! - No entry is read twice for the same follower, so a follower that backfill does not help
//!   receives a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use quoin_api::history::HistoryId;
use quoin_raft::{Entry, Index, NodeId};
use quoin_wal::EntrySpan;

use crate::node::Node;
use crate::{ClientWaiters, NodeEvent, Turn};

/// Tracks the WAL reads made for lagging followers.
#[derive(Debug, Default)]
pub(crate) struct Backfill {
    is_reading: bool,
    /// The last index of the most recent span requested for each follower.
    tried: BTreeMap<NodeId, Index>,
    /// The followers whose last snapshot failed because they could not be dialed.
    undialable: BTreeSet<NodeId>,
}

impl<C: ClientWaiters> Node<C> {
    /// Delivers the entries requested by [`NodeEvent::Backfill`], or `None` if they could not be
    /// read.
    pub fn backfilled(&mut self, entries: Option<Vec<Entry>>) {
        self.backfill.is_reading = false;
        let Some(entries) = entries else { return };

        // The follower already has the first entry, so Raft keeps only its term.
        let sizes: Vec<usize> = entries.iter().skip(1).map(|entry| entry.data.len()).collect();
        // This fails if the in-memory log was compacted further in the meantime, leaving a gap.
        if self.raft.prepend(entries) {
            self.retention.prepended(&sizes);
        }
    }

    /// Reports that a snapshot was not sent, because follower `to` could not be dialed.
    pub fn report_undialable(&mut self, to: NodeId) {
        if self.raft.conf().contains(to) {
            self.backfill.undialable.insert(to);
        }
    }

    /// Tries to serve follower `to` from the WAL instead of sending a snapshot. Returns true if the
    /// snapshot was deferred.
    pub(crate) fn try_backfill(&mut self, to: NodeId, turn: &mut Turn<C>) -> bool {
        let is_undialable = self.backfill.undialable.remove(&to);
        let span = self.short_span(to, is_undialable).or_else(|| self.missing_span(to));
        let Some(span) = span else { return false };
        if !self.backfill.is_reading {
            // These entries were already read for this follower, and that did not help.
            if self.backfill.tried.get(&to).is_some_and(|tried| span.first < *tried) {
                return false;
            }

            self.backfill.is_reading = true;
            self.backfill.tried.retain(|node, _| self.raft.conf().contains(*node));
            self.backfill.tried.insert(to, span.last.index);
            self.retention.retain_after(to, span.first, self.now);
            turn.events.push(NodeEvent::Backfill(span));
        }

        // Raft asks again on the next heartbeat, so a follower can also wait for another's read.
        self.raft.defer_snapshot(to);
        true
    }

    /// Like `missing_span`, whatever it costs, if etcd would bridge the gap with entries, or if
    /// this member must not send its state.
    fn short_span(&self, follower: NodeId, is_undialable: bool) -> Option<EntrySpan> {
        let first = self.raft.stalled_at(follower)?;
        let last = self.raft.last_compacted();
        let history = self.store.history_id();

        // A state without a history may come from an etcd before 3.6, which also keeps the entries
        // since its last snapshot.
        let older = if history == HistoryId::UNKNOWN { self.options.snapshot_count } else { 0 };
        let window = self.options.catchup_entries.saturating_add(older);
        let is_within_window = last.index.0.saturating_sub(first.0) <= window;
        let is_wanted = is_within_window || self.facts.has_diverged;
        // An empty follower has no state to lose. Only that of a founded cluster follows from its
        // entries.
        let is_enough = first > Index::ZERO || (is_undialable && history.is_founded());

        let span = EntrySpan { first, last, max_bytes: self.retention.backfill_bytes() };
        (is_wanted && is_enough).then_some(span)
    }

    /// Returns the span from the follower's last entry to the start of the in-memory log, or `None`
    /// if a snapshot is required or cheaper.
    fn missing_span(&self, follower: NodeId) -> Option<EntrySpan> {
        // A follower with an empty log always needs a snapshot, because the state of a restored
        // cluster cannot be derived from its entries.
        let first = self.raft.stalled_at(follower).filter(|index| *index > Index::ZERO)?;

        // Sending a store that fits in the memory budget is faster than scanning a WAL segment.
        let state_bytes = self.store.view().size();
        if state_bytes <= self.options.memory_budget {
            return None;
        }

        let max_bytes = state_bytes.min(self.retention.backfill_bytes());
        Some(EntrySpan { first, last: self.raft.last_compacted(), max_bytes })
    }
}
