//! The node, which queues inputs and processes them in turns.
//!
//! A turn has two phases that share only the committed entries. The *consensus phase* passes
//! pending proposals and reads to Raft and takes its `Ready`. The *apply phase* applies committed
//! entries to the store, produces the new view and completes the waiting requests.
//!
//! Invariants:
//! - Replicated state changes only in the apply phase, in log order, once per entry.
//! - A write completes only after its entry is committed and applied. The local disk may not have
//!   it yet; see `unsynced`.
//! - A read completes only after leadership is confirmed by a round that started after the read
//!   arrived.
//! - Every queue of waiters is bounded, and every waiter has a deadline in ticks.
//! - A turn never reads stored values to build a response. The waiter receives what it needs to
//!   build the response itself.

use std::collections::VecDeque;

use bytes::Bytes;
use quoin_api::history::{HistoryClaim, HistoryId};
use quoin_api::replica::is_replica_id;
use quoin_datadir::budget::Demand;
use quoin_raft::{
    Body, Entry, EntryKind, Index, Message, NodeId, Proposal, Raft, Role, SnapshotMeta, StepError,
    Term,
};
use quoin_store::{AppliedEntry, Checkpoint, EntryData, Store, V2Changes, WrittenCheckpoint};

use crate::apply_lag::ApplyLag;
use crate::backlog::Backlog;
use crate::checkpoints::CheckpointScheduler;
use crate::contact::ContactProbes;
use crate::disk_state::DiskState;
use crate::forwarded::{Forwarded, ForwardedBatch};
use crate::housekeeping::Housekeeping;
use crate::leadership::{LeaderLink, Leadership};
use crate::lessor::LeaseClock;
use crate::life::SurveyFacts;
use crate::log_work::{FinishedErasure, PinRequest, RequestedErasure};
use crate::memory::MemoryBudget;
use crate::older_entries::OlderEntries;
use crate::reads::PendingReads;
use crate::received_snapshots::ReceivedSnapshots;
use crate::retention::Retention;
use crate::senders::ConfirmedSenders;
use crate::unwritten::UnwrittenEntries;
use crate::write_stall::WriteStall;
use crate::writes::{ExpiredWrite, PendingWrites, Urgency};
use crate::{
    ClientWaiters, Completion, LogWork, NodeEvent, NodeOptions, NodeStatus, RequestFailure,
    RequestIds, Turn, TurnCounts, wire,
};

use crate::backfill::Backfill;
use crate::leases::{LeaseState, ReadIndexWaiter};

/// Maximum number of pending linearizable reads.
const READS_WAITING_MAX: usize = 256 * 1024;
/// New proposals are rejected while more than this many committed entries are unapplied, as in
/// etcd.
const APPLY_LAG_MAX: u64 = 5000;
/// Apply lag limit for urgent proposals, as with etcd's `PriorityRequest` feature gate.
const URGENT_APPLY_LAG_MAX: u64 = 2 * APPLY_LAG_MAX;

/// One running member of the cluster.
///
/// Each component is defined in its own module, which keeps its fields private.
#[derive(Debug)]
pub struct Node<C: ClientWaiters> {
    pub(crate) options: NodeOptions,
    /// Ticks since the node was created.
    pub(crate) now: u64,
    /// The applied index at the last tick, if that tick left no timer running.
    settled_at: Option<Index>,
    /// Sequence number of the latest durable log work.
    persisted: u64,

    // Replicated state. Only the two phases of a turn modify it.
    pub(crate) raft: Raft,
    pub(crate) store: Store,
    /// At startup, the entries that the store needs before those in Raft's log.
    pub(crate) older_entries: Option<OlderEntries>,
    /// The committed entries that Raft has delivered, and that wait for a later turn.
    pub(crate) unapplied: VecDeque<Entry>,
    /// The entry that is being applied.
    pub(crate) applying: Option<Index>,

