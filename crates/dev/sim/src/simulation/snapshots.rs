//! Simulated snapshot transfers, in both forms. A transfer takes time and may be truncated.
//!
//! Most are state transfers, which the next attempt resumes. The others are databases, as if the
//! receiver were an etcd.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_node::wire;
use quoin_raft::{Body, Message};
use quoin_store::{
    AnnouncedSnapshot, Checkpoint, ExportError, LoadedStore, ReceiveError, ReceivedDatabase,
    TransferOffer, TransferOrigin, TransferReceiver,
};
use quoin_vfs::FileSystem;

use super::forgery::is_learner;
use super::transport::read;
use super::{SimEvent, Simulation, TraceEvent, data_dir};
use crate::check::{CheckResult, Violation, ensure};
use crate::coverage::Mark;
use crate::event::{SentForm, SnapshotInTransit};
use crate::member::SimInput;
use crate::queue::{MS, SECOND};
use crate::sabotage::Sabotage;

/// One snapshot in this many is sent as a database.
const DATABASE_EVERY: u64 = 5;
/// Size of a frame of records. It is small, so that a truncated stream has some whole frames.
const BATCH_BYTES: usize = 200;

impl Simulation {
    /// Starts a snapshot transfer.
    pub(super) fn send_snapshot(
        &mut self,
        from: usize,
        message: Message,
        checkpoint: &Checkpoint,
    ) -> CheckResult {
        let Body::Snapshot(snapshot) = &message.body else {
            return Err("a snapshot is sent with a non-snapshot message".to_owned().into());
        };
        let peer = message.to;
        let index = snapshot.meta.index.0;
        let Some(to) = self.position(peer) else {
            self.schedule_in_process(from, SECOND, SimInput::SnapshotSent(peer, false).into());
            return ensure(is_learner(peer), || {
                format!("a snapshot for {peer}, which is not a member")
            });
        };

        let from_incarnation = self.members[from].incarnation;
        let process = (from as u64) << 32 | u64::from(from_incarnation);
        let origin = TransferOrigin { process, term: message.term.0 };
        let (form, mut chunks) = self.encode_snapshot(to, origin, checkpoint)?;

        let (at, truncated) = self.network.transfer(self.now);
        let bytes = chunks.iter().map(Bytes::len).sum();
        self.coverage.hit(Mark::SnapshotSent);
        self.note(TraceEvent::SnapshotSent { from, to: peer.0, index, bytes, truncated });
        if truncated {
            truncate_stream(&mut chunks, self.rng.between(0, 999));
        }

        let header = Bytes::from(wire::encode(message).encode_to_vec());
        let snapshot =
            SnapshotInTransit { from, from_incarnation, header, form, chunks, truncated };
        self.queue.push(at, SimEvent::SnapshotArrival { to, snapshot });
        Ok(())
    }

    /// Picks the form of a snapshot for member `to`, and encodes it for that member's offer.
    pub(super) fn encode_snapshot(
        &mut self,
        to: usize,
        origin: TransferOrigin,
        checkpoint: &Checkpoint,
    ) -> Result<(SentForm, Vec<Bytes>), Violation> {
        let failed = |error: ExportError| error.to_string();
        // The pages of a database are too large for the scaled-down reserve of the drill.
        if checkpoint.id().index.is_multiple_of(DATABASE_EVERY) && !self.drill.is_running() {
            let chunks: Result<_, _> = checkpoint.export().map_err(failed)?.collect();
            return Ok((SentForm::Database, chunks.map_err(failed)?));
        }
        let process = self.members[to].process.as_ref();
        let offer = process.map(|process| process.transfer.offer()).unwrap_or_default();
        let mut believed = offer;
        if self.has_bug(Sabotage::ResumeAfterCompaction)
            && let Some(point) = &mut believed.resume
        {
            point.compacted = checkpoint.view().compact_revision();
        }
        let stream = checkpoint.transfer(origin, believed, BATCH_BYTES);
        let form = SentForm::Transfer { resumes: stream.resumed_after().map(|_| offer) };
        Ok((form, stream.collect::<Result<_, _>>().map_err(failed)?))
    }

