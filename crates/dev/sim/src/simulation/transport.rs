//! The simulated peer transport. Messages travel as `raftpb` bytes and snapshots as database files.
//!
//! Outgoing votes and append acknowledgments are checked against the sender's disk, because they
//! promise that data is durable.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::raftpb;
use quoin_node::wire;
use quoin_raft::{Body, Message, NodeId};
use quoin_store::{
    AnnouncedSnapshot, Checkpoint, ExportError, LoadedStore, ReceiveError, ReceivedDatabase,
};
use quoin_vfs::FileSystem;

use super::forgery::is_learner;
use super::{ProcessEvent, SimEvent, Simulation, TraceEvent, data_dir};
use crate::check::{CheckResult, Violation, ensure};
use crate::coverage::Mark;
use crate::event::SnapshotInTransit;
use crate::member::SimInput;
use crate::network::SendOutcome;
use crate::queue::{MS, SECOND};
use crate::sabotage::Sabotage;
use crate::trace::hash_of;

impl Simulation {
    /// Sends a message after checking that the state it depends on is durable.
    pub(super) fn send(&mut self, from: usize, message: Message) -> CheckResult {
        self.check_durability(from, &message)?;
        let Some(to) = self.position(message.to) else {
            return ensure(is_learner(message.to), || {
                format!("a message for {}, which is not a member", message.to)
            });
        };
        let kind = kind_of(&message.body);
        let peer = message.to;
        // A duplicated proposal would be committed twice. Real connections never duplicate
        // messages.
        let may_repeat = !matches!(message.body, Body::Propose { .. })
            || self.plan.sabotage == Some(Sabotage::DuplicateProposal);
        let bytes = Bytes::from(wire::encode(message).encode_to_vec());
        let outcome = self.network.send(from, to, self.now, may_repeat, &mut self.coverage);
        let SendOutcome { arrivals, loss_reported: noticed } = outcome;
        let (hash, copies) = (hash_of(&bytes), arrivals.len());
        self.note(TraceEvent::Sent { from, to, kind, hash, copies });
        for at in arrivals {
            self.queue.push(at, SimEvent::Arrival { to, message: bytes.clone() });
        }
        if noticed {
            self.schedule_in_process(from, MS, ProcessEvent::Unreachable(peer));
        }
        Ok(())
    }

    fn check_durability(&mut self, from: usize, message: &Message) -> CheckResult {
        let id = self.members[from].id;
        let log = self.members[from].shadow.durable();
        let (hard_state, last) = (log.hard_state(), log.last().index);
        let Message { to, term, body, .. } = message;
        // A message from an earlier term may be sent late, because its recipient will ignore it.
        let is_exempt = hard_state.term > *term || self.plan.only_consequences;
        match body {
            Body::VoteResponse { reject: false } => {
                self.agreement.votes(id, *term, *to)?;
                let durable = hard_state.term == *term && hard_state.vote == *to;
                ensure(durable || is_exempt, || {
                    format!("{id} votes for {to} in term {term} with {hard_state:?} on disk")
                })
            }
            Body::Vote { .. } => {
                self.agreement.votes(id, *term, id)?;
                let durable = hard_state.term == *term && hard_state.vote == id;
                ensure(durable || is_exempt, || {
                    format!("{id} campaigns in term {term} with {hard_state:?} on disk")
                })
            }
            Body::AppendResponse { index, reject: None } => {
                ensure(*index <= last || is_exempt, || {
                    format!("{id} acknowledges entry {index} to {to} with {last} on disk")
                })
            }
            Body::Append { .. }
            | Body::AppendResponse { .. }
            | Body::Heartbeat { .. }
            | Body::HeartbeatResponse { .. }
            | Body::VoteResponse { .. }
            | Body::PreVote { .. }
            | Body::PreVoteResponse { .. }
            | Body::Snapshot(_)
            | Body::Propose { .. }
            | Body::TransferLeader { .. }
            | Body::TimeoutNow
            | Body::ReadIndex { .. }
            | Body::ReadIndexResponse { .. } => Ok(()),
        }
    }

