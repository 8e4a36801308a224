//! Hooks that plant bugs by altering what a member receives, writes or sends.
//!
//! See `sabotage` for what each bug is. Bugs that need only a condition are planted inline where
//! they take effect.

use std::path::PathBuf;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{
    InternalRaftRequest, LeaseRevokeRequest, RequestHeader, RequestOp, TxnRequest,
};
use quoin_node::LogWork;
use quoin_node::wire;
use quoin_raft::{
    Body, Entry, EntryKind, Index, Message, NodeId, Proposal, Role, SnapshotMeta, Term,
};
use quoin_store::{AppliedEntry, Checkpoint, StoredConfState};
use quoin_vfs::{CrashMode, FileSystem, MemFs, OpenMode};
use quoin_wal::WalError;

use super::forgery::NON_MEMBER;
use super::{SimEvent, Simulation, counting_reads, data_dir};
use crate::check::shadow::ShadowLog;
use crate::check::{CheckResult, Violation};
use crate::member::SimInput;
use crate::queue::MS;
use crate::sabotage::Sabotage;
use crate::store_files::{self, KEY_FILE};

impl Simulation {
    pub(super) fn has_bug(&self, sabotage: Sabotage) -> bool {
        self.plan.sabotage == Some(sabotage)
    }

    /// Rewrites an incoming message so that a correct member behaves as if it had the planted bug.
    pub(super) fn plant_in_message(&mut self, to: usize, mut message: Message) -> Message {
        let Some(sabotage) = self.plan.sabotage else { return message };
        let committed = self.agreement.last();
        let serves = to.is_multiple_of(2);
        let full = self.members.iter().find(|it| it.neighbor.is_some()).map(|it| it.id);
        let Some(process) = &mut self.members[to].process else { return message };
        let raft = process.node.raft();
        let last = raft.last_entry();

        let Message { from, term, body, to: _ } = &mut message;
        match (sabotage, body) {
            (
                Sabotage::VoteForStaleLog,
                Body::Vote { last_index, last_term, .. } | Body::PreVote { last_index, last_term },
            ) => {
                *last_index = (*last_index).max(last.index);
                *last_term = last.term;
            }
            (Sabotage::StaleVoteCounted, Body::VoteResponse { reject: false, .. }) => {
                *term = raft.term();
            }
            (Sabotage::CommitBeyondQuorum, Body::AppendResponse { index, reject: None })
                if raft.role() == Role::Leader =>
            {
                *index = last.index;
            }
            (Sabotage::UncheckedAppend, Body::Append { prev_index, prev_term, entries, .. }) => {
                let own = raft.term_at(*prev_index);
                let fits = |own: &Term| entries.first().is_some_and(|first| first.term >= *own);
                *prev_term = own.filter(fits).unwrap_or(*prev_term);
            }
            (Sabotage::UnclampedCommit, Body::Heartbeat { commit, .. }) => {
                *commit = committed.min(last.index);
            }
            (Sabotage::TruncatedTail, Body::Append { entries, .. }) => {
                let is_old = |entry: &&Entry| {
                    entry.index < last.index && raft.term_at(entry.index) == Some(entry.term)
                };
                let kept = entries.last().filter(is_old).cloned();
                process.bug_state.false_tail.extend(kept);
            }
            (Sabotage::ZombieHeard, _) if *from == NON_MEMBER => {
                let voters = raft.conf().voters.iter().copied();
                *from = voters.into_iter().find(|voter| *voter != process.id()).unwrap_or(*from);
            }
            (Sabotage::StrippedRanges, Body::Append { entries, .. }) if !serves => {
                entries.iter_mut().for_each(strip_ranges);
            }
            (Sabotage::OneDiskStopsWrites, Body::Heartbeat { full_voter, .. }) => {
                *full_voter = full.unwrap_or(*full_voter);
            }
            (Sabotage::FullDiskUnreported, Body::HeartbeatResponse { lacks_space, .. }) => {
                *lacks_space = false;
            }
            (Sabotage::ReceiptIsAck, body @ Body::HeartbeatResponse { .. }) => {
                if let Body::HeartbeatResponse { receipt: index @ Index(1..), .. } = *body {
                    *body = Body::AppendResponse { index, reject: None };
                }
            }
            (Sabotage::PreVoteMovesLeader, body @ Body::PreVote { .. })
                if raft.role() == Role::Follower && !raft.leader().is_none() =>
            {
                *term = raft.term();
                *body = Body::TransferLeader { transferee: process.id() };
            }
            (Sabotage::ReachUnreported, Body::HeartbeatResponse { reach, .. }) => *reach = 0,
            (Sabotage::FenceIgnored, Body::Propose { .. }) => *term = Term::ZERO,
            (_, _) => {}
        }
        message
    }

