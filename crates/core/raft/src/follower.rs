//! Handles appends, heartbeats and snapshots from the leader of the current term.
//!
//! `election` has already accepted the sender as the leader.
//!
//! Invariants:
//! - An acknowledgment is sent only after the acknowledged entries are durable.
//! - Committed entries are never replaced. An attempt to replace one is a fatal error.

use bytes::Bytes;

use crate::error::StepError;
use crate::log::AppendOutcome;
use crate::lost_log::LostLog;
use crate::message::{Body, Message, Rejection};
use crate::notice::Notice;
use crate::raft::Raft;
use crate::ready::ReadState;
use crate::status::Role;
use crate::types::{Entry, EntryId, Index, NodeId, RaftSnapshot, Term};

impl Raft {
    /// Appends entries from the leader, or rejects them with a hint of where the logs might match.
    pub(crate) fn handle_append(
        &mut self,
        from: NodeId,
        mut prev: EntryId,
        mut entries: Vec<Entry>,
        commit: Index,
    ) -> Result<(), StepError> {
        let committed = self.log.commit();
        // Until a slow disk has acknowledged them, the leader may send committed entries again.
        if entries.last().is_some_and(|last| last.index > committed) {
            prev = skip_committed(prev, &mut entries, committed);
        }
        if prev.index <= committed && self.log.term(prev.index).is_some_and(|it| it != prev.term) {
            return Err(StepError::CommittedConflict { index: prev.index });
        }

        // The append has nothing new. All committed entries match the leader's, so acknowledge the
        // commit index.
        if prev.index < committed {
            self.acknowledge(from, committed);
            return Ok(());
        }
        // Drop entries while a snapshot is being installed, as if the append had been lost.
        if self.log.is_installing() && !entries.is_empty() {
            return Ok(());
        }

        match self.log.try_append(prev, entries) {
            AppendOutcome::Matched(last) => {
                // Entries after `last` may be from an earlier leader and must not be committed
                // (Raft paper, figure 2).
                self.log.commit_to(commit.min(last));
                self.acknowledge(from, last);
            }
            AppendOutcome::Mismatch => {
                // The hint skips entries that cannot match, so the leader needs a few probes
                // instead of one per entry.
                let known = prev.index.min(self.log.last_index());
                let (hint_index, hint_term) = self.log.find_conflict_by_term(known, prev.term);
                let hint_term = hint_term.unwrap_or(Term::ZERO);
                let reject = Some(Rejection { hint_index, hint_term });
                self.respond(from, Body::AppendResponse { index: prev.index, reject });
            }
            AppendOutcome::CommittedConflict(index) => {
                return Err(StepError::CommittedConflict { index });
            }
        }
        Ok(())
    }

    /// Handles a heartbeat from the leader: advances the commit index and responds.
    pub(crate) fn handle_heartbeat(
        &mut self,
        from: NodeId,
        commit: Index,
        context: Bytes,
    ) -> Result<(), StepError> {
        // A read replica that lost its log must not commit on the basis of its old progress.
        let commit = self.trusted_commit(from, commit);
        let last_index = self.log.last_index();
        // The leader sends only indexes that this node acknowledged as durable. So the disk has
        // lost entries, and this node's votes can no longer be trusted.
        if commit > last_index {
            return Err(StepError::LogLost { commit, last_index });
        }

        self.log.commit_to(commit);
        self.report_relay(from);
        self.poll_if_due();

        let term = self.ballot.term();
        let body = self.heartbeat_response(context);
        // Persist a commit index that covers a membership change before responding. A removed
        // leader exits once a majority responds, and a follower that lost the commit in a crash
        // would wait for that leader's vote forever.
        if self.log.has_committed_conf_change(self.writes.durable().commit) {
            self.outbox.send_after_sync(from, term, body);
        } else {
            self.outbox.send(from, term, body);
        }
        Ok(())
    }

    /// Returns the response to a heartbeat with `context`.
    pub(crate) fn heartbeat_response(&self, context: Bytes) -> Body {
        let receipt = self.log.unsynced_applied();
        let reach = self.reported_reach();
        Body::HeartbeatResponse { context, lacks_space: self.space.lacks_space, receipt, reach }
    }