    // Pending requests, and results to deliver in the next turn.
    pub(crate) writes: PendingWrites<C::Write>,
    pub(crate) forwarded: Forwarded,
    pub(crate) reads: PendingReads<ReadIndexWaiter<C>>,
    pub(crate) leases: LeaseState<C>,
    pub(crate) completions: Vec<Completion<C>>,

    // State kept about other members.
    pub(crate) leadership: Leadership,
    pub(crate) contact: ContactProbes,
    pub(crate) senders: ConfirmedSenders,
    pub(crate) retention: Retention,
    pub(crate) backfill: Backfill,

    /// Whether the member lost its log and is still recovering it from the leader.
    is_refilling: bool,
    write_stall: WriteStall,
    /// The latest facts from the survey of the peers.
    pub(crate) facts: SurveyFacts,
    pub(crate) disk_state: DiskState,
    pub(crate) unwritten: UnwrittenEntries,
    pub(crate) apply_lag: ApplyLag,

    // Snapshots, checkpoints and background work in the store.
    pub(crate) received_snapshots: ReceivedSnapshots,
    pub(crate) checkpoints: CheckpointScheduler,
    /// A checkpoint that has started, and waits until its last entry is durable.
    pub(crate) unsynced_checkpoint: Option<(SnapshotMeta, Checkpoint)>,
    /// A request that waits for the next batch of log work.
    pin_request: Option<PinRequest>,
    /// Another such request.
    pub(crate) seals_log: bool,
    pub(crate) erasure: Option<RequestedErasure>,
    /// The end of the last erasure, until this turn passes it on.
    pub(crate) erased: Option<FinishedErasure>,
    pub(crate) housekeeping: Housekeeping,

    pub(crate) counts: TurnCounts,
}

impl<C: ClientWaiters> Node<C> {
    /// Creates a node from a restored `raft` instance and the `store` that its log continues.
    #[must_use]
    pub fn new(options: NodeOptions, mut raft: Raft, mut store: Store) -> Self {
        raft.set_witness(store.membership().witness_record(), wire::decode_conf_change);
        raft.set_replica(is_replica_id(options.id.0));
        raft.set_unsynced_bytes_max(options.memory.unsynced_bytes() as u64);
        store.set_memory_budget(options.memory_budget);

        let clock = LeaseClock::new(
            options.tick_ms,
            options.min_lease_ttl_s(),
            options.lease_checkpoint_ticks,
        );
        // A request ID is unique to this member and startup time, so a late confirmation from
        // another member or an earlier run cannot match one of this node's read rounds.
        let first_context = RequestIds::new(options.id, options.start_ms).next();

        Self {
            now: 0,
            settled_at: None,
            persisted: 0,
            is_refilling: raft.is_refilling(),
            write_stall: WriteStall::default(),
            facts: SurveyFacts::default(),
            disk_state: DiskState::default(),
            unwritten: UnwrittenEntries::default(),
            apply_lag: ApplyLag::default(),
            raft,
            older_entries: None,
            unapplied: VecDeque::new(),
            applying: None,
            writes: PendingWrites::new(),
            forwarded: Forwarded::default(),
            reads: PendingReads::new(first_context),
            leases: LeaseState::new(clock),
            completions: Vec::new(),
            leadership: Leadership::new(),
            contact: ContactProbes::default(),
            senders: ConfirmedSenders::default(),
            retention: Retention::new(&options),
            backfill: Backfill::default(),
            received_snapshots: ReceivedSnapshots::default(),
            checkpoints: CheckpointScheduler::new(Index(store.applied().index), &options),
            unsynced_checkpoint: None,
            pin_request: None,
            seals_log: false,
            erasure: None,
            erased: None,
            housekeeping: Housekeeping::default(),
            counts: TurnCounts::default(),
            store,
            options,
        }
    }

