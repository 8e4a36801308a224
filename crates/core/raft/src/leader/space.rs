//! The leader's decisions about disk space. See [`space`](crate::space) for the protocol.

use bytes::Bytes;

use super::Leader;
use crate::message::Proposal;
use crate::progress::Progress;
use crate::quorum::VoterShare;
use crate::types::{EntryKind, Index, NodeId};

impl Leader<'_> {
    /// Decides whether the quorum lacks space, and broadcasts a change. Transfers
    /// leadership if only this node has to sit out.
    pub(crate) fn update_space(&mut self) {
        let first_full = self.conf.voters.iter().copied().find(|&voter| self.lacks_space(voter));
        let full_voter = first_full.filter(|_| !self.can_commit_with(|it| self.has_space(it)));
        let lacked_space = self.space.quorum_lacks_space();
        self.space.full_voter = full_voter.unwrap_or(NodeId::NONE);

        if self.space.quorum_lacks_space() != lacked_space {
            self.broadcast_heartbeat();
        }

        // A member can release its last WAL segment only after a later entry, and no client may
        // write one. This one is dropped during a transfer, after which the new leader appends one.
        let last_index = self.log.last_index();
        let awaits_entry = |it: &Progress| it.lacks_space() && it.offered() > last_index;
        let is_newly_full = self.space.quorum_lacks_space() && !lacked_space;
        if is_newly_full || self.state.progress.values().any(awaits_entry) {
            self.propose(vec![Proposal { kind: EntryKind::Normal, data: Bytes::new() }]).ok();
        }

        if self.space.is_sitting_out() {
            self.transfer_for_space();
        }
    }

    /// Returns true if the followers that have space are a quorum without this node.
    pub(crate) fn followers_have_space(&self) -> bool {
        self.can_commit_with(|voter| voter != self.config.id && self.has_space(voter))
    }

    /// See [`Raft::offer_entries`](crate::Raft::offer_entries).
    pub(crate) fn offer_entries(&mut self, index: Index, bytes_max: u64) {
        for progress in self.state.progress.values_mut().filter(|it| it.lacks_space()) {
            // A new leader must first find the follower's position. With the first entry on offer,
            // it sends empty probes until then.
            if progress.match_index() == Index::ZERO {
                progress.offer(index.min(Index(1)));
                continue;
            }

            let from = progress.match_index().next();
            if from < self.log.first_index() || from > index {
                continue;
            }

            let fitting = self.log.slice(from, bytes_max);
            if fitting.last().is_some_and(|last| last.index >= index) {
                progress.offer(index);
            }
        }
    }

    /// Returns true if `node` lacks space and is not needed.
    pub(super) fn sits_out(&self, node: NodeId) -> bool {
        self.space.sits_out(self.lacks_space(node))
    }

    /// Returns true if `node` responds and has space. It may still have to catch up.
    pub(super) fn has_space(&self, node: NodeId) -> bool {
        let is_heard = |progress: &Progress| progress.is_heard_within(self.config.election_ticks);
        let responds =
            node == self.config.id || self.state.progress.get(&node).is_some_and(is_heard);
        responds && !self.lacks_space(node)
    }

    fn lacks_space(&self, node: NodeId) -> bool {
        if node == self.config.id {
            return self.space.lacks_space;
        }
        self.state.progress.get(&node).is_some_and(Progress::lacks_space)
    }

    /// Returns true if the voters for which `is_included` holds can commit by themselves.
    fn can_commit_with(&self, is_included: impl Fn(NodeId) -> bool) -> bool {
        match self.quorum().share(is_included) {
            VoterShare::Minority => false,
            VoterShare::Half => self.may_get_grant(),
            VoterShare::Majority => true,
        }
    }
}