    /// Installs a snapshot from the leader, unless the log already contains its last entry.
    pub(crate) fn handle_snapshot(&mut self, from: NodeId, mut snapshot: RaftSnapshot) {
        snapshot.meta.conf.normalize();
        let meta = &snapshot.meta;
        // Ignore a snapshot that is stale, omits this node from its membership, or arrives while
        // another is being installed.
        let is_usable = meta.index > self.log.commit()
            && meta.conf.contains(self.config.id)
            && !self.log.is_installing();
        let id = meta.id();
        let accepted = is_usable && !self.log.match_term(id);

        if accepted {
            self.membership.install(meta.conf.clone());
            self.log.install(snapshot);
            self.notice_members();
        } else if is_usable {
            // The log already has these entries, so the snapshot only proves that they are
            // committed.
            self.log.commit_to(id.index);
        }

        let commit = self.log.commit();
        self.outbox.notice(Notice::SnapshotReceived { accepted, id, commit });
        self.acknowledge(from, commit);
    }

    /// Handles the response to a read request that this node has forwarded.
    pub(crate) fn handle_read_index_response(&mut self, index: Index, context: Bytes) {
        if self.role() == Role::Follower {
            self.outbox.confirm_read(ReadState { index, context });
        }
    }

    /// Handles a message of `term` on a node that has lost its log and waits for a leader. `known`
    /// is its latest term from before the loss.
    ///
    /// The node enters a term above any in which it may have voted, and starts refilling its log. A
    /// read replica first asks the leader to reset its progress instead, which needs no election.
    pub(crate) fn start_refilling(&mut self, known: Term, from: NodeId, term: Term, body: &Body) {
        // A feed at index zero is the leader's confirmation of that reset.
        let is_confirmation = matches!(body, Body::Feed { prev_index: Index::ZERO, .. });
        if is_confirmation && term >= known && self.relay.reset_ticks.is_some() {
            self.relay.reset_ticks = None;
            self.lost_log = LostLog::Refilling;
            self.become_follower(term, NodeId::NONE);
            return self.finish_refilling_if_caught_up();
        }

        // Ignore other messages. In particular, do not respond to a candidate before entering a
        // term in which this node can safely reject its request.
        if !matches!(body, Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot(_)) {
            return;
        }
        if self.request_reset(from, term) {
            return;
        }

        let term = LostLog::first_term(known, term);
        self.lost_log = LostLog::Refilling;
        self.become_follower(term, NodeId::NONE);
        // Depose the leader, which would never resend entries that this node had acknowledged. The
        // next leader probes from scratch.
        let body = Body::AppendResponse { index: Index::ZERO, reject: None };
        self.outbox.send_after_sync(from, term, body);
    }

    /// Lets a node that lost its log vote again, once its durable log has caught up.
    pub(crate) fn finish_refilling_if_caught_up(&mut self) {
        let is_durable = self.writes.durable().term == self.ballot.term();
        // An entry of the current term comes from a leader elected without this node, and follows
        // all entries that the leader had at its election.
        let has_current_entry = self.log.term(self.log.persisted()) == Some(self.ballot.term());
        let is_caught_up = is_durable && has_current_entry && !self.log.is_installing();

        if self.lost_log == LostLog::Refilling && is_caught_up {
            self.lost_log = LostLog::Intact;
            self.outbox.notice(Notice::Refilled { last: self.log.last() });
        }
    }

    /// Emits a notice with the current membership.
    pub(crate) fn notice_members(&mut self) {
        let conf = self.membership.conf();
        let voters = conf.voters.clone();
        let learners = conf.learners.clone();
        self.outbox.notice(Notice::Configured { voters, learners });
    }

    /// Acknowledges that this log matches up to `index`, once the pending writes are durable.
    fn acknowledge(&mut self, to: NodeId, index: Index) {
        assert!(index <= self.log.last_index(), "a node acknowledges only entries that it has");
        self.respond(to, Body::AppendResponse { index, reject: None });
    }

    /// Responds to an append once the pending writes are durable, unless the same response still
    /// waits. The leader repeats an append for each heartbeat, and a hung disk would queue each.
    fn respond(&mut self, to: NodeId, body: Body) {
        let term = self.ballot.term();
        let response = Message { to, from: self.config.id, term, body: body.clone() };
        if let Some((last, number)) = &self.last_response
            && *last == response
            && self.writes.is_pending(*number)
        {
            return;
        }

        self.last_response = Some((response, self.writes.next_number()));
        self.outbox.send_after_sync(to, term, body);
    }
}

/// Removes the entries up to `commit` from `entries`, which follow `prev`. Returns the entry that
/// precedes the rest.
pub(crate) fn skip_committed(prev: EntryId, entries: &mut Vec<Entry>, commit: Index) -> EntryId {
    let known = entries.partition_point(|entry| entry.index <= commit);
    entries.drain(..known).next_back().map_or(prev, |last| last.id())
}
