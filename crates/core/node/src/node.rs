//! The node: inputs queue up, a turn answers them.
//!
//! A turn has two halves that share no state but the committed entries. The *consensus turn* hands
//! waiting proposals and reads to Raft and takes its `Ready`. The *apply turn* runs committed
//! entries through the store, publishes the view and answers who waited for them.
//!
//! Invariants:
//! - Replicated state changes only in the apply turn, in log order, each entry once.
//! - A client is answered about a write only after the entry is committed, durable here and
//!   applied; about a read only after leadership was confirmed for a round begun after it came.
//! - Everything that waits is bounded in number and has a deadline in ticks.
//! - A turn makes no reply that reads what is stored: who waits for it gets what it needs to make
//!   it.

use bytes::Bytes;
use quoin_raft::{
    Body, EntryKind, Index, Message, NodeId, Proposal, Raft, Role, SnapshotMeta, StepError, Term,
};
use quoin_store::{EntryData, Store, V2Changes, Written};

use crate::checkpoints::{Backlog, Checkpoints};
use crate::forwarded::Forwarded;
use crate::leadership::Leadership;
use crate::lessor::Clock;
use crate::reads::Reads;
use crate::received_snapshots::ReceivedSnapshots;
use crate::retention::Retention;
use crate::senders::Senders;
use crate::upkeep::Upkeep;
use crate::writes::{Expired, Urgency, Writes};
use crate::{Answer, Clients, Counts, Event, Failure, LogWork, Options, RequestIds, Status, Turn};

use crate::backfill::Backfill;
use crate::leases::{Leases, Reader};

/// Reads that may wait for a confirmation.
const READS_WAITING_MAX: usize = 256 * 1024;
/// Entries that may be committed and not applied before new proposals are refused, as in etcd.
const APPLY_LAG_MAX: u64 = 5000;
/// The same for urgent ones, as in etcd with its gate `PriorityRequest`.
const URGENT_APPLY_LAG_MAX: u64 = 2 * APPLY_LAG_MAX;

/// One member of the cluster.
///
/// Each field has a module of its own that alone can write what is in it.
#[derive(Debug)]
pub struct Node<C: Clients> {
    pub(crate) options: Options,
    /// Ticks since the node began.
    pub(crate) now: u64,
    /// The last work for the log that is durable.
    persisted: u64,

    // What is replicated. Only the two halves of a turn change it.
    pub(crate) raft: Raft,
    pub(crate) store: Store,

    // Who waits, and what they are told with the next turn.
    pub(crate) writes: Writes<C::Write>,
    pub(crate) forwarded: Forwarded,
    pub(crate) reads: Reads<Reader<C>>,
    pub(crate) leases: Leases<C>,
    pub(crate) answers: Vec<Answer<C>>,

    // What is known of other members.
    pub(crate) leadership: Leadership,
    pub(crate) senders: Senders,
    pub(crate) retention: Retention,
    pub(crate) backfill: Backfill,

    /// Whether the log was lost and is not there again.
    is_refilling: bool,

    // What becomes of the state in files.
    pub(crate) received_snapshots: ReceivedSnapshots,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) upkeep: Upkeep,

    pub(crate) counts: Counts,
}

impl<C: Clients> Node<C> {
    /// Returns a node that stands at `store` and continues with what Raft restored.
    #[must_use]
    pub fn new(options: Options, raft: Raft, mut store: Store) -> Self {
        store.set_memory_budget(options.memory_budget);
        let clock =
            Clock::new(options.tick_ms, options.min_lease_ttl_s(), options.lease_checkpoint_ticks);
        // No other life of any member begins its rounds of reads with this ID, so a late
        // confirmation of theirs can never be taken for one of ours.
        let first_context = RequestIds::new(options.id, options.start_ms).next();
        Self {
            now: 0,
            persisted: 0,
            is_refilling: raft.is_refilling(),
            raft,
            writes: Writes::new(),
            forwarded: Forwarded::default(),
            reads: Reads::new(first_context),
            leases: Leases::new(clock),
            answers: Vec::new(),
            leadership: Leadership::new(),
            senders: Senders::default(),
            retention: Retention::new(options.catchup_entries, options.tick_ms),
            backfill: Backfill::default(),
            received_snapshots: ReceivedSnapshots::default(),
            checkpoints: Checkpoints::new(Index(store.applied().0), &options),
            upkeep: Upkeep::default(),
            counts: Counts::default(),
            store,
            options,
        }
    }