    /// With the `DeafLeaderStays` bug, responds to a heartbeat as it is sent.
    pub(super) fn plant_heartbeat_response(&mut self, from: usize, message: &Message) {
        if self.has_bug(Sabotage::DeafLeaderStays) && matches!(message.body, Body::Heartbeat { .. })
        {
            let (context, receipt) = (Bytes::new(), Index::ZERO);
            let body = Body::HeartbeatResponse { context, lacks_space: false, receipt, reach: 0 };
            let response = Message { to: message.from, from: message.to, term: message.term, body };
            self.schedule_in_process(from, MS, SimInput::Message(response).into());
        }
    }

    /// With the `MinorityConfirmsRead` bug, responds to a read index request as it is delivered.
    pub(super) fn plant_read_response(&mut self, to: usize, message: &Message) -> CheckResult {
        if self.has_bug(Sabotage::MinorityConfirmsRead)
            && let Body::ReadIndex { context } = &message.body
            && let Some(process) = &self.members[to].process
            && let raft = process.node.raft()
            && raft.role() == Role::Leader
            && raft.term_at(raft.commit()) == Some(raft.term())
        {
            let body = Body::ReadIndexResponse { index: raft.commit(), context: context.clone() };
            let response = Message { from: message.to, to: message.from, term: raft.term(), body };
            return self.send(to, response);
        }
        Ok(())
    }

    /// With the `UncommittedFeed` bug, extends a feed to the end of the sender's log.
    pub(super) fn plant_in_feed(&mut self, from: usize, mut message: Message) -> Message {
        if self.has_bug(Sabotage::UncommittedFeed)
            && let Some(process) = &self.members[from].process
            && let Body::Feed { prev_index, entries, .. } = &mut message.body
            && process.node.raft().term_at(*prev_index).is_some()
        {
            *entries = process.node.raft().entries_from(prev_index.next(), u64::MAX);
        }
        message
    }

    /// Applies the planted bug to log work that is about to be written. Returns the messages that
    /// the bug sends before the sync.
    pub(super) fn plant_in_log_work(&mut self, member: usize, work: &mut LogWork) -> Vec<Message> {
        let Some(sabotage) = self.plan.sabotage else { return Vec::new() };
        if sabotage == Sabotage::CheckpointUnrecorded {
            work.snapshot.take_if(|meta| Some(meta.index) == self.process(member).unrecorded);
        }

        let bug_state = &mut self.process(member).bug_state;
        if sabotage == Sabotage::ForgetVote
            && let Some(state) = &mut work.hard_state
        {
            state.vote = NodeId::NONE;
        }

        if sabotage == Sabotage::GhostTail
            && let (Some(first), Some(last)) = (work.entries.first(), work.entries.last())
        {
            let replaced = bug_state.written.split_off(&first.index);
            let ghosts = replaced.into_values().filter(|entry| entry.index > last.index);
            bug_state.false_tail = ghosts.collect();
            bug_state.written.extend(work.entries.iter().map(|entry| (entry.index, entry.clone())));
        }

        if sabotage == Sabotage::TruncatedTail && !work.entries.is_empty() {
            // A later append would have repaired the truncated log.
            bug_state.false_tail.clear();
        }

        if sabotage != Sabotage::VoteBeforeSync {
            return Vec::new();
        }
        let is_vote = |message: &mut Message| {
            matches!(message.body, Body::VoteResponse { reject: false, .. })
        };
        work.messages.extract_if(.., is_vote).collect()
    }