    /// Proposes the encoded request `data` with request ID `id`. A later turn returns the result
    /// for `waiter`.
    pub fn propose(&mut self, id: u64, data: Bytes, urgency: Urgency, waiter: C::Write) {
        // Clients are rejected earlier. An urgent write is the member's own, such as for an alarm,
        // and is useful even if the member never learns its outcome.
        if self.service().is_withdrawn() && urgency == Urgency::Normal {
            self.completions.push(Completion::Write(waiter, Err(RequestFailure::Withdrawn)));
            return;
        }

        let apply_lag = self.raft.commit().0.saturating_sub(self.applied().0);
        // If apply falls behind commit, accepting more proposals would grow latency without bound.
        let apply_lag_max = match urgency {
            Urgency::Normal => APPLY_LAG_MAX,
            Urgency::Urgent => URGENT_APPLY_LAG_MAX,
        };
        if self.writes.is_full(data.len(), urgency) || apply_lag > apply_lag_max {
            self.completions.push(Completion::Write(waiter, Err(RequestFailure::Overloaded)));
            return;
        }

        // A request that needs a corrupt value would stop the member when it is applied.
        if let Some(refused) = self.store.reject_if_unreadable(&data) {
            self.completions.push(Completion::Write(waiter, Ok(refused)));
            return;
        }

        let deadline = self.now.saturating_add(self.options.request_timeout_ticks);
        if let Some(old) = self.writes.push(id, data, deadline, waiter) {
            self.completions.push(Completion::Write(old, Err(RequestFailure::Timeout)));
        }
    }

    /// Queues a linearizable read. A later turn completes `waiter` once the read can be served.
    pub fn read(&mut self, waiter: C::Read) {
        if self.service().is_withdrawn() {
            self.completions.push(Completion::Read(waiter, Err(RequestFailure::Withdrawn)));
            return;
        }
        self.push_read(ReadIndexWaiter::Client(waiter));
    }

    /// Queues `reader` for the next read index round, or fails it if too many are waiting.
    pub(crate) fn push_read(&mut self, reader: ReadIndexWaiter<C>) {
        if self.reads.len() >= READS_WAITING_MAX {
            self.fail_read(reader, RequestFailure::Overloaded);
            return;
        }

        let deadline = self.now.saturating_add(self.options.request_timeout_ticks);
        self.reads.push(deadline, reader);
    }

    pub(crate) fn fail_read(&mut self, reader: ReadIndexWaiter<C>, failure: RequestFailure) {
        match reader {
            ReadIndexWaiter::Client(waiter) => {
                self.completions.push(Completion::Read(waiter, Err(failure)))
            }
            ReadIndexWaiter::Lease(_, waiter) => {
                self.completions.push(Completion::Lease(waiter, Err(failure)))
            }
            ReadIndexWaiter::Lessor(term) => self.lessor_unconfirmed(term),
            // Without a leader it cannot catch up, and serves local reads like any other member.
            ReadIndexWaiter::CatchUp => self.disk_state.read_ended(self.raft.leader().is_none()),
            ReadIndexWaiter::Probe => self.contact.fail(),
        }
    }

    /// Processes a message from a peer.
    ///
    /// # Errors
    /// Fails if the message is rejected. After a fatal error the member must stop, because its log
    /// contradicts its earlier votes or acknowledgments. For an unknown sender, ask the other
    /// members whether it belongs to the cluster, and call [`Node::confirm_sender`] if it does.
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        // Check the sender first, because any message with a higher term would depose the leader.
        if !self.senders.accepts(&self.raft, message.from) {
            return Err(StepError::UnknownSender(message.from));
        }
        if matches!(message.body, Body::Snapshot(_)) {
            return Err(StepError::Malformed("a snapshot message without snapshot data"));
        }
        // The forwarding peer may be a newer release or another program, so validate the entries.
        if let Body::Propose { entries } = &message.body
            && !entries.iter().all(can_apply)
        {
            return Err(StepError::Malformed("a proposal that no member could apply"));
        }