    /// Proposes an encoded request with this request ID; `waiter` gets the answer.
    pub fn propose(&mut self, id: u64, data: Bytes, urgency: Urgency, waiter: C::Write) {
        let behind = self.raft.commit().0.saturating_sub(self.applied().0);
        // A member that applies more slowly than the cluster commits would answer ever later.
        let behind_max = match urgency {
            Urgency::Usual => APPLY_LAG_MAX,
            Urgency::Urgent => URGENT_APPLY_LAG_MAX,
        };
        if self.writes.is_full(data.len(), urgency) || behind > behind_max {
            self.answers.push(Answer::Write(waiter, Err(Failure::Overloaded)));
            return;
        }
        if let Some(refused) = self.store.refuse_unreadable(&data) {
            self.answers.push(Answer::Write(waiter, Ok(refused)));
            return;
        }
        let deadline = self.now.saturating_add(self.options.request_timeout_ticks);
        if let Some(old) = self.writes.push(id, data, deadline, waiter) {
            self.answers.push(Answer::Write(old, Err(Failure::Timeout)));
        }
    }

    /// Asks for the permission of a linearizable read.
    pub fn read(&mut self, waiter: C::Read) {
        self.push_read(Reader::Client(waiter));
    }

    pub(crate) fn push_read(&mut self, reader: Reader<C>) {
        if self.reads.len() >= READS_WAITING_MAX {
            self.fail_read(reader, Failure::Overloaded);
            return;
        }
        let deadline = self.now.saturating_add(self.options.request_timeout_ticks);
        self.reads.push(deadline, reader);
    }

    pub(crate) fn fail_read(&mut self, reader: Reader<C>, failure: Failure) {
        match reader {
            Reader::Client(waiter) => self.answers.push(Answer::Read(waiter, Err(failure))),
            Reader::Lease(_, waiter) => self.answers.push(Answer::Lease(waiter, Err(failure))),
            Reader::Lessor(term) => self.lessor_unconfirmed(term),
        }
    }

