//! The consensus phase of a turn: passes pending requests to Raft, and routes Raft's `Ready` to the
//! WAL, the peers and the apply phase.

use bytes::Bytes;
use quoin_raft::{Body, Entry, Message, NodeId, ProgressState, RaftSnapshot, Ready, SnapshotMeta};
use quoin_store::{Checkpoint, StoredConfState};

use crate::leases::ReadIndexWaiter;
use crate::node::Node;
use crate::received_snapshots::received_id;
use crate::{ClientWaiters, Completion, NodeEvent, RequestFailure, SnapshotToSend, Turn, wire};

impl<C: ClientWaiters> Node<C> {
    /// Passes pending proposals and reads to Raft.
    pub(crate) fn submit_pending(&mut self) {
        self.update_service();

        let leader = self.raft.leader();
        let can_propose = self.leadership.accepts_proposals(leader, self.options.id);
        if self.writes.has_proposals() {
            self.submit_writes(can_propose);
        }

        let led_term = if leader == self.options.id { Some(self.raft.term()) } else { None };
        let propose = |batch: &[Bytes]| can_propose && self.raft.propose(batch.to_vec()).is_ok();
        self.forwarded.offer(self.now, led_term, propose);
        self.propose_for_leases();

        // Start the read round after the lease proposals, so that it can also confirm leadership
        // for the lessor.
        let retry_at = self.now.saturating_add(self.options.read_retry_ticks);
        let retried = self.reads.retry_rounds(self.now, retry_at);
        let started = self.reads.start_round(retry_at);
        for context in retried.into_iter().chain(started) {
            // Without a leader the round is lost; it is retried until its reads expire.
            self.raft.read_index(context).ok();
        }
    }

    /// Proposes the queued writes of this node's clients, unless they must wait.
    fn submit_writes(&mut self, can_propose: bool) {
        // A write of an earlier term may need a retry, which must precede the newer writes.
        if !can_propose || self.writes.may_retry_before(self.raft.term()) {
            self.writes.postpone();
            return;
        }

        let abandoned = self.writes.take_abandoned(C::is_abandoned);
        self.fail_unproposed(abandoned);
        if !self.writes.has_proposals() {
            return;
        }

        // Only this term's leader can append a fenced proposal, which makes a retry safe.
        if self.leadership.accepts_fence(self.raft.leader(), self.options.id) {
            let fence = self.raft.term();
            self.writes.offer(Some(fence), |batch| self.raft.propose_fenced(batch).is_ok());
        } else {
            self.writes.offer(None, |batch| self.raft.propose(batch).is_ok());
        }
    }

    /// Fails writes whose proposals were dropped and can never commit.
    pub(crate) fn fail_unproposed(&mut self, waiters: Vec<C::Write>) {
        for waiter in waiters {
            self.completions.push(Completion::Write(waiter, Err(RequestFailure::NeverProposed)));
        }
    }

    /// Moves Raft's `Ready` into `turn` and returns the committed entries to apply.
    pub(crate) fn consensus_turn(&mut self, turn: &mut Turn<C>) -> Vec<Entry> {
        let ready = self.raft.ready();
        self.check_leader_change(turn);

        // Once the WAL records a checkpoint, the segments before it can be released.
        turn.log.snapshot = self.checkpoints.take_for_log();
        turn.log.release = turn.log.snapshot.as_ref().map(|meta| meta.index);
        turn.log.must_sync = turn.log.snapshot.is_some();

        let Some(mut ready) = ready else {
            self.discard_rejected(turn);
            return Vec::new();
        };
        turn.idle = false;

        // Evaluate this before taking the snapshot out of `ready`.
        if ready.needs_write() {
            turn.log.ready = Some(ready.number);
        }
        if let Some(snapshot) = ready.snapshot.take() {
            self.install(snapshot, ready.number, turn);
        }
        self.discard_rejected(turn);

        let Ready { hard_state, entries, must_sync, is_probe, committed, .. } = ready;
        debug_assert!(entries.is_empty() || must_sync, "appended entries are synced");
        turn.log.hard_state = hard_state;
        turn.log.entries = entries;
        turn.log.must_sync |= must_sync;
        turn.log.is_probe = is_probe;

        // Votes and acknowledgments assert that data is on disk, so they wait for the sync.
        turn.log.messages = ready.messages_after_sync;
        for message in ready.messages {
            self.send(message, turn);
        }
        turn.events.extend(ready.witness.into_iter().map(NodeEvent::Witness));

        // A confirmation that matches no round arrived after that of a retry, or after a timeout.
        for read in ready.read_states {
            if !self.reads.confirm(&read.context, read.index) {
                self.counts.slow_reads += 1;
            }
        }
        committed
    }