        // Buffer the entries and propose them later as this node's own. Raft would drop them while
        // there is no leader, and forwarding could return them to their sender.
        if let Body::Propose { entries } = &message.body
            && (self.raft.role() != Role::Leader || self.raft.is_transferring())
            && entries.iter().all(|entry| entry.kind == EntryKind::Normal)
        {
            let deadline = self.now + 2 * u64::from(self.options.election_ticks);
            let proposals = entries.iter().map(|entry| entry.data.clone()).collect();
            // With a nonzero term, the batch is dropped unless this node leads that term, because
            // its sender then proposes it again.
            self.forwarded.push(ForwardedBatch { proposals, fence: message.term, deadline });
            return Ok(());
        }

        self.apply_lag.observe(&message.body);
        if message.from == self.raft.leader() {
            self.leadership.hear(self.now);
        }

        // The leader sends the entries again, as after a loss.
        let backlog = || self.checkpoints.backlog(&self.store);
        if !self.unwritten.admit(&message.body, backlog) {
            return Ok(());
        }
        self.raft.step(message)
    }

    /// Fits the buffers and the cache into a new budget. The bound on unsynced entries follows with
    /// the next [`Node::set_space`].
    pub fn set_memory(&mut self, memory: MemoryBudget) {
        self.options.memory = memory;
        self.options.memory_budget = memory.cache_bytes();

        self.store.set_memory_budget(memory.cache_bytes());
        self.checkpoints.fit_memory(&self.options);
        self.retention.fit_memory(&self.options);
    }

    /// Reports the memory that the process uses, which bounds the entries that a follower accepts.
    pub fn set_memory_used(&mut self, bytes: usize) {
        self.unwritten.set_free_memory(self.options.memory.receivable_bytes(bytes) as u64);
    }

    /// Processes a snapshot message from the leader.
    ///
    /// `store` must be loaded from the message's [`ReceivedId`](quoin_store::ReceivedId), whose
    /// files are already durable in the data directory. The [`LogWork`] of a later turn either
    /// adopts or discards those files.
    ///
    /// # Errors
    /// See [`Node::step`].
    pub fn step_snapshot(&mut self, message: Message, store: Store) -> Result<(), StepError> {
        if let Body::Snapshot(snapshot) = &message.body {
            self.received_snapshots.push(snapshot.meta.clone(), store);
        }

        // Check the sender only after registering the snapshot, so that the next turn deletes the
        // files of a rejected snapshot.
        if !self.senders.accepts(&self.raft, message.from) {
            return Err(StepError::UnknownSender(message.from));
        }
        self.raft.step(message)
    }

    /// Accepts messages from `sender`, which another member lists but which is not yet in this
    /// node's applied membership.
    pub fn confirm_sender(&mut self, sender: NodeId) {
        self.senders.confirm_sender(sender);
    }

    /// Advances the logical clock by one tick.
    pub fn tick(&mut self) {
        self.now += 1;
        self.raft.tick();
        self.probe_disk();
        self.write_stall.tick(self.applied(), self.raft.last_entry().index);
        self.apply_lag.tick(self.applied(), self.raft.commit());
        self.offer_compaction();
        self.retention.tick(&self.raft, self.applied(), self.now);

        let backlog_factor = self.backlog().factor();
        self.housekeeping.slice(&mut self.store, backlog_factor);
        self.checkpoints.tick(self.now, &self.store, self.housekeeping.is_pending());

        let expires_until = if self.abandons_writes() { u64::MAX } else { self.now };
        while let Some(expired) = self.writes.take_expired(expires_until) {
            let failure = self.timeout_reason(&expired);
            // A proposed write can still be applied, and its audit record needs that outcome.
            if expired.was_proposed
                && let Some(late) = C::late_waiter(expired.id, &expired.waiter)
            {
                self.writes.wait_late(expired.id, late);
            }
            self.completions.push(Completion::Write(expired.waiter, Err(failure)));
        }

        let expired = self.reads.take_expired(self.now);
        if expired.iter().any(|reader| !matches!(reader, ReadIndexWaiter::Probe)) {
            self.counts.slow_reads += 1;
        }
        for reader in expired {
            self.fail_read(reader, RequestFailure::Timeout);
        }

        self.tick_contact();
        self.tick_leases();
        self.settled_at = if self.has_timers() { None } else { Some(self.applied()) };
    }

    /// Returns false if ticks have no effect until the next input, so that the caller may skip
    /// them. Only a cluster's sole member gets there.
    pub fn needs_ticks(&self) -> bool {
        self.settled_at != Some(self.applied()) || self.has_timers()
    }

    /// Returns true if anything depends on ticks. That is always so with peers, which need
    /// heartbeats and elections.
    fn has_timers(&self) -> bool {
        !self.is_sole_and_current()
            || self.raft.last_entry().index > self.applied()
            || self.writes.waiting() > 0
            || self.reads.len() > 0
            || self.disk_state.obstacle().is_some()
            || self.store.has_leases()
            || self.housekeeping.is_pending()
            || self.checkpoints.has_timers()
            || self.erasure.is_some()
    }

    /// Classifies a write that timed out. The distinction matters to clients: a write that was
    /// never proposed is safe to retry, while any other may still be applied.
    fn timeout_reason(&self, expired: &ExpiredWrite<C::Write>) -> RequestFailure {
        let started_at = self.now.saturating_sub(self.options.request_timeout_ticks);
        let election_ticks = u64::from(self.options.election_ticks);
        if !expired.was_proposed {
            RequestFailure::NeverProposed
        } else if self.leadership.changed_after(started_at, 2 * election_ticks) {
            RequestFailure::LeaderFailed
        } else {
            RequestFailure::Timeout
        }
    }

    /// Records that all log work up to sequence number `ready` is durable. Idempotent.
    pub fn persisted(&mut self, ready: u64) {
        if ready <= self.persisted {
            return;
        }

        self.persisted = ready;
        self.raft.persisted(ready);
        self.unwritten.persisted(ready);
        self.received_snapshots.persisted(ready);
    }

    /// Reports that the transport cannot deliver messages to `peer`.
    pub fn report_unreachable(&mut self, peer: NodeId) {
        self.raft.report_unreachable(peer);
    }

    /// Reports evidence that the process of `peer` is gone. See [`Raft::report_down`].
    pub fn report_down(&mut self, peer: NodeId) {
        self.raft.report_down(peer);
    }

    /// Records the state of the connection to a remote leader. The node holds proposals while it is
    /// down, because they would be lost.
    pub fn set_leader_link(&mut self, link: LeaderLink) {
        self.leadership.set_link(link);
    }

    /// Reports that a snapshot transfer to `peer` finished, successfully if `ok` is true.
    pub fn report_snapshot(&mut self, peer: NodeId, ok: bool) {
        self.raft.report_snapshot(peer, ok);
    }

    /// Reports that a checkpoint is durable and may be recorded in the WAL at once, or that writing
    /// it failed (`None`).
    pub fn checkpointed(&mut self, written: Option<(SnapshotMeta, WrittenCheckpoint)>) {
        let (meta, written) = written.unzip();
        self.install_checkpoint(written);
        if let Some(meta) = meta {
            self.checkpoints.announce(meta);
        }
    }

    /// Like [`Self::checkpointed`], for a checkpoint that is recorded later.
    pub(crate) fn install_checkpoint(&mut self, written: Option<WrittenCheckpoint>) {
        let index_bytes = written.as_ref().map(|written| written.index_bytes);
        self.checkpoints.finished(self.now, index_bytes);

        if let Some(written) = written {
            if written.is_collection_blocked {
                self.checkpoints.collection_blocked();
            }
            self.housekeeping.mark_pending();
            self.store.install_checkpoint(written);
        }
    }

    /// Starts or stops retaining extra WAL segments, from which corrupt store files may be
    /// salvaged. Takes effect with the next batch of log work.
    pub fn pin_log(&mut self, pins: bool) {
        self.pin_request = Some(if pins { PinRequest::Start } else { PinRequest::Cancel });
    }

    /// Schedules a checkpoint that replaces the index files with the index in memory, because a
    /// file is corrupt.
    pub fn repair_checkpoint(&mut self) {
        self.checkpoints.request_repair(&self.store);
    }

    /// Returns true if entries or background work need another turn even without new input.
    pub fn wants_turn(&self) -> bool {
        !self.unapplied.is_empty() || self.housekeeping.is_pending()
    }

    /// Starts an election without waiting for the election timeout.
    pub fn campaign(&mut self) {
        self.raft.campaign();
    }

    /// Advances the election timer by `ticks`, up to one election timeout. Does nothing if a leader
    /// is known.
    pub fn advance_election_timer(&mut self, ticks: u32) {
        for _ in 0..ticks.min(self.options.election_ticks) {
            // Extra ticks must not time out a known leader or a campaign in progress.
            if !self.raft.leader().is_none() || self.raft.role() != Role::Follower {
                return;
            }
            self.raft.tick();
        }
    }

    /// Asks Raft to transfer leadership to the member `to`.
    pub fn transfer_leader(&mut self, to: NodeId) {
        self.raft.transfer_leader(to);
    }

    /// Fails all pending requests with `RequestFailure::Stopped` and returns all undelivered
    /// results. Call this at shutdown.
    pub fn stop(&mut self) -> Vec<Completion<C>> {
        for reader in self.reads.take_all() {
            self.fail_read(reader, RequestFailure::Stopped);
        }

        let mut completions = std::mem::take(&mut self.completions);
        for waiter in self.writes.drain() {
            completions.push(Completion::Write(waiter, Err(RequestFailure::Stopped)));
        }
        completions.extend(self.leases.fail_all(RequestFailure::Stopped));
        completions
    }

    /// Returns the node's current Raft status.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        NodeStatus {
            term: self.raft.term(),
            leader: self.raft.leader(),
            has_heard_leader: self
                .leadership
                .has_heard_within(self.options.election_ticks, self.now),
            commit: self.raft.commit(),
            applied: self.applied(),
            durable_entry: self.raft.durable_entry(),
            is_leader: self.raft.role() == Role::Leader,
            has_had_leader: self.leadership.has_had_leader(),
            service: self.service(),
            contact: self.contact.contact(self.now, &self.options),
            is_write_stalled: self
                .write_stall
                .has_lasted(self.applied(), self.options.request_timeout_ticks),
            disk: self.disk_pace(),
            full_voter: self.raft.full_voter(),
            is_sole_and_current: self.is_sole_and_current(),
        }
    }

    /// Returns true if this is the only member and its state is linearizable without a read index.
    ///
    /// The turn that applies a member's addition makes this false, and only later turns send
    /// messages to the new member.
    fn is_sole_and_current(&self) -> bool {
        let conf = self.raft.conf();
        let commit = self.raft.commit();
        // A learner may apply a write, and respond to its client, before the leader does.
        conf.voters == [self.options.id]
            && conf.learners.is_empty()
            && self.raft.role() == Role::Leader
            // After a restart or an election, the commit index may lag behind acknowledged writes.
            && self.raft.term_at(commit) == Some(self.raft.term())
            // A member that was just removed may have applied entries after its removal.
            && self.applied() == commit
    }

    /// Returns the history that the transport must check before it sends a turn's messages.
    ///
    /// A history ID distinguishes clusters that share a cluster ID but were founded or restored
    /// separately. The first request in the log determines its name.
    #[must_use]
    pub fn history_claim(&self) -> HistoryClaim {
        // An empty log is the start of every history.
        if self.raft.last_entry().index == Index::ZERO {
            return HistoryId::UNKNOWN.into();
        }

        let applied = self.store.history_id();
        if !self.store.awaits_history_name() || self.raft.role() != Role::Leader {
            return applied.into();
        }

        // A leader has every committed entry. So a peer that already has a name shares this history
        // only if the first request in this log gives that name.
        let entries = self.raft.entries_from(self.applied().next(), u64::MAX);
        let requests = entries.into_iter().filter(|entry| entry.kind == EntryKind::Normal);
        let first = requests.map(|entry| entry.data).find(|data| !data.is_empty());
        HistoryClaim { applied, current: self.store.history_id_after(&first.unwrap_or_default()) }
    }

    /// Returns the store's unflushed bytes and the thresholds that apply to them.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        self.checkpoints.backlog(&self.store)
    }

    /// Returns the disk space that the store needs. The cost grows with the number of segments.
    #[must_use]
    pub fn disk_demand(&self) -> Demand {
        self.checkpoints.demand(&self.store)
    }

    /// Returns the settings.
    #[must_use]
    pub fn options(&self) -> &NodeOptions {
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

    /// Returns the snapshot metadata for the currently applied state.
    pub(crate) fn snapshot_meta(&self) -> SnapshotMeta {
        let AppliedEntry { index, term } = self.store.applied();
        SnapshotMeta { index: Index(index), term: Term(term), conf: self.raft.conf().clone() }
    }

    pub(crate) fn applied(&self) -> Index {
        Index(self.store.applied().index)
    }

    /// Runs one turn and returns its effects. After any input, call this until it returns an idle
    /// turn.
    ///
    /// A turn passes the pending requests to Raft, takes its `Ready` and applies committed entries.
    pub fn turn(&mut self) -> Turn<C> {
        self.turn_while(|| true)
    }

    /// Like [`Self::turn`], but leaves the remaining entries to the next turn once `has_time`
    /// returns false. It is asked after each entry.
    pub fn turn_while(&mut self, has_time: impl FnMut() -> bool) -> Turn<C> {
        let mut turn = Turn {
            messages: Vec::new(),
            log: LogWork::default(),
            pre_compaction_views: Vec::new(),
            view: None,
            completions: std::mem::take(&mut self.completions),
            events: Vec::new(),
            fatal: None,
            v2: V2Changes::default(),
            notices: Vec::new(),
            status: NodeStatus::default(),
            counts: TurnCounts::default(),
            idle: true,
        };

        if self.is_reading_log() {
            self.replay_turn(&mut turn);
        } else {
            self.submit_pending();
            let committed = self.consensus_turn(&mut turn);
            self.unwritten.write_started(turn.log.ready);

            // A leader first sends the new commit index. If an entry takes longer than an
            // election timeout, they are then busy with it as well, and do not miss the heartbeats.
            let is_announcing = self.unapplied.is_empty()
                && self.raft.role() == Role::Leader
                && !turn.messages.is_empty();
            let count_max = if is_announcing { 0 } else { usize::MAX };
            self.unapplied.extend(committed);
            self.apply_turn(count_max, has_time, &mut turn);
        }

        turn.log.erased = self.erased.take();
        // An empty batch never reaches the WAL, and releases nothing.
        if !turn.log.is_empty() {
            turn.log.pin_request = self.pin_request.take();
            turn.log.seals = std::mem::take(&mut self.seals_log);
        }

        turn.completions.append(&mut self.completions);
        turn.notices = self.raft.take_notices();
        if self.is_refilling && !self.raft.is_refilling() {
            self.is_refilling = false;
            turn.events.push(NodeEvent::Refilled);
        }
        turn.counts = std::mem::take(&mut self.counts);
        turn.counts.store = self.store.take_tally();
        let is_view_stale = self.housekeeping.take_stale_view();
        if is_view_stale && turn.view.is_none() {
            turn.view = Some(self.store.view());
        }

        turn.status = self.status();
        turn.idle &= turn.completions.is_empty() && turn.events.is_empty() && turn.fatal.is_none();
        turn
    }
}

/// Returns true if the store could apply this proposal once it is committed.
fn can_apply(proposal: &Proposal) -> bool {
    let data = &proposal.data;
    match proposal.kind {
        EntryKind::Normal => Store::can_apply(EntryData::Normal(data)),
        EntryKind::ConfChange => Store::can_apply(EntryData::ConfChange(data)),
        EntryKind::ConfChangeV2 => false,
    }
}
