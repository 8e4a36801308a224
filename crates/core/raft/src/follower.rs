//! What a node does with what the leader of its term sends.
//!
//! Invariants:
//! - An acknowledgement leaves only after what it acknowledges is durable.
//! - What is committed is never replaced. A leader that asks for it is reported, not obeyed.
//!
//! Not here: whether the sender leads at all, which `election` has checked.

use bytes::Bytes;

use crate::error::StepError;
use crate::log::Appended;
use crate::lost_log::LostLog;
use crate::message::{Body, Rejection};
use crate::notice::Notice;
use crate::raft::Raft;
use crate::ready::ReadState;
use crate::status::Role;
use crate::types::{Entry, EntryId, Index, NodeId, Snapshot, Term};

impl Raft {
    /// Takes entries from the leader, or responds where the logs might match.
    pub(crate) fn handle_append(
        &mut self,
        from: NodeId,
        prev: EntryId,
        entries: Vec<Entry>,
        commit: Index,
    ) -> Result<(), StepError> {
        let committed = self.log.commit();
        if prev.index <= committed && self.log.term(prev.index).is_some_and(|it| it != prev.term) {
            return Err(StepError::CommittedConflict { index: prev.index });
        }
        // An old append, or a leader that does not know this node's log yet. All of it up to the
        // commit index is the leader's log too, so that says more than the append asked for.
        if prev.index < committed {
            self.acknowledge(from, committed);
            return Ok(());
        }
        // What follows a snapshot is taken when the snapshot is installed; until then the
        // append is as good as lost.
        if self.log.is_installing() && !entries.is_empty() {
            return Ok(());
        }
        match self.log.try_append(prev, entries) {
            Appended::Matched(last) => {
                // Beyond `last` this log may hold entries of an earlier leader, which the commit
                // index does not mean (Raft paper, figure 2).
                self.log.commit_to(commit.min(last));
                self.acknowledge(from, last);
            }
            Appended::Mismatch => {
                // The hint skips what cannot match, so that the leader finds the place in a few
                // messages and not in one for each entry.
                let known = prev.index.min(self.log.last_index());
                let (hint_index, hint_term) = self.log.find_conflict_by_term(known, prev.term);
                let hint_term = hint_term.unwrap_or(Term::ZERO);
                let reject = Some(Rejection { hint_index, hint_term });
                let body = Body::AppendResponse { index: prev.index, reject };
                self.outbox.send_after_sync(from, self.ballot.term(), body);
            }
            Appended::Contradiction(index) => return Err(StepError::CommittedConflict { index }),
        }
        Ok(())
    }

    /// Takes a sign of life from the leader.
    pub(crate) fn handle_heartbeat(
        &mut self,
        from: NodeId,
        commit: Index,
        context: Bytes,
    ) -> Result<(), StepError> {
        let last_index = self.log.last_index();
        // The leader names no index that this node has not acknowledged, and it acknowledges only
        // what is durable. So the disk has lost entries, and this node's votes can no longer be
        // trusted.
        if commit > last_index {
            return Err(StepError::LogLost { commit, last_index });
        }
        self.log.commit_to(commit);
        let (term, body) = (self.ballot.term(), Body::HeartbeatResponse { context });
        // A leader that was removed goes when enough of the others have answered. If a crash took
        // the news away again, they would need its vote for ever.
        if self.log.has_conf_change(self.writes.durable().commit, self.log.commit()) {
            self.outbox.send_after_sync(from, term, body);
        } else {
            self.outbox.send(from, term, body);
        }
        Ok(())
    }

    /// Takes a snapshot from the leader, unless the log holds it already.
    pub(crate) fn handle_snapshot(&mut self, from: NodeId, mut snapshot: Snapshot) {
        snapshot.meta.conf.normalize();
        let meta = &snapshot.meta;
        // A second snapshot can wait for the first; and one that does not know this node as a
        // member was not meant for it.
        let is_usable = meta.index > self.log.commit()
            && meta.conf.contains(self.config.id)
            && !self.log.is_installing();
        let (id, taken) = (meta.id(), is_usable && !self.log.match_term(meta.id()));
        if taken {
            self.membership.install(meta.conf.clone());
            self.log.install(snapshot);
            self.notice_members();
        } else if is_usable {
            // The log is there, so the state machine can get there by itself. The snapshot proves
            // only that the entries up to it are committed.
            self.log.commit_to(id.index);
        }
        let commit = self.log.commit();
        self.outbox.notice(Notice::SnapshotReceived { taken, id, commit });
        self.acknowledge(from, commit);
    }

    /// Handles the response to a read request that this node has forwarded.
    pub(crate) fn handle_read_index_response(&mut self, index: Index, context: Bytes) {
        if self.role() == Role::Follower {
            self.outbox.confirm_read(ReadState { index, context });
        }
    }

    /// Enters the first term after the loss of the log, if the message comes from a leader.
    pub(crate) fn begin_refilling(&mut self, known: Term, from: NodeId, term: Term, body: &Body) {
        // A candidate must not learn of this node before it can refuse its vote, and the others
        // have nothing to say to it yet.
        if !matches!(body, Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot(_)) {
            return;
        }
        let term = LostLog::first_term(known, term);
        self.lost_log = LostLog::Refilling;
        self.become_follower(term, NodeId::NONE);
        // The leader believes that this node holds what it acknowledged, and would never send that
        // again. The next one assumes nothing.
        let body = Body::AppendResponse { index: Index::ZERO, reject: None };
        self.outbox.send_after_sync(from, term, body);
    }

    /// Ends the time in which this node gives no vote, if its log is complete again.
    pub(crate) fn end_refilling_if_due(&mut self) {
        let is_durable = self.writes.durable().term == self.ballot.term();
        // An entry of this term comes from a leader that was elected without this node, and stands
        // behind everything that this leader held before.
        let reaches = self.log.term(self.log.persisted()) == Some(self.ballot.term());
        if self.lost_log == LostLog::Refilling && is_durable && reaches && !self.log.is_installing()
        {
            self.lost_log = LostLog::No;
            self.outbox.notice(Notice::Refilled { last: self.log.last() });
        }
    }

    /// Records the members that count now.
    pub(crate) fn notice_members(&mut self) {
        let conf = self.membership.conf();
        let (voters, learners) = (conf.voters.clone(), conf.learners.clone());
        self.outbox.notice(Notice::Configured { voters, learners });
    }

    fn acknowledge(&mut self, to: NodeId, index: Index) {
        let body = Body::AppendResponse { index, reject: None };
        self.outbox.send_after_sync(to, self.ballot.term(), body);
    }
}