    /// Receives a snapshot as the server does: writes it to disk, loads a store from it, and passes
    /// the store and message to the node.
    pub(super) fn receive_snapshot(
        &mut self,
        to: usize,
        transfer: SnapshotInTransit,
    ) -> CheckResult {
        let SnapshotInTransit { from, from_incarnation, form, truncated, .. } = transfer;
        let cut = self.network.is_cut(from, to) || self.network.is_cut(to, from);
        let receives = self.members[to].process.as_ref().is_some_and(|it| !it.receiving);
        if cut || !receives {
            self.coverage.hit(Mark::SnapshotInterrupted);
            self.report_snapshot(to, from, from_incarnation, false);
            return Ok(());
        }

        let disk = self.failing_disk(to);
        let message = read(transfer.header.clone())?;
        let Body::Snapshot(snapshot) = &message.body else {
            return Err("a snapshot arrived with a non-snapshot message".to_owned().into());
        };

        let receiver = &mut self.process(to).transfer;
        // A restart or another transfer has replaced the records that this stream continues.
        let is_outdated = form.resumes().is_some_and(|offer| offer != receiver.offer());
        let announced = wire::announced(snapshot);
        let stored = store(Arc::new(disk.clone()), receiver, form, &transfer.chunks, &announced);

        // The files of an interrupted transfer stay open, and must not fail the next attempt.
        let is_full = stored.as_ref().is_err_and(ReceiveError::is_full);
        let failed = disk.failed() > 0;
        disk.heal();
        if is_full && !failed {
            self.coverage.hit(Mark::SnapshotDoesNotFit);
            self.process(to).transfer.discard(&disk);
        }

        let failed = failed || is_full;
        let is_stopped = self.members[to].disk.stopped();
        let is_expected = failed || is_outdated || (truncated && form == SentForm::Database);
        match stored {
            Ok(Some(_)) if truncated => Err("a truncated snapshot was accepted".to_owned().into()),
            Ok(Some(loaded)) => self.snapshot_stored(to, &transfer, message, loaded),
            Ok(None) if !truncated => Err("a whole snapshot is incomplete".to_owned().into()),
            Err(error) if is_stopped || !is_expected => {
                self.report_snapshot(to, from, from_incarnation, false);
                self.disk_failed(to, &error)
            }
            Ok(None) | Err(_) => {
                let mark = if failed { Mark::FileFailed } else { Mark::SnapshotInterrupted };
                self.coverage.hit(mark);
                self.note(TraceEvent::SnapshotRejected { member: to });
                self.report_snapshot(to, from, from_incarnation, false);
                Ok(())
            }
        }
    }

    /// Schedules the delivery of a staged snapshot to the node, unless the member crashes first.
    fn snapshot_stored(
        &mut self,
        to: usize,
        transfer: &SnapshotInTransit,
        message: Message,
        loaded: LoadedStore,
    ) -> CheckResult {
        self.coverage.hit(match transfer.form {
            SentForm::Database => Mark::DatabaseReceived,
            SentForm::Transfer { resumes: None } => Mark::TransferReceived,
            SentForm::Transfer { resumes: Some(_) } => Mark::TransferResumed,
        });
        self.note(TraceEvent::SnapshotStored { member: to, index: loaded.index });
        let store = self.sabotaged(loaded.store)?;
        self.report_snapshot(to, transfer.from, transfer.from_incarnation, true);

        let crashes = self.faults.chance(self.plan.faults.crash_at_snapshot);
        if crashes && self.healing.is_none() {
            self.coverage.hit(Mark::CrashAtSnapshot);
            let mode = self.crash_mode();
            self.crash(to, mode);
            return Ok(());
        }

        self.process(to).receiving = true;
        let is_forged = transfer.from_incarnation == u32::MAX;
        let message = self.plant_in_snapshot_message(to, is_forged, message);
        let after = self.rng.between(0, 50 * MS);
        self.schedule_in_process(to, after, SimInput::Snapshot(message, Box::new(store)).into());
        Ok(())
    }

    /// Reports the result of a snapshot transfer to its sender, if that process is still running.
    fn report_snapshot(&mut self, peer: usize, from: usize, incarnation: u32, ok: bool) {
        let peer = self.members[peer].id;
        let at = self.now + self.rng.between(0, SECOND / 10);
        let what = SimInput::SnapshotSent(peer, ok).into();
        self.queue.push(at, SimEvent::ProcessEvent { member: from, incarnation, event: what });
    }

    /// Returns the received store or, with the `SkipEntry` bug, a store that lacks one entry.
    fn sabotaged(&mut self, store: quoin_store::Store) -> Result<quoin_store::Store, Violation> {
        if self.plan.sabotage != Some(Sabotage::SkipEntry) {
            return Ok(store);
        }
        let applied = store.applied().index;
        let first = self.plan.members as u64 + 1;
        let skipped = if applied > first { self.rng.between(first, applied) } else { 0 };
        self.agreement.replay(applied, skipped)
    }
}

impl SentForm {
    /// Returns the offer that the stream resumes, if any.
    fn resumes(self) -> Option<TransferOffer> {
        match self {
            Self::Database => None,
            Self::Transfer { resumes } => resumes,
        }
    }
}

/// Writes a received snapshot to disk and loads it. Returns `None` if a state transfer stops early.
pub(crate) fn store(
    disk: Arc<dyn FileSystem>,
    receiver: &mut TransferReceiver,
    form: SentForm,
    chunks: &[Bytes],
    announced: &AnnouncedSnapshot,
) -> Result<Option<LoadedStore>, ReceiveError> {
    let (fs, mut chunks) = (disk.as_ref(), chunks.iter());
    if form == SentForm::Database {
        receiver.discard(fs);
        let mut received = ReceivedDatabase::begin(disk, &data_dir().store())?;
        chunks.try_for_each(|chunk| received.push(chunk))?;
        return received.finish(announced).map(Some);
    }
    receiver.begin(fs)?;
    chunks.try_for_each(|chunk| receiver.push(fs, chunk))?;
    // A checkpoint is a single event here, so none is in progress.
    receiver.is_complete().then(|| receiver.finish(fs, announced)).transpose()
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
