//! The apply phase of a turn: applies committed entries to the store and completes waiting
//! requests.

use std::cell::LazyCell;

use quoin_api::raftpb::{ConfChange, ConfChangeType};
use quoin_datadir::FORCED_REQUEST_ID;
use quoin_raft::{ConfChangeKind, Entry, EntryKind, Index, Term};
use quoin_store::{EntryData, HistoryChange, V2Changes, Witness};

use crate::leases::{LeaseCall, ReadIndexWaiter, changing_leases};
use crate::node::Node;
use crate::{ClientWaiters, Completion, NodeEvent, NodeFatal, RetiredRecord, Turn, wire};

impl<C: ClientWaiters> Node<C> {
    /// Applies up to `count_max` committed entries in order while it `has_time`, then completes the
    /// writes and reads that waited for them.
    pub(crate) fn apply_turn(
        &mut self,
        count_max: usize,
        mut has_time: impl FnMut() -> bool,
        turn: &mut Turn<C>,
    ) {
        let count = self.unapplied.len().min(count_max);
        let has_entries = count > 0;
        // Reserve up front: repeated reallocation costs more than building the results.
        turn.completions.reserve(count.min(self.writes.waiting()));
        let mut is_out_of_time = false;
        for _ in 0..count {
            let entry = self.unapplied.pop_front().expect("the entries were counted");
            self.applying = Some(entry.index);
            let applied = self.apply(&entry, turn);
            if let Err(reason) = applied {
                // Apply nothing further. The member stops.
                turn.fatal = Some(NodeFatal::Apply(reason));
                return;
            }
            self.applying = None;
            self.retention.applied(entry.data.len());
            self.counts.applied += 1;

            is_out_of_time = !has_time();
            if is_out_of_time {
                break;
            }
        }
        turn.idle &= self.unapplied.is_empty();

        let applied = self.applied();
        if has_entries {
            // Collect changes once per turn, so that readers and watchers are woken only once.
            turn.pre_compaction_views.extend(self.store.take_pre_compaction_views());
            let V2Changes { replaced, notices } = self.store.take_v2_changes();
            if replaced.is_some() {
                turn.v2.replaced = replaced;
            }
            turn.v2.notices.extend(notices);
            turn.events.extend(self.store.take_auth_changes().into_iter().map(NodeEvent::Auth));

            // Collect garbage at the rate at which applying entries creates it.
            let backlog_factor = self.backlog().factor();
            self.housekeeping.slice(&mut self.store, backlog_factor);

            // Update Raft after the store, because Raft may discard applied entries.
            self.raft.set_applied(applied);
            turn.view = Some(self.store.view());
            let compact_to = self.retention.trim(&self.raft, applied);
            self.raft.compact(compact_to);
        } else if self.housekeeping.is_pending() {
            let backlog_factor = self.backlog().factor();
            self.housekeeping.slice(&mut self.store, backlog_factor);
        }

        self.check_checkpoint();
        turn.events.extend(self.take_durable_checkpoint());

        // An applied entry may have changed the leader, and only the leader may serve lease
        // requests.
        self.check_leadership();
        self.complete_reads(is_out_of_time, turn);
    }

    /// Completes the confirmed reads whose index is applied.
    ///
    /// While expensive entries wait, a renewal passes those that do not concern its lease. The
    /// lease could otherwise expire behind them.
    fn complete_reads(&mut self, is_behind: bool, turn: &mut Turn<C>) {
        let applied = self.applied();
        let changing = LazyCell::new(|| changing_leases(&self.raft, applied));
        let is_ready = |index, reader: &ReadIndexWaiter<C>| match reader {
            _ if index <= applied => true,
            ReadIndexWaiter::Probe => self.contact.is_met(index, self.raft.commit()),
            ReadIndexWaiter::Lease(LeaseCall::Renew(id), _) => is_behind && !changing.contains(id),
            ReadIndexWaiter::Client(_)
            | ReadIndexWaiter::Lease(LeaseCall::Time(_), _)
            | ReadIndexWaiter::Lessor(_)
            | ReadIndexWaiter::CatchUp => false,
        };

        let ready = self.reads.take_ready(is_ready);
        drop(changing);
        for reader in ready {
            match reader {
                ReadIndexWaiter::Client(waiter) => {
                    turn.completions.push(Completion::Read(waiter, Ok(())))
                }
                ReadIndexWaiter::Lease(call, waiter) => self.serve_lease(call, waiter),
                ReadIndexWaiter::CatchUp => self.disk_state.read_ended(true),
                ReadIndexWaiter::Probe => self.contact.succeed(self.now),
                ReadIndexWaiter::Lessor(term) => {
                    self.lessor_confirmed(term);
                    // The next turn proposes the revocations of the expired leases.
                    turn.idle = false;
                }
            }
        }
    }

    /// Returns the entry whose application has failed or panicked.
    #[must_use]
    pub fn interrupted_entry(&self) -> Option<Index> {
        self.applying
    }