    /// Schedules the deletion of received snapshots that Raft did not install.
    fn discard_rejected(&mut self, turn: &mut Turn<C>) {
        turn.log.discard.extend(self.received_snapshots.take_rejected());
        if turn.log.adopt.is_some() || !turn.log.discard.is_empty() {
            self.checkpoints.snapshot_decided();
        }
    }

    /// Emits an event if the leader changed, and retries the reads that the previous leader had not
    /// confirmed.
    fn check_leader_change(&mut self, turn: &mut Turn<C>) {
        let leader = self.raft.leader();
        if !self.leadership.update(leader, self.now) {
            return;
        }
        turn.events.push(NodeEvent::Leader(leader));
        if leader.is_none() {
            // Keep the reads pending: a new leader may be elected before their deadlines.
            return;
        }

        // Lease requests belong on the leader, so their callers must route them again.
        let lost = self.reads.restart(|reader| {
            matches!(reader, ReadIndexWaiter::Client(_) | ReadIndexWaiter::Probe)
        });
        if !lost.is_empty() {
            self.counts.failed_reads += 1;
        }
        for reader in lost {
            self.fail_read(reader, RequestFailure::LeaderChanged);
        }
    }

    /// Queues a message for sending.
    ///
    /// A snapshot message gets the current state, which is never older than the state Raft
    /// requested.
    fn send(&mut self, message: Message, turn: &mut Turn<C>) {
        debug_assert!(
            !matches!(
                message.body,
                Body::VoteResponse { .. } | Body::AppendResponse { reject: None, .. }
            ),
            "votes and acknowledgments wait for the sync"
        );

        let Body::Snapshot(_) = &message.body else {
            turn.messages.push(message);
            return;
        };

        // A later message in this turn may have shown that the follower no longer needs a snapshot.
        let progress = self.raft.status().progress;
        if progress.get(&message.to).is_none_or(|peer| peer.state != ProgressState::Snapshot) {
            return;
        }
        if self.try_backfill(message.to, turn) {
            return;
        }
        // The follower would take over the fault. The next leader sends its own state.
        if self.facts.has_diverged {
            return self.raft.defer_snapshot(message.to);
        }

        let meta = self.snapshot_meta();
        let checkpoint = self.checkpoint_at(&meta);
        self.retention.retain_after(message.to, meta.index, self.now);
        let Message { from, to, term, .. } = message;
        let retained_bytes = self.options.memory.retained_bytes();
        let snapshot = SnapshotToSend { to, retained_bytes, from, term, meta, checkpoint };
        turn.events.push(NodeEvent::SendSnapshot(snapshot));
    }

    /// Captures the applied state with the membership in `meta`, which must describe that state.
    /// Writes nothing to disk.
    pub(crate) fn checkpoint_at(&mut self, meta: &SnapshotMeta) -> Checkpoint {
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let voters = ids(&meta.conf.voters);
        let learners = ids(&meta.conf.learners);
        self.store.checkpoint(StoredConfState { voters, learners })
    }

    /// Replaces the store with a snapshot received from the leader.
    ///
    /// `work` is the number of the Raft `Ready` whose WAL write records the snapshot.
    fn install(&mut self, snapshot: RaftSnapshot, work: u64, turn: &mut Turn<C>) {
        let meta = snapshot.meta;
        let store = self.received_snapshots.install(meta.id(), work);
        assert_eq!(
            meta.index.0,
            store.applied().index,
            "the received store is at the snapshot's index"
        );

        // The snapshot carries the current membership, which supersedes the confirmed senders.
        self.senders.clear();
        self.writes.forget_attempts();
        self.unapplied.clear();

        self.store = store;
        self.store.mark_installed();
        self.raft.set_witness(self.store.membership().witness_record(), wire::decode_conf_change);
        self.store.set_memory_budget(self.options.memory_budget);
        self.retention.clear();
        self.checkpoints.installed(meta.index);

        turn.log.adopt = Some(received_id(&meta));
        turn.log.installed = Some(self.store.view());
        turn.log.snapshot = Some(meta);
        turn.log.must_sync = true;

        turn.view = Some(self.store.view());
        turn.v2.replaced = Some(Box::new(self.store.v2().clone()));
        turn.events.push(NodeEvent::Members);
    }
}
