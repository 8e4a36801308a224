//! Replicates the leader's log to the followers and advances the commit index.
//!
//! The leader builds append messages when the driver takes a `Ready`, so all proposals and commits
//! since the previous `Ready` share one message per follower.
//!
//! Invariant: only entries from the leader's own term are committed by counting replicas. Earlier
//! entries are committed along with them.

use bytes::Bytes;

use super::{Leader, LeaderOutcome};
use crate::message::{Body, Rejection};
use crate::progress::{Progress, ProgressState};
use crate::subscription::relay_timeout;
use crate::types::{Index, NodeId, RaftSnapshot, SnapshotMeta, Term};

impl Leader<'_> {
    /// Sends each follower its missing entries, as far as flow control allows.
    pub(crate) fn send_appends(&mut self) {
        let commit = self.log.commit();
        for node in self.peers() {
            // Only the first append may be empty, to deliver a new commit index. Later ones need
            // entries, or this loop would never terminate.
            let progress = self.state.progress.get(&node);
            let has_new_commit = progress.is_some_and(|it| it.can_bump_commit(commit));
            let mut sent = self.send_append(node, has_new_commit);
            while sent {
                sent = self.send_append(node, false);
            }
        }
    }

    /// Sends a heartbeat to every follower. It carries the latest read round if reads are pending.
    pub(crate) fn broadcast_heartbeat(&mut self) {
        self.send_heartbeats(self.peers());
    }

    /// Sends a heartbeat to each of `nodes`, which must include all voters.
    pub(super) fn send_heartbeats(&mut self, nodes: Vec<NodeId>) {
        // A removed leader must know which heartbeat each follower acknowledged, so give every
        // broadcast its own round.
        if self.state.removal.is_some() {
            self.state.reads.start_round();
        }

        let needs_round = self.state.removal.is_some() || self.state.reads.is_waiting();
        let round = self.state.reads.round();
        let context =
            if needs_round { Bytes::copy_from_slice(&round.to_le_bytes()) } else { Bytes::new() };

        for node in nodes {
            let Some(commit) = self.send_heartbeat(node, context.clone()) else { continue };
            if let Some(removal) = &mut self.state.removal {
                removal.notified(node, commit, round);
            }
        }
        self.state.reads.round_sent();
    }

    /// Sends a heartbeat to `to` if it is a member, and returns the commit index that it carries.
    fn send_heartbeat(&mut self, to: NodeId, context: Bytes) -> Option<Index> {
        let progress = self.state.progress.get_mut(&to)?;
        // A heartbeat has no log consistency check, so cap the commit index at the match index.
        // Beyond it, the follower may hold conflicting entries and would commit them.
        let commit = progress.match_index().min(self.log.commit());
        progress.sent_heartbeat(commit);

        let full_voter = self.space.full_voter;
        self.send(to, Body::Heartbeat { commit, context, full_voter });
        Some(commit)
    }

    /// Handles a follower's report that it has applied the entries up to `index` before its sync.
    pub(crate) fn handle_receipt(&mut self, from: NodeId, index: Index) {
        let last_index = self.log.last_index();
        if let Some(progress) = self.follower_mut(from).filter(|_| index <= last_index) {
            progress.accept_receipt(index);
        }
    }

    /// Handles a follower's response to an append or a snapshot.
    pub(crate) fn handle_append_response(
        &mut self,
        from: NodeId,
        index: Index,
        reject: Option<Rejection>,
    ) {
        // Index zero matches in every log. A read replica rejects it to report a lost log.
        if reject.is_some() && index == Index::ZERO {
            return self.reset_learner(from);
        }

        // With a witness, a blank follower gets no entries until this leader has committed, or it
        // could be elected with a partial log.
        let is_blank = reject.is_some_and(|rejection| rejection.hint_term.is_blank());
        let is_held_back = is_blank && self.quorum().holds_back_blank(from, self.term);
        let hint = reject.map(|it| self.probe_hint(it));
        let available = self.log.first_index();

        let Some(progress) = self.follower_mut(from) else { return };
        // Any response shows that the follower is active, even a stale rejection.
        progress.set_recently_active(true);
        progress.pace.record_response();
        if is_held_back {
            return;
        }

        if let Some(hint) = hint {
            progress.reject(index, hint);
        } else if progress.accept(index, available) {
            self.advance_commit();
            // The transferee may now be caught up.
            self.transfer_if_caught_up(from, false);
        }
    }

    /// Forgets the progress of a learner that has lost its log. See `replica_reset`.
    fn reset_learner(&mut self, node: NodeId) {
        let new = Progress::new(self.log.last_index(), true, self.config.max_inflight_messages);
        let Some(progress) = self.follower_mut(node).filter(|it| it.is_learner()) else { return };
        // A repeated request must not restart a snapshot.
        if progress.match_index() > Index::ZERO {
            *progress = new;
        }

        // An empty feed at index zero confirms the reset.
        let entries = Vec::new();
        self.send(node, Body::Feed { prev_index: Index::ZERO, prev_term: Term::ZERO, entries });
    }

    /// Handles a read replica's report that a follower has fed it the log up to `commit`.
    ///
    /// While the replica keeps up, each report pauses the leader's own appends to it.
    pub(crate) fn handle_relay_report(&mut self, from: NodeId, commit: Index) {
        let available = self.log.first_index();
        let timeout = relay_timeout(self.config);
        // A replica that lags by more than an election timeout has a slow source.
        let is_current = commit >= self.state.checked_commits[0];
        if commit > self.log.last_index() {
            return;
        }

        let Some(progress) = self.follower_mut(from).filter(|it| it.is_learner()) else { return };
        progress.set_recently_active(true);
        progress.accept(commit, available);
        progress.set_fed(if is_current { timeout } else { 0 });
    }

    /// Handles a follower's response to a heartbeat.
    pub(crate) fn handle_heartbeat_response(
        &mut self,
        from: NodeId,
        context: &[u8],
        lacks_space: bool,
    ) -> LeaderOutcome {
        let last_index = self.log.last_index();
        let Some(progress) = self.follower_mut(from) else { return LeaderOutcome::Continue };
        progress.record_heartbeat_response();
        progress.set_lacks_space(lacks_space);
        progress.pace.record_response();

        // Lost appends are not reported, so send another, even if it is empty. If an earlier one
        // was lost, the follower rejects this one with a hint.
        if progress.match_index() < last_index || progress.state() == ProgressState::Probe {
            self.send_append(from, true);
        }

        let Some(round) = self.state.reads.acked(from, context) else {
            return LeaderOutcome::Continue;
        };
        self.confirm_reads();
        self.resign_if_removal_is_known(from, round)
    }

    /// Switches an unreachable follower from pipelined replication to probing.
    pub(crate) fn handle_unreachable(&mut self, node: NodeId) {
        // The in-flight appends are probably lost. Probing sends only one message at a time.
        if let Some(progress) = self.follower_mut(node)
            && progress.state() == ProgressState::Replicate
        {
            progress.become_probe();
        }
    }

    /// Resumes probing a follower after its snapshot transfer succeeded or failed.
    pub(crate) fn handle_snapshot_report(&mut self, node: NodeId, ok: bool) {
        if let Some(progress) = self.follower_mut(node) {
            progress.snapshot_finished(ok);
        }
    }

    /// Resumes probing a follower whose snapshot the driver chose not to send.
    pub(crate) fn handle_deferred_snapshot(&mut self, node: NodeId) {
        if let Some(progress) = self.follower_mut(node) {
            progress.defer_snapshot();
        }
    }

    /// Sets the leader's own match index to its last durable entry.
    pub(crate) fn acknowledge_own_log(&mut self) {
        let persisted = self.log.persisted();
        // A removed leader has no progress entry, and its log no longer counts toward the quorum.
        let Some(own) = self.state.progress.get_mut(&self.config.id) else { return };
        own.acknowledge_own(persisted, self.log.last_index());
    }

    /// Commits up to the highest index replicated on a quorum, if that entry is from this term.
    pub(crate) fn advance_commit(&mut self) {
        let index = self.quorum().committable_index(self.term, |node| self.match_index(node));
        if index > self.log.commit() {
            self.log.commit_to(index);
            self.start_postponed_reads();
        }
    }

    /// Returns the highest index at which the logs might match, given a follower's rejection.
    ///
    /// The follower's terms up to the hint index are at most the hint term, so the leader's entries
    /// with higher terms cannot match and are skipped.
    fn probe_hint(&self, rejection: Rejection) -> Index {
        let Rejection { hint_index, hint_term } = rejection;
        if hint_term == Term::ZERO {
            return hint_index;
        }
        self.log.find_conflict_by_term(hint_index, hint_term).0
    }

    /// Sends one append, or a snapshot if the entries that the follower needs are compacted.
    ///
    /// Returns false if nothing was sent, for example because the follower is paused, or because
    /// there are no entries to send and `may_be_empty` is false.
    fn send_append(&mut self, to: NodeId, may_be_empty: bool) -> bool {
        let sits_out = self.sits_out(to);
        let Some(progress) = self.state.progress.get_mut(&to) else { return false };
        if progress.is_paused() || (sits_out && !progress.has_offer(self.log.first_index())) {
            return false;
        }

        let prev_index = progress.next_index().prev();
        // The follower's consistency check needs the previous entry's term. If that entry is
        // compacted, send a snapshot.
        let Some(prev_term) = self.log.term(prev_index) else { return self.send_snapshot(to) };
        let mut entries = if progress.can_send_entries() {
            self.log.slice(progress.next_index(), self.config.max_size_per_message)
        } else {
            Vec::new()
        };
        if sits_out {
            entries.retain(|entry| entry.index <= progress.offered());
        }
        if entries.is_empty() && !may_be_empty {
            return false;
        }

        let commit = self.log.commit();
        progress.sent_append(entries.len() as u64, commit);
        let wants_receipt = !entries.is_empty() && progress.wants_receipt();
        self.send(to, Body::Append { prev_index, prev_term, entries, commit });

        // The window could fill before the next regular heartbeat.
        if wants_receipt {
            self.send_heartbeat(to, Bytes::new());
        }
        true
    }

    /// Queues a snapshot message, whose data the driver adds, and pauses appends to `to`. Returns
    /// false if nothing was sent.
    fn send_snapshot(&mut self, to: NodeId) -> bool {
        // The driver builds the snapshot from the applied state, and cannot build an older one.
        let index = self.log.applied();
        let Some(progress) = self.state.progress.get_mut(&to) else { return false };
        let Some(term) = self.log.term(index) else { return false };
        // Do not waste a large snapshot on a node that is down.
        if !progress.is_recently_active() {
            return false;
        }

        progress.become_snapshot(index);
        let meta = SnapshotMeta { index, term, conf: self.conf.clone() };
        self.send(to, Body::Snapshot(RaftSnapshot { meta, data: Bytes::new() }));
        true
    }
}