    /// Applies one entry. An error is fatal, and the member must stop.
    fn apply(&mut self, entry: &Entry, turn: &mut Turn<C>) -> Result<(), String> {
        assert_eq!(entry.index, self.applied().next(), "entries are applied in order, each once");
        debug_assert!(entry.index <= self.raft.commit(), "only committed entries are applied");
        self.checkpoints.applied(entry.data.len());

        let data = match entry.kind {
            EntryKind::Normal => EntryData::Normal(&entry.data),
            EntryKind::ConfChange => EntryData::ConfChange(&entry.data),
            EntryKind::ConfChangeV2 => {
                let index = entry.index;
                return Err(format!(
                    "entry {index} is a joint configuration change, which etcd never proposes"
                ));
            }
        };

        let previous_term = Term(self.store.applied().term);
        let previous_version = self.store.membership().version();
        let mut previous_members = Vec::new();
        let mut previous_witness = None;
        if entry.kind == EntryKind::ConfChange {
            let conf = self.store.view().conf();
            previous_members = [conf.voters, conf.learners].concat();
            previous_witness = self.store.membership().witness().cloned();
        }

        let previous_unflushed_bytes = self.store.unflushed_bytes();

        // Retain response data only for awaited requests. Otherwise replay would retain it for
        // every entry.
        let is_awaited = |id| self.writes.is_awaited(id);
        let applied = self.store.apply_for(entry.index.0, entry.term.0, data, is_awaited);
        let mut applied = applied.map_err(|fatal| fatal.to_string())?;

        if applied.is_v2 {
            self.checkpoints.applied_v2(entry.index);
        }
        if self.store.membership().version() < previous_version {
            self.checkpoints.applied_downgrade(entry.index);
        }
        if let Some(compaction) = self.store.take_compaction() {
            self.disk_state.compaction = entry.index;
            turn.events.push(NodeEvent::Compacted(compaction));
        }
        turn.events.extend(self.store.take_state_point().map(NodeEvent::StateHashed));

        // Pass rejected changes to Raft too: it tracks pending changes and must see each one
        // complete.
        if let Some(change) = applied.conf_change.take() {
            if let Some(HistoryChange::Begin(_)) = HistoryChange::read(&change) {
                // A new member that replayed the earlier entries would pass through the old
                // history, and be rejected. It gets a snapshot instead.
                self.retention.clear();
            }
            self.apply_conf_change(&change, turn);
            self.remove_evicted(&change, &previous_members, turn);
            self.update_witness(&change, previous_witness, turn);
        }

        self.applied_to_leases(entry, previous_term, &applied);
        // A write that only an earlier term's leader could append can no longer commit.
        if entry.term > previous_term {
            let lost = self.writes.retry_before(entry.term);
            self.counts.retried_writes += lost.queued;
            self.fail_unproposed(lost.overtaken);
        }
        if let Some(waiter) = self.writes.take(applied.request_id) {
            let added_bytes = self.store.unflushed_bytes().saturating_sub(previous_unflushed_bytes);
            self.checkpoints.applied_own(added_bytes);
            turn.completions.push(Completion::Write(waiter, Ok(applied)));
        }
        Ok(())
    }

    fn apply_conf_change(&mut self, change: &ConfChange, turn: &mut Turn<C>) {
        let change = wire::conf_change(change);
        self.raft.apply_conf_change(change);
        turn.events.push(NodeEvent::Members);

        if change.kind == ConfChangeKind::Remove {
            // A removed member may not know of its removal and would keep requesting votes.
            self.senders.forget(change.node);
            if change.node == self.options.id {
                turn.events.push(NodeEvent::Removed);
            }
        }
    }

    /// Removes from Raft the `previous` members that the store dropped as a side effect of
    /// `change`.
    ///
    /// That happens when `change` admits a learner whose addition the store had deferred, and
    /// another member has taken its peer URL since.
    fn remove_evicted(&mut self, change: &ConfChange, previous: &[u64], turn: &mut Turn<C>) {
        for &id in previous {
            if id != change.node_id && self.store.membership().member(id).is_none() {
                let r#type = ConfChangeType::ConfChangeRemoveNode.into();
                let removal = ConfChange { r#type, node_id: id, ..ConfChange::default() };
                self.apply_conf_change(&removal, turn);
            }
        }
    }

    /// Gives Raft the current witness record, and retires the previous one if `change` replaced it.
    ///
    /// Members that missed the change must not use the old record of the
    /// [witness](quoin_raft::witness).
    fn update_witness(
        &mut self,
        change: &ConfChange,
        previous: Option<Witness>,
        turn: &mut Turn<C>,
    ) {
        let record = self.store.membership().witness_record();
        self.raft.set_witness(record, wire::decode_conf_change);

        if let Some(witness) = previous
            && witness.record.is_some()
            && witness.record != record
        {
            let is_forced = change.id == FORCED_REQUEST_ID;
            turn.events.push(NodeEvent::WitnessRetired(RetiredRecord { witness, is_forced }));
        }
    }

    /// Returns true if the member can stop. Otherwise the following turns write a checkpoint that
    /// repairs corrupt files, or covers the v2 requests and downgrades that etcd cannot replay.
    pub fn prepare_stop(&mut self) -> bool {
        self.checkpoints.prepare_stop()
    }

    /// Returns true until a checkpoint has repaired the corrupt files.
    pub fn awaits_repair(&self) -> bool {
        self.checkpoints.awaits_repair()
    }

    /// Captures the applied state, if a checkpoint is due.
    fn check_checkpoint(&mut self) {
        // A checkpoint based on an installed snapshot must not become durable before the WAL
        // records that snapshot.
        if self.received_snapshots.is_installing() {
            return;
        }
        let is_started = if self.is_reading_log() {
            self.checkpoints.start_if_backlogged(&self.store)
        } else if self.step_erasure() {
            self.checkpoints.start(&self.store);
            true
        } else {
            self.checkpoints.start_if_due(&self.store)
        };
        if !is_started {
            return;
        }

        let meta = self.snapshot_meta();
        let mut checkpoint = self.checkpoint_at(&meta);
        if self.checkpoints.is_repairing() {
            checkpoint.discard_key_files();
        }
        if let Some(erasure) = self.erasure.as_mut().and_then(|it| it.store.as_mut()) {
            erasure.apply_to(&mut checkpoint);
        }
        let previous = self.unsynced_checkpoint.replace((meta, checkpoint));
        assert!(previous.is_none(), "one checkpoint is in progress at a time");
    }
}