    pub(super) fn receive(&mut self, to: usize, bytes: Bytes) -> CheckResult {
        if self.members[to].process.is_none() {
            return Ok(());
        }
        let hash = hash_of(&bytes);
        let message = read(bytes)?;
        self.note(TraceEvent::Received { to, from: message.from.0, hash });
        let message = self.plant_in_message(to, message);
        self.input(to, SimInput::Message(message));
        Ok(())
    }

    /// Starts a snapshot transfer, which takes time and may be truncated.
    pub(super) fn send_snapshot(
        &mut self,
        from: usize,
        message: Message,
        checkpoint: &Checkpoint,
    ) -> CheckResult {
        let Body::Snapshot(snapshot) = &message.body else {
            return Err("a snapshot is sent with a non-snapshot message".to_owned().into());
        };
        let (peer, index) = (message.to, snapshot.meta.index.0);
        let Some(to) = self.position(peer) else {
            self.schedule_in_process(from, SECOND, ProcessEvent::SnapshotSent(peer, false));
            return ensure(is_learner(peer), || {
                format!("a snapshot for {peer}, which is not a member")
            });
        };
        let export = checkpoint.export().map_err(|error| error.to_string())?;
        let chunks: Result<Vec<Bytes>, ExportError> = export.collect();
        let mut chunks = chunks.map_err(|error| error.to_string())?;
        let (at, truncated) = self.network.transfer(self.now);
        let bytes = chunks.iter().map(Bytes::len).sum();
        self.coverage.hit(Mark::SnapshotSent);
        self.note(TraceEvent::SnapshotSent { from, to: peer.0, index, bytes, truncated });
        if truncated {
            truncate_stream(&mut chunks, self.rng.between(0, 999));
        }
        let header = Bytes::from(wire::encode(message).encode_to_vec());
        let from_incarnation = self.members[from].incarnation;
        let transfer = SnapshotInTransit { from, from_incarnation, header, chunks, truncated };
        self.queue.push(at, SimEvent::SnapshotArrival { to, snapshot: transfer });
        Ok(())
    }

    /// Receives a snapshot as the server does: writes it to a file, loads a store from it, and
    /// passes the store and message to the node.
    pub(super) fn receive_snapshot(
        &mut self,
        to: usize,
        transfer: SnapshotInTransit,
    ) -> CheckResult {
        let SnapshotInTransit { from, from_incarnation, header, chunks, truncated } = transfer;
        let cut = self.network.is_cut(from, to) || self.network.is_cut(to, from);
        let receives = self.members[to].process.as_ref().is_some_and(|it| !it.receiving);
        if cut || !receives {
            self.coverage.hit(Mark::SnapshotInterrupted);
            self.report_snapshot(to, from, from_incarnation, false);
            return Ok(());
        }
        let disk = self.failing_disk(to);
        let message = read(header)?;
        let Body::Snapshot(snapshot) = &message.body else {
            return Err("a snapshot arrived with a non-snapshot message".to_owned().into());
        };
        match store(Arc::new(disk.clone()), &chunks, &wire::announced(snapshot)) {
            Ok(_) if truncated => Err("a truncated snapshot was accepted".to_owned().into()),
            Ok(loaded) => {
                self.note(TraceEvent::SnapshotStored { member: to, index: loaded.index });
                let store = self.sabotaged(loaded.store)?;
                self.report_snapshot(to, from, from_incarnation, true);
                let crashes = self.faults.chance(self.plan.faults.crash_at_snapshot);
                if crashes && self.healing.is_none() {
                    self.coverage.hit(Mark::CrashAtSnapshot);
                    let mode = self.crash_mode();
                    self.crash(to, mode);
                    return Ok(());
                }
                self.process(to).receiving = true;
                let message =
                    self.plant_in_snapshot_message(to, from_incarnation == u32::MAX, message);
                let after = self.rng.between(0, 50 * MS);
                self.schedule_in_process(
                    to,
                    after,
                    ProcessEvent::SnapshotStored(message, Box::new(store)),
                );
                Ok(())
            }
            Err(_) if (truncated || disk.failed() > 0) && !self.members[to].disk.stopped() => {
                let failed = disk.failed() > 0;
                self.coverage.hit(if failed {
                    Mark::FileFailed
                } else {
                    Mark::SnapshotInterrupted
                });
                self.note(TraceEvent::SnapshotRejected { member: to });
                self.report_snapshot(to, from, from_incarnation, false);
                Ok(())
            }
            Err(error) => {
                self.report_snapshot(to, from, from_incarnation, false);
                self.disk_failed(to, &error)
            }
        }
    }

