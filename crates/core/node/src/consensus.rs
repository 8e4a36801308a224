//! The first half of a turn: what waits goes to Raft, and what Raft has ready goes to the log, to
//! peers and to the second half.

use quoin_raft::{Body, Entry, Message, NodeId, ProgressState, Ready, Snapshot, SnapshotMeta};
use quoin_store::{Checkpoint, ConfState};

use crate::node::Node;
use crate::received_snapshots::received_id;
use crate::{Clients, Event, Failure, Turn};

impl<C: Clients> Node<C> {
    /// Hands waiting proposals and reads to Raft.
    pub(crate) fn hand_over(&mut self) {
        let leader = self.raft.leader();
        let can_propose = self.leadership.takes_proposals(leader, self.options.id);
        // Records that are in no file are in memory, and clients can write faster than checkpoints
        // can.
        let is_held = self.writes.has_proposals() && self.backlog().holds_back();
        self.counts.held_turns += u64::from(is_held);
        if self.writes.has_proposals() && can_propose && !is_held {
            self.writes.offer(|batch| self.raft.propose(batch).is_ok());
        }
        let raft = &mut self.raft;
        self.forwarded.offer(self.now, |batch| can_propose && raft.propose(batch.to_vec()).is_ok());
        self.propose_for_leases();
        // After the lessor, which may have asked for a confirmation that the same round can give.
        let retry_at = self.now + self.options.read_retry_ticks;
        let retried = self.reads.retry_rounds(self.now, retry_at);
        let started = self.reads.start_round(retry_at);
        for context in retried.into_iter().chain(started) {
            // Without a leader the round is lost; it is retried until its reads expire.
            self.raft.read_index(context).ok();
        }
    }

    /// Takes what Raft has ready. Returns the entries to apply.
    pub(crate) fn consensus_turn(&mut self, turn: &mut Turn<C>) -> Vec<Entry> {
        let ready = self.raft.ready();
        self.note_leader(turn);
        // The log may begin after a checkpoint once it names it, and gives up its older segments
        // then.
        turn.log.snapshot = self.checkpoints.take_for_log();
        turn.log.release = turn.log.snapshot.as_ref().map(|meta| meta.index);
        turn.log.must_sync = turn.log.snapshot.is_some();
        let Some(mut ready) = ready else {
            self.discard_refused(turn);
            return Vec::new();
        };
        turn.idle = false;
        // Asked before parts of it are taken out.
        let writes = ready.needs_write();
        if let Some(snapshot) = ready.snapshot.take() {
            self.install(snapshot, ready.number, turn);
        }
        self.discard_refused(turn);
        let Ready { number, hard_state, entries, must_sync, committed, .. } = ready;
        turn.log.ready = writes.then_some(number);
        turn.log.hard_state = hard_state;
        turn.log.entries = entries;
        turn.log.must_sync |= must_sync;
        // Votes and acknowledgements go with the work: they are promises about bytes on disk.
        turn.log.messages = ready.messages_after_sync;
        for message in ready.messages {
            self.send(message, turn);
        }
        // A confirmation that no round waits for is one that came too late.
        for read in ready.read_states {
            let known = self.reads.confirm(&read.context, read.index);
            self.counts.slow_reads += u64::from(!known);
        }
        committed
    }

    /// Has the received snapshots removed that consensus did not install.
    fn discard_refused(&mut self, turn: &mut Turn<C>) {
        turn.log.discard.extend(self.received_snapshots.refuse_rest());
        if turn.log.adopt.is_some() || !turn.log.discard.is_empty() {
            self.checkpoints.snapshot_decided();
        }
    }

    /// Tells the outside of another leader, and the reads that the one before can confirm no more.
    fn note_leader(&mut self, turn: &mut Turn<C>) {
        let leader = self.raft.leader();
        if !self.leadership.update(leader, self.now) {
            return;
        }
        turn.events.push(Event::Leader(leader));
        if leader.is_none() {
            // The next one may come before the deadline of any read.
            return;
        }
        let lost = self.reads.take_unconfirmed();
        self.counts.failed_reads += u64::from(!lost.is_empty());
        for reader in lost {
            self.fail_read(reader, Failure::LeaderChanged);
        }
    }

    /// A snapshot message takes the state as of now, which is never older than what Raft asked for.
    /// Its data are the v2 store and in it the members, which etcd before 3.8 wants to read, and
    /// etcd 3.5 believes.
    fn send(&mut self, message: Message, turn: &mut Turn<C>) {
        let Body::Snapshot(_) = &message.body else {
            turn.messages.push(message);
            return;
        };
        // Another message of the same turn may have shown that the receiver has what it needs. The
        // whole state would be on its way for nothing.
        let progress = self.raft.status().progress;
        if progress.get(&message.to).is_none_or(|peer| peer.state != ProgressState::Snapshot) {
            return;
        }
        if self.try_backfill(message.to, turn) {
            return;
        }
        let meta = self.snapshot_meta();
        let checkpoint = self.checkpoint_at(&meta);
        let data = checkpoint.snap_file().v2_store;
        self.retention.hold_after(message.to, meta.index, self.now);
        let body = Body::Snapshot(Snapshot { meta, data });
        turn.events.push(Event::SendSnapshot(Message { body, ..message }, checkpoint));
    }

    pub(crate) fn checkpoint_at(&mut self, meta: &SnapshotMeta) -> Checkpoint {
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let (voters, learners) = (ids(&meta.conf.voters), ids(&meta.conf.learners));
        self.store.checkpoint(ConfState { voters, learners })
    }

    /// Replaces the state with the one that came from the leader.
    fn install(&mut self, snapshot: Snapshot, work: u64, turn: &mut Turn<C>) {
        let meta = snapshot.meta;
        let store = self.received_snapshots.install(meta.id(), work);
        assert_eq!(meta.index.0, store.applied().0, "the state stands at its snapshot's index");
        // The state says who the members are, so nobody needs to be confirmed.
        self.senders.clear();
        self.store = store;
        self.store.set_memory_budget(self.options.memory_budget);
        self.retention.clear();
        self.checkpoints.installed(meta.index);
        turn.log.adopt = Some(received_id(&meta));
        turn.log.snapshot = Some(meta);
        turn.log.must_sync = true;
        turn.view = Some(self.store.view());
        turn.v2.replaced = Some(Box::new(self.store.v2().clone()));
        turn.events.push(Event::Members);
    }
}
