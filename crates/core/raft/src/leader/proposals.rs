//! How payloads become entries of the leader's log.
//!
//! Not here: how entries get to the followers.

use bytes::Bytes;

use super::Leader;
use crate::error::ProposalDropped;
use crate::message::Proposal;
use crate::types::{Entry, EntryKind};

impl Leader<'_> {
    /// Makes the first entry of this leader's term.
    pub(crate) fn begin_term(&mut self) {
        self.acknowledge_own_log();
        // Entries of earlier terms are committed only together with one of this term (Raft paper,
        // 5.4.2). Without an empty one they would wait for the next client.
        self.append(Proposal { kind: EntryKind::Normal, data: Bytes::new() });
        // Nobody knows which membership changes the earlier entries hold. They are applied before
        // the next one is taken, or two could be pending, with majorities that do not overlap.
        self.own.pending_conf_index = self.log.last_index();
    }

    /// Appends a batch, all of it or nothing.
    pub(crate) fn propose(&mut self, proposals: Vec<Proposal>) -> Result<(), ProposalDropped> {
        if self.own.removal.is_some() {
            return Err(ProposalDropped::Removed);
        }
        // The transferee must catch up with the whole log before it campaigns. It never would if
        // the log went on growing.
        if self.own.transfer.is_some() {
            return Err(ProposalDropped::Transferring);
        }
        let bytes: u64 = proposals.iter().map(|it| it.data.len() as u64).sum();
        let waiting = self.own.uncommitted_bytes;
        let total = waiting.saturating_add(bytes);
        // Without a quorum nothing is committed, and the log would grow until memory ends. With
        // nothing waiting any size is taken, or a large batch could never be proposed.
        if waiting > 0 && bytes > 0 && total > self.config.max_uncommitted_bytes {
            return Err(ProposalDropped::Full);
        }
        self.own.uncommitted_bytes = total;
        for proposal in proposals {
            self.append(proposal);
        }
        Ok(())
    }

    /// Gives back the room of entries that were committed.
    pub(crate) fn release_uncommitted(&mut self, entries: &[Entry]) {
        let bytes: u64 = entries.iter().map(|entry| entry.data.len() as u64).sum();
        // Entries of earlier terms were never charged.
        self.own.uncommitted_bytes = self.own.uncommitted_bytes.saturating_sub(bytes);
    }

    /// Appends one entry to the log of this leader. Followers get it with the next messages; it
    /// counts as this node's own copy once it is durable.
    fn append(&mut self, proposal: Proposal) {
        let Proposal { mut kind, mut data } = proposal;
        let index = self.log.last_index().next();
        match kind {
            EntryKind::Normal => {}
            // Majorities before and after one change of one node overlap; before and after two they
            // may not. An empty entry takes the place of the second, because the rest of the batch
            // is taken already.
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => {
                if self.own.pending_conf_index > self.log.applied() {
                    (kind, data) = (EntryKind::Normal, Bytes::new());
                } else {
                    self.own.pending_conf_index = index;
                }
            }
        }
        self.log.push(Entry { kind, term: self.term, index, data });
    }
}