    /// Writes the log tail that the planted bug would have left, just before the member crashes.
    pub(super) fn plant_in_log_tail(&mut self, member: usize) {
        let Some(process) = &mut self.members[member].process else { return };
        let tail = std::mem::take(&mut process.bug_state.false_tail);
        if let Some(last) = tail.last().cloned() {
            let tail =
                if self.plan.sabotage == Some(Sabotage::GhostTail) { tail } else { vec![last] };
            process.wal.append(None, &tail).and_then(|()| process.wal.sync()).ok();
        }
    }

    /// Releases the WAL segments before `index`. The `ValueFileRecycled` bug also zeroes them.
    pub(super) fn release_log(&mut self, member: usize, index: Index) -> Result<(), WalError> {
        let (disk, dir) = (self.members[member].disk.clone(), data_dir().wal());
        let names = self.has_bug(Sabotage::ValueFileRecycled).then(|| disk.list(&dir).ok());
        let paths = names.flatten().into_iter().flatten().map(|name| dir.join(name));
        let open = |path: PathBuf| Some((disk.open(&path, OpenMode::ReadWrite).ok()?, path));
        let files: Vec<_> = paths.filter_map(open).collect();
        self.process(member).wal.release_to(index)?;
        for (file, _) in files.iter().filter(|(_, path)| disk.exists(path).is_ok_and(|it| !it)) {
            file.len().and_then(|length| file.set_len(0).and_then(|()| file.set_len(length))).ok();
        }
        Ok(())
    }

    /// With the `KeyFileUnsynced` bug, empties the newest incremental key file before a crash.
    pub(super) fn plant_in_key_files(&self, member: usize) {
        let disk = &self.members[member].disk;
        if self.has_bug(Sabotage::KeyFileUnsynced)
            && let [_, .., newest] = &store_files::list(disk, KEY_FILE)[..]
        {
            disk.create(newest).and_then(|file| file.sync_all()).ok();
        }
    }

    /// Returns the checkpoint that a member with the planted bug writes. Only a member's first
    /// checkpoint is altered, because the replacement must not share files with another.
    pub(super) fn plant_in_checkpoint(
        &mut self,
        member: usize,
        meta: SnapshotMeta,
        checkpoint: Checkpoint,
    ) -> Result<(SnapshotMeta, Checkpoint), Violation> {
        let disk = &self.members[member].disk;
        let is_first = Checkpoint::list(disk, &data_dir().store()).is_ok_and(|ids| ids.is_empty());
        let has_data = |entry: &Entry| entry.kind == EntryKind::Normal && !entry.data.is_empty();
        if !is_first || !self.agreement.entry(meta.index).is_some_and(has_data) {
            return Ok((meta, checkpoint));
        }

        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let conf = || StoredConfState {
            voters: ids(&meta.conf.voters),
            learners: ids(&meta.conf.learners),
        };
        if self.has_bug(Sabotage::IndexWithoutData) {
            let mut store = self.agreement.replay(meta.index.0, meta.index.0)?;
            let checkpoint = store.checkpoint(conf());
            return Ok((meta, checkpoint));
        }

        if self.has_bug(Sabotage::DataWithoutIndex)
            && let Some(mut store) = self.agreement.replay_ahead(meta.index.0)?
        {
            let AppliedEntry { index, term } = store.applied();
            let checkpoint = store.checkpoint(conf());
            let meta = SnapshotMeta { index: Index(index), term: Term(term), ..meta };
            return Ok((meta, checkpoint));
        }
        Ok((meta, checkpoint))
    }