    /// Reports the result of a snapshot transfer to its sender, if that process is still running.
    fn report_snapshot(&mut self, peer: usize, from: usize, incarnation: u32, ok: bool) {
        let peer = self.members[peer].id;
        let at = self.now + self.rng.between(0, SECOND / 10);
        let what = ProcessEvent::SnapshotSent(peer, ok);
        self.queue.push(at, SimEvent::ProcessEvent { member: from, incarnation, event: what });
    }

    /// Returns the received store or, with the `SkipEntry` bug, a store that lacks one entry.
    fn sabotaged(&mut self, store: quoin_store::Store) -> Result<quoin_store::Store, Violation> {
        if self.plan.sabotage != Some(Sabotage::SkipEntry) {
            return Ok(store);
        }
        let (applied, _) = store.applied();
        let first = self.plan.members as u64 + 1;
        let skipped = if applied > first { self.rng.between(first, applied) } else { 0 };
        self.agreement.replay(applied, skipped)
    }
}

/// Writes a received database to a file and loads it.
fn store(
    disk: Arc<dyn FileSystem>,
    chunks: &[Bytes],
    announced: &AnnouncedSnapshot,
) -> Result<LoadedStore, ReceiveError> {
    let mut received = ReceivedDatabase::begin(disk, &data_dir().store())?;
    chunks.iter().try_for_each(|chunk| received.push(chunk))?;
    received.finish(announced)
}

/// Truncates a stream to `kept` thousandths of its bytes.
fn truncate_stream(chunks: &mut Vec<Bytes>, kept: u64) {
    let total: usize = chunks.iter().map(Bytes::len).sum();
    let mut left = total * usize::try_from(kept).expect("the value is small") / 1000;
    for chunk in chunks.iter_mut() {
        chunk.truncate(left);
        left -= chunk.len();
    }
    chunks.retain(|chunk| !chunk.is_empty());
}

fn read(bytes: Bytes) -> Result<Message, Violation> {
    let message = raftpb::Message::decode(bytes).map_err(|error| error.to_string())?;
    let message = wire::decode(message).map_err(|error| error.to_string())?;
    ensure(message.from != NodeId::NONE, || "a message has no sender".to_owned())?;
    Ok(message)
}

fn kind_of(body: &Body) -> &'static str {
    match body {
        Body::Append { entries, .. } if entries.is_empty() => "probe",
        Body::Append { .. } => "append",
        Body::AppendResponse { reject: None, .. } => "appended",
        Body::AppendResponse { .. } => "append rejected",
        Body::Heartbeat { .. } => "heartbeat",
        Body::HeartbeatResponse { .. } => "heartbeat response",
        Body::Vote { .. } => "vote",
        Body::VoteResponse { reject: false } => "vote granted",
        Body::VoteResponse { .. } => "vote rejected",
        Body::PreVote { .. } => "pre-vote",
        Body::PreVoteResponse { reject: false } => "pre-vote granted",
        Body::PreVoteResponse { .. } => "pre-vote rejected",
        Body::Snapshot(_) => "snapshot",
        Body::Propose { .. } => "propose",
        Body::TransferLeader { .. } => "transfer leader",
        Body::TimeoutNow => "timeout now",
        Body::ReadIndex { .. } => "read index",
        Body::ReadIndexResponse { .. } => "read index response",
    }
}
