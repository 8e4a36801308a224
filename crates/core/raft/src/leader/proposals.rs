//! Appends proposals to the leader's log.
//!
//! See `replication` for how the entries reach the followers.

use bytes::Bytes;

use super::Leader;
use crate::error::ProposalDropped;
use crate::message::Proposal;
use crate::types::{Entry, EntryKind};

impl Leader<'_> {
    /// Appends the empty entry that starts this leader's term.
    pub(crate) fn begin_term(&mut self) {
        self.acknowledge_own_log();
        // Entries from earlier terms commit only together with an entry from this term (Raft paper,
        // 5.4.2). Without the empty entry, they would wait for the next proposal.
        self.append(Proposal { kind: EntryKind::Normal, data: Bytes::new() });
        // Assume that the existing entries contain a membership change, and accept no other until
        // they are applied. Two pending changes could have disjoint majorities.
        self.state.pending_conf_index = self.log.last_index();
    }

    /// Appends a batch of proposals, either all of them or none.
    pub(crate) fn propose(&mut self, proposals: Vec<Proposal>) -> Result<(), ProposalDropped> {
        if self.state.removal.is_some() {
            return Err(ProposalDropped::Removed);
        }
        // The transferee must have the whole log before it campaigns, and might never catch up if
        // the log kept growing.
        if self.state.transfer.is_some() {
            return Err(ProposalDropped::Transferring);
        }
        if proposals.iter().any(|proposal| self.removes_needed_voter(proposal)) {
            return Err(ProposalDropped::Needed);
        }

        let bytes: u64 = proposals.iter().map(|it| it.data.len() as u64).sum();
        let waiting = self.state.uncommitted_bytes;
        let total = waiting.saturating_add(bytes);
        // Without a quorum, nothing commits and the log would grow without bound. Accept any size
        // when nothing is uncommitted, or a large batch could never be proposed.
        if waiting > 0 && bytes > 0 && total > self.config.max_uncommitted_bytes {
            return Err(ProposalDropped::Full);
        }

        self.state.uncommitted_bytes = total;
        for proposal in proposals {
            self.append(proposal);
        }
        Ok(())
    }

    /// Returns true if `proposal` removes a responsive voter while no majority keeps up, in a group
    /// with a witness. Such an entry could not commit, and would block all later ones.
    fn removes_needed_voter(&self, proposal: &Proposal) -> bool {
        proposal.kind == EntryKind::ConfChange
            && self.quorum().removes_needed_voter(&proposal.data, |node| self.keeps_up(node))
    }

    /// Subtracts newly committed entries from the uncommitted byte count.
    pub(crate) fn release_uncommitted(&mut self, entries: &[Entry]) {
        let bytes: u64 = entries.iter().map(|entry| entry.data.len() as u64).sum();
        // Saturate, because entries from earlier terms were never counted.
        self.state.uncommitted_bytes = self.state.uncommitted_bytes.saturating_sub(bytes);
    }

    /// Appends one entry to the leader's log. The next `Ready` sends it to the followers, and the
    /// leader's own copy counts toward the quorum once it is durable.
    fn append(&mut self, proposal: Proposal) {
        let Proposal { mut kind, mut data } = proposal;
        let index = self.log.last_index().next();
        match kind {
            EntryKind::Normal => {}
            // Majorities are guaranteed to overlap across one single-node change, but not across
            // two. Replace a second pending change with an empty entry, because the batch has
            // already been accepted.
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => {
                if self.state.pending_conf_index > self.log.applied() {
                    kind = EntryKind::Normal;
                    data = Bytes::new();
                } else {
                    self.state.pending_conf_index = index;
                }
            }
        }

        self.log.push(Entry { kind, term: self.term, index, data });
    }
}
