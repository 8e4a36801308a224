//! How the leader's log gets to the followers and becomes committed.
//!
//! A leader composes its appends when messages are collected, so that everything proposed and
//! committed since the last time travels in one message per follower.
//!
//! Invariant: only entries of the leader's own term are committed by counting copies; the entries
//! before them follow.

use bytes::Bytes;

use super::{Leader, Outlook};
use crate::message::{Body, Rejection};
use crate::progress::{Progress, ProgressState};
use crate::quorum;
use crate::types::{Index, NodeId, Snapshot, SnapshotMeta, Term};

impl Leader<'_> {
    /// Sends to every follower what it lacks and may get.
    pub(crate) fn send_appends(&mut self) {
        let commit = self.log.commit();
        for node in self.others() {
            // A commit index that the follower can use is worth an empty append, but only one: the
            // others go only with entries, or this loop would not end.
            let progress = self.own.progress.get(&node);
            let bump = progress.is_some_and(|it| it.can_bump_commit(commit));
            let mut sent = self.send_append(node, bump);
            while sent {
                sent = self.send_append(node, false);
            }
        }
    }

    /// Sends a heartbeat to every follower, with the latest read round if reads wait.
    pub(crate) fn broadcast_heartbeat(&mut self) {
        // A removed leader counts who has answered a heartbeat that told of the removal, so that
        // each of them needs a round of its own.
        if self.own.removal.is_some() {
            self.own.reads.start_round();
        }
        let is_wanted = self.own.removal.is_some() || self.own.reads.is_waiting();
        let round = self.own.reads.round();
        let context =
            if is_wanted { Bytes::copy_from_slice(&round.to_le_bytes()) } else { Bytes::new() };
        for node in self.others() {
            let Some(progress) = self.own.progress.get_mut(&node) else { continue };
            // Unlike an append a heartbeat does not check that the logs match. Beyond what is known
            // to match, the follower may hold other entries, and would commit those.
            let commit = progress.match_index().min(self.log.commit());
            progress.sent_heartbeat(commit);
            if let Some(removal) = &mut self.own.removal {
                removal.notified(node, commit, round);
            }
            self.send(node, Body::Heartbeat { commit, context: context.clone() });
        }
        self.own.reads.round_sent();
    }

    /// Handles a follower's response to an append or a snapshot.
    pub(crate) fn handle_append_response(
        &mut self,
        from: NodeId,
        index: Index,
        reject: Option<Rejection>,
    ) {
        let hint = reject.map(|it| self.probe_hint(it));
        let available = self.log.first_index();
        let Some(progress) = self.follower_mut(from) else { return };
        // Also a refusal, also an old one, is a sign of life.
        progress.set_recently_active(true);
        if let Some(hint) = hint {
            progress.reject(index, hint);
        } else if progress.accept(index, available) {
            self.advance_commit();
            // It may have been the last entry that the next leader lacked.
            self.hand_over_if_caught_up(from, false);
        }
    }

    /// Handles a follower's response to a heartbeat.
    pub(crate) fn handle_heartbeat_response(&mut self, from: NodeId, context: &[u8]) -> Outlook {
        let last_index = self.log.last_index();
        let Some(progress) = self.follower_mut(from) else { return Outlook::Leads };
        progress.record_heartbeat_response();
        // Nobody reports a lost append. An append now, even an empty one, finds out: if an earlier
        // one was lost, the follower refuses this one and says where its log ends.
        if progress.match_index() < last_index || progress.state() == ProgressState::Probe {
            self.send_append(from, true);
        }
        let Some(round) = self.own.reads.answered(from, context) else { return Outlook::Leads };
        self.confirm_reads();
        self.resign_if_removal_is_known(from, round)
    }

    /// Stops sending ahead to a follower that loses messages.
    pub(crate) fn handle_unreachable(&mut self, node: NodeId) {
        // What was sent ahead is probably lost. A probe costs one message until one arrives.
        if let Some(progress) = self.follower_mut(node)
            && progress.state() == ProgressState::Replicate
        {
            progress.become_probe();
        }
    }

    /// Resumes sending to a follower whose snapshot has arrived or failed.
    pub(crate) fn handle_snapshot_report(&mut self, node: NodeId, ok: bool) {
        if let Some(progress) = self.follower_mut(node) {
            progress.snapshot_ended(ok);
        }
    }

    /// Goes back to the log for a follower whose snapshot was not sent.
    pub(crate) fn handle_deferred_snapshot(&mut self, node: NodeId) {
        if let Some(progress) = self.follower_mut(node) {
            progress.defer_snapshot();
        }
    }

    /// Counts this leader's own durable log.
    pub(crate) fn acknowledge_own_log(&mut self) {
        let persisted = self.log.persisted();
        // A leader that was removed still leads for a while, but has no copy that counts.
        let Some(own) = self.own.progress.get_mut(&self.config.id) else { return };
        own.acknowledge_own(persisted, self.log.last_index());
    }

    /// Commits what a majority holds, if it ends with an entry of this term.
    pub(crate) fn advance_commit(&mut self) {
        let progress = &self.own.progress;
        let match_index =
            |node: NodeId| progress.get(&node).map_or(Index::ZERO, Progress::match_index);
        let Some(index) = quorum::reached_by_majority(&self.conf.voters, match_index) else {
            return;
        };
        // An entry of an earlier term can be on a majority and still be replaced, by a leader whose
        // last entry has a later term (Raft paper, figure 8).
        if index > self.log.commit() && self.log.term(index) == Some(self.term) {
            self.log.commit_to(index);
            self.start_postponed_reads();
        }
    }

    /// Returns where to probe next. The follower's entry at the hint has a certain term; our
    /// entries with later terms cannot be in its log at or before the hint, so they are skipped.
    fn probe_hint(&self, rejection: Rejection) -> Index {
        let Rejection { hint_index, hint_term } = rejection;
        if hint_term == Term::ZERO {
            return hint_index;
        }
        self.log.find_conflict_by_term(hint_index, hint_term).0
    }

    /// Sends one append, or a snapshot if the log no longer holds what the follower needs.
    /// Returns false if nothing was sent: the flow is paused, or there is no entry to send and
    /// `may_be_empty` is not set.
    fn send_append(&mut self, to: NodeId, may_be_empty: bool) -> bool {
        let progress = self.own.progress.get_mut(&to);
        let Some(progress) = progress.filter(|it| !it.is_paused()) else { return false };
        let prev_index = progress.next_index().prev();
        // Without the term of the entry before, the follower could not check that the logs match.
        let Some(prev_term) = self.log.term(prev_index) else { return self.send_snapshot(to) };
        let entries = if progress.has_room() {
            self.log.slice(progress.next_index(), self.config.max_size_per_message)
        } else {
            Vec::new()
        };
        if entries.is_empty() && !may_be_empty {
            return false;
        }
        let commit = self.log.commit();
        progress.sent_append(entries.len() as u64, commit);
        self.send(to, Body::Append { prev_index, prev_term, entries, commit });
        true
    }

    fn send_snapshot(&mut self, to: NodeId) -> bool {
        // The driver makes the state from what is applied, and can make no earlier one.
        let index = self.log.applied();
        let (Some(progress), Some(term)) = (self.own.progress.get_mut(&to), self.log.term(index))
        else {
            return false;
        };
        // A snapshot is large, and wasted on a node that is down.
        if !progress.is_recently_active() {
            return false;
        }
        progress.become_snapshot(index);
        let meta = SnapshotMeta { index, term, conf: self.conf.clone() };
        self.send(to, Body::Snapshot(Snapshot { meta, data: Bytes::new() }));
        true
    }
}