    /// Takes a message from a peer.
    ///
    /// # Errors
    /// If the message was refused. If the error is fatal, this member must stop: its log is not
    /// the one it voted and acknowledged with. If the sender is unknown, ask the members whether it
    /// is one, and [`Node::confirm_sender`] for it.
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        // Before anything else looks at it: a message of a later term would depose the leader.
        if !self.senders.knows(&self.raft, message.from) {
            return Err(StepError::UnknownSender(message.from));
        }
        if matches!(message.body, Body::Snapshot(_)) {
            return Err(StepError::Malformed("a snapshot message without the state"));
        }
        // Who forwards it may be another program than it says, or a later release.
        if let Body::Propose { entries } = &message.body
            && !entries.iter().all(can_apply)
        {
            return Err(StepError::Malformed("a proposal that no member could apply"));
        }
        // A follower proposes them as its own: Raft would forward them under their sender's ID,
        // and the sender rejects that if it has become the leader.
        if let Body::Propose { entries } = &message.body
            && (self.raft.role() != Role::Leader || self.raft.is_transferring())
            && entries.iter().all(|entry| entry.kind == EntryKind::Normal)
        {
            let deadline = self.now + 2 * u64::from(self.options.election_ticks);
            self.forwarded.push(entries.iter().map(|entry| entry.data.clone()).collect(), deadline);
            return Ok(());
        }
        self.raft.step(message)
    }

    /// Takes a state from the leader, with the message that announced it. `store` was read from the
    /// [`ReceivedId`](quoin_store::ReceivedId) of that message, which is durable in the data-dir.
    /// One of the next turns says in its [`LogWork`] whether that is to be adopted or discarded.
    ///
    /// # Errors
    /// As [`Node::step`].
    pub fn step_snapshot(&mut self, message: Message, store: Store) -> Result<(), StepError> {
        if let Body::Snapshot(snapshot) = &message.body {
            self.received_snapshots.push(snapshot.meta.clone(), store);
        }
        // Its files lie beside the checkpoints already. The next turn finds that consensus did not
        // take it, and has them removed.
        if !self.senders.knows(&self.raft, message.from) {
            return Err(StepError::UnknownSender(message.from));
        }
        self.raft.step(message)
    }

    /// Listens to a sender that is no member as far as this node has applied its log, because a
    /// member lists it as one.
    pub fn confirm_sender(&mut self, sender: NodeId) {
        self.senders.confirm_sender(sender);
    }

    /// Moves time on by one tick.
    pub fn tick(&mut self) {
        self.now += 1;
        self.raft.tick();
        self.retention.tick(&self.raft, self.applied(), self.now);
        self.upkeep.tick();
        let backlog_factor = self.backlog().factor();
        self.upkeep.slice(&mut self.store, backlog_factor);
        self.checkpoints.tick(self.now, &self.store, self.upkeep.is_under_way());
        while let Some(expired) = self.writes.take_expired(self.now) {
            let failure = self.reason_of(&expired);
            if expired.was_proposed
                && let Some(late) = C::late_waiter(expired.id, &expired.waiter)
            {
                self.writes.wait_late(expired.id, late);
            }
            self.answers.push(Answer::Write(expired.waiter, Err(failure)));
        }
        let expired = self.reads.take_expired(self.now);
        self.counts.slow_reads += u64::from(!expired.is_empty());
        for reader in expired {
            self.fail_read(reader, Failure::Timeout);
        }
        self.tick_leases();
    }

    /// Returns why a write was not applied before its deadline. Clients repeat what was never
    /// proposed without a second thought, and look first where the entry may be in the log.
    fn reason_of(&self, expired: &Expired<C::Write>) -> Failure {
        let begun = self.now.saturating_sub(self.options.request_timeout_ticks);
        let election_ticks = u64::from(self.options.election_ticks);
        if !expired.was_proposed {
            Failure::NeverProposed
        } else if self.leadership.came_after(begun, 2 * election_ticks) {
            Failure::LeaderFailed
        } else {
            Failure::Timeout
        }
    }

    /// Takes note that the log is durable up to the work with this number. That may be said again.
    pub fn persisted(&mut self, ready: u64) {
        if ready <= self.persisted {
            return;
        }
        self.persisted = ready;
        self.raft.persisted(ready);
        self.received_snapshots.persisted(ready);
    }

    /// Takes note that messages to a peer are being lost.
    pub fn report_unreachable(&mut self, peer: NodeId) {
        self.raft.report_unreachable(peer);
    }

    /// Takes note whether the leader, if it is another member, can be reached. Proposals wait
    /// while it cannot: one that is sent to a dead leader is lost until its deadline.
    pub fn set_leader_reachable(&mut self, reachable: bool) {
        self.leadership.set_reachable(reachable);
    }

    /// Takes note that sending a snapshot has ended.
    pub fn report_snapshot(&mut self, peer: NodeId, ok: bool) {
        self.raft.report_snapshot(peer, ok);
    }

    /// Takes note that a checkpoint is durable, or that it could not be written.
    pub fn checkpointed(&mut self, written: Option<(SnapshotMeta, Written)>) {
        let index_bytes = written.as_ref().map(|(_, written)| written.index_bytes);
        self.checkpoints.ended(self.now, index_bytes);
        if let Some((meta, written)) = written {
            self.upkeep.begin();
            self.store.placed(written);
            self.checkpoints.announce(meta);
        }
    }

    /// Returns true if the next turn has something to do even if nothing comes in.
    pub fn wants_turn(&self) -> bool {
        self.upkeep.wants_turn()
    }

    /// Campaigns now, without waiting for the election timeout.
    pub fn campaign(&mut self) {
        self.raft.campaign();
    }

    /// Lets an election come as if so many ticks, at most one timeout, had passed in silence. Does
    /// nothing where a leader is known.
    pub fn hasten_election(&mut self, ticks: u32) {
        for _ in 0..ticks.min(self.options.election_ticks) {
            // Ticks of silence mean nothing once somebody is heard, and must not count against him.
            if !self.raft.leader().is_none() || self.raft.role() != Role::Follower {
                return;
            }
            self.raft.tick();
        }
    }

    /// Moves leadership to another member, if this one leads.
    pub fn transfer_leader(&mut self, to: NodeId) {
        self.raft.transfer_leader(to);
    }

    /// Fails everyone who waits: the node stops.
    pub fn stop(&mut self) -> Vec<Answer<C>> {
        for reader in self.reads.take_all() {
            self.fail_read(reader, Failure::Stopped);
        }
        let mut answers = std::mem::take(&mut self.answers);
        let writes = self.writes.drain();
        answers.extend(writes.map(|waiter| Answer::Write(waiter, Err(Failure::Stopped))));
        answers.extend(self.leases.fail_all(Failure::Stopped));
        answers
    }

    /// Returns what this node knows of its cluster.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            term: self.raft.term(),
            leader: self.raft.leader(),
            commit: self.raft.commit(),
            applied: self.applied(),
            is_leader: self.raft.role() == Role::Leader,
            is_refilling: self.raft.is_refilling(),
        }
    }

    /// Returns what waits to be put into files.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        self.checkpoints.backlog(&self.store)
    }

    /// Returns the settings.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Returns the consensus core, for inspection.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns the state machine, for inspection.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns what a snapshot of the present state says of itself.
    pub(crate) fn snapshot_meta(&self) -> SnapshotMeta {
        let (index, term) = self.store.applied();
        SnapshotMeta { index: Index(index), term: Term(term), conf: self.raft.conf().clone() }
    }

    pub(crate) fn applied(&self) -> Index {
        Index(self.store.applied().0)
    }

    /// Runs one turn. Call it after inputs until it comes back idle.
    pub fn turn(&mut self) -> Turn<C> {
        let mut turn = Turn {
            messages: Vec::new(),
            log: LogWork::default(),
            passed: Vec::new(),
            view: None,
            answers: std::mem::take(&mut self.answers),
            events: Vec::new(),
            fatal: None,
            v2: V2Changes::default(),
            notices: Vec::new(),
            status: Status::default(),
            counts: Counts::default(),
            idle: true,
        };
        self.hand_over();
        let committed = self.consensus_turn(&mut turn);
        self.apply_turn(committed, &mut turn);
        turn.answers.append(&mut self.answers);
        turn.notices = self.raft.take_notices();
        if self.is_refilling && !self.raft.is_refilling() {
            self.is_refilling = false;
            turn.events.push(Event::Refilled);
        }
        turn.counts = Counts { store: self.store.take_tally(), ..std::mem::take(&mut self.counts) };
        if self.upkeep.take_stale_view() && turn.view.is_none() {
            turn.view = Some(self.store.view());
        }
        turn.status = self.status();
        turn.idle &= turn.answers.is_empty() && turn.events.is_empty() && turn.fatal.is_none();
        turn
    }
}

/// Whether a proposal can be applied when it comes back as an entry.
fn can_apply(proposal: &Proposal) -> bool {
    let data = &proposal.data;
    match proposal.kind {
        EntryKind::Normal => Store::can_apply(EntryData::Normal(data)),
        EntryKind::ConfChange => Store::can_apply(EntryData::ConfChange(data)),
        EntryKind::ConfChangeV2 => false,
    }
}