    /// With the `CheckpointAheadOfLog` bug, writes a member's first checkpoint while it is ahead of
    /// its log, and then cuts its power.
    pub(super) fn plant_early_checkpoint(&mut self, member: usize) -> CheckResult {
        if !self.has_bug(Sabotage::CheckpointAheadOfLog) || self.healing.is_some() {
            return Ok(());
        }
        let disk = &self.members[member].disk;
        let is_first = Checkpoint::list(disk, &data_dir().store()).is_ok_and(|ids| ids.is_empty());
        let node = &self.process(member).node;
        if !is_first || !node.is_ahead_of_log() {
            return Ok(());
        }

        let view = node.store().view();
        let AppliedEntry { index, term } = view.applied();
        let conf = node.raft().conf().clone();
        let meta = SnapshotMeta { index: Index(index), term: Term(term), conf };
        let mut store = self.agreement.replay(index, 0)?;
        self.write_checkpoint(member, meta, store.checkpoint(view.conf()))?;
        self.crash(member, CrashMode::KeepSynced);
        Ok(())
    }

    /// Sometimes replaces a founding member's disk with an empty one, so that it forgets its vote.
    pub(super) fn wipe_disk(&mut self, member: usize) {
        let chance = self.plan.faults.corrupt_disk;
        if member < self.plan.members && self.faults.chance(chance) {
            let machine = &mut self.members[member];
            machine.disk = MemFs::new();
            machine.files = counting_reads(&machine.disk);
            machine.shadow = ShadowLog::default();
        }
    }

    /// Rewrites an incoming snapshot message according to the planted bug.
    pub(super) fn plant_in_snapshot_message(
        &self,
        to: usize,
        is_forged: bool,
        mut message: Message,
    ) -> Message {
        let Some(process) = &self.members[to].process else { return message };
        let raft = process.node.raft();
        if self.has_bug(Sabotage::StaleSnapshot) && is_forged {
            message.term = raft.term();
        }
        if self.has_bug(Sabotage::VoterForgotten)
            && let Body::Snapshot(snapshot) = &mut message.body
        {
            let conf = &mut snapshot.meta.conf;
            let known = [message.to, message.from];
            let forgotten = conf.voters.extract_if(.., |voter| !known.contains(voter));
            conf.learners.extend(forgotten);
            conf.learners.sort_unstable();
        }
        message
    }

    /// With the `ExLeaderRevokes` bug, makes a resumed former leader propose revoking leases that
    /// it believes have expired.
    pub(super) fn revoke_as_former_leader(&mut self, member: usize) {
        let Some(process) = &self.members[member].process else { return };
        if !self.has_bug(Sabotage::ExLeaderRevokes) || !process.node.status().is_leader {
            return;
        }
        let from = self.members[member].id;
        for id in self.leases.past_original_deadline(self.now) {
            let request = InternalRaftRequest {
                header: Some(RequestHeader::default()),
                lease_revoke: Some(LeaseRevokeRequest { id }),
                ..InternalRaftRequest::default()
            };
            let data = Bytes::from(request.encode_to_vec());
            let body = Body::Propose { entries: vec![Proposal { kind: EntryKind::Normal, data }] };
            let Some(to) = self.leader().filter(|leader| *leader != member) else { return };
            let message = Message { to: self.members[to].id, from, term: Term::ZERO, body };
            let message = Bytes::from(wire::encode(message).encode_to_vec());
            self.queue.push(self.now + MS, SimEvent::Arrival { to, message });
        }
    }

    /// Returns whether the member is a leader that has not yet committed an entry in its term.
    pub(super) fn is_new_leader(&mut self, member: usize) -> bool {
        let raft = self.process(member).node.raft();
        raft.role() == Role::Leader && raft.term_at(raft.commit()) != Some(raft.term())
    }
}

/// Removes the range operations from a transaction entry.
fn strip_ranges(entry: &mut Entry) {
    if entry.kind != EntryKind::Normal {
        return;
    }
    let Ok(mut request) = InternalRaftRequest::decode(entry.data.clone()) else { return };
    let Some(TxnRequest { success, failure, .. }) = &mut request.txn else { return };
    let is_read = |it: &RequestOp| matches!(it.request, Some(Operation::RequestRange(_)));
    success.retain(|operation| !is_read(operation));
    failure.retain(|operation| !is_read(operation));
    entry.data = Bytes::from(request.encode_to_vec());
}
