//! The WAL writes of one turn, and the messages that must wait until those writes are durable.
//!
//! Invariant: the caller sends [`LogWork::messages`], calls
//! [`Node::persisted`](crate::Node::persisted) and calls [`LogWork::resolve_snapshots`] only after
//! a successful sync that covers the work. Votes and acknowledgments assert that data is on disk,
//! and a received snapshot may become a checkpoint only once the WAL records it.

use std::path::Path;
use std::sync::OnceLock;

use quoin_datadir::lineage;
use quoin_raft::{Body, Entry, HardState, Index, Message, SnapshotMeta};
use quoin_store::{CheckpointError, Erasure, ReceivedId, View};
use quoin_vfs::FileSystem;
use quoin_wal::{Wal, WalError, WalPosition};

/// The number of WAL segments that a member with corrupt store files retains. etcd retains as many
/// by default, so operators have the space.
pub const PINNED_SEGMENTS: usize = 5;

/// The most [`LogWork`] that shares one sync. It covers all that queues up during a stall, or a
/// slow disk would never catch up.
pub const WORK_PER_SYNC_MAX: usize = 1 << 18;

/// One turn's batch of WAL work. Batches are written in turn order, and several may share one sync.
#[derive(Debug, Default)]
pub struct LogWork {
    /// The number to pass to [`Node::persisted`](crate::Node::persisted) after the sync, if the
    /// batch contains writes from Raft.
    pub ready: Option<u64>,
    /// The term, vote and commit index to record, if they changed.
    pub hard_state: Option<HardState>,
    /// Entries to append. They replace any existing entries at or after their first index.
    pub entries: Vec<Entry>,
    /// A snapshot record to write. Its state is already durable in the data directory, so replay
    /// can start after its index.
    pub snapshot: Option<SnapshotMeta>,
    /// The received snapshot that the `snapshot` record refers to. It becomes a checkpoint after
    /// the sync.
    pub adopt: Option<ReceivedId>,
    /// The state of that snapshot, for the `.snap` file that must precede its record.
    pub installed: Option<View>,
    /// The WAL position after this batch. Set by [`LogWork::append_to`].
    pub position: OnceLock<WalPosition>,
    /// Received snapshots that Raft rejected, whose files must be deleted.
    pub discard: Vec<ReceivedId>,
    /// Entries up to this index are no longer needed, so WAL segments wholly before it can be
    /// deleted.
    pub release: Option<Index>,
    /// A change to the WAL's pin, which applies to this batch and all later ones.
    pub pin_request: Option<PinRequest>,
    /// Whether the next entry must start a new segment.
    pub seals: bool,
    /// The end of an [erasure](crate::Node::erase), whose last step is the log's.
    pub erased: Option<FinishedErasure>,
    /// Whether the batch needs a sync. False if only the commit index changed, which is safe to
    /// lose in a crash.
    pub must_sync: bool,
    /// Whether the disk must be tested, even if the log has nothing to sync.
    pub is_probe: bool,
    /// The messages to send after the sync.
    pub messages: Vec<Message>,
}

/// An erasure that a node has been asked for.
#[derive(Debug)]
pub(crate) struct RequestedErasure {
    /// The WAL must keep the entries after this one.
    pub(crate) log_limit: Index,
    /// The progress, once the store has collected its garbage.
    pub(crate) store: Option<Erasure>,
}

/// An erasure that has written its last checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinishedErasure {
    /// Whether the store has replaced all its segments.
    pub is_complete: bool,
    /// The index to pass to [`Wal::erase_to`], after the sync.
    pub release: Index,
}

/// A change to the pin that exempts the newest segments from release. Only the WAL knows whether
/// a pin is active; see [`Wal::pin_segments`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinRequest {
    /// Start a pin, unless one is active.
    Start,
    /// Cancel the pin, if one is active.
    Cancel,
}

impl LogWork {
    /// Returns true if there is nothing to do.
    ///
    /// `ready` is set whenever there are entries or a hard state to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let has_writes = self.ready.is_some() || self.snapshot.is_some() || self.release.is_some();
        let has_snapshots = self.adopt.is_some() || !self.discard.is_empty();
        !has_writes && !has_snapshots && self.erased.is_none() && self.messages.is_empty()
    }

    /// Takes the messages of the work that shared one sync, in order.
    ///
    /// Consecutive acknowledgments to one leader are merged. After a stall, there would be more
    /// than the transport can queue.
    pub fn take_messages(batch: &mut [Self]) -> Vec<Message> {
        let all = batch.iter_mut().flat_map(|work| std::mem::take(&mut work.messages));
        let mut messages: Vec<Message> = all.collect();
        messages.dedup_by(|later, earlier| merge_acknowledgment(earlier, later));
        messages
    }

    /// Appends the batch to the WAL without syncing.
    ///
    /// # Errors
    /// Fails if the WAL cannot be written. The WAL then rejects all further operations, and the
    /// member must stop without sending anything more.
    pub fn append_to(&self, wal: &mut Wal) -> Result<(), WalError> {
        // Do not wait for a release: the size of a pin depends on the segments at its start.
        match self.pin_request {
            Some(PinRequest::Start) => wal.pin_segments(PINNED_SEGMENTS),
            Some(PinRequest::Cancel) => wal.pin_segments(0),
            None => {}
        }

        if self.seals {
            wal.seal_before_next_entry();
        }

        // Write the snapshot record before the hard state, whose commit index may refer to it.
        if let Some(snapshot) = &self.snapshot {
            wal.append_snapshot(snapshot)?;
        }
        wal.append(self.hard_state.as_ref(), &self.entries)?;
        self.position.get_or_init(|| wal.position());
        Ok(())
    }

    /// Adopts or discards received snapshots in the checkpoint directory `dir`.
    ///
    /// Call this after syncing the batch, and before releasing segments or sending messages.
    /// Returns the number of snapshots handled. Each one frees the caller to receive another.
    ///
    /// # Errors
    /// Fails on an I/O error. The WAL then records a snapshot that is not yet a checkpoint, so the
    /// member must stop. The next startup completes the adoption.
    pub fn resolve_snapshots(
        &self,
        fs: &dyn FileSystem,
        dir: &Path,
    ) -> Result<usize, CheckpointError> {
        self.record_lineage(fs, dir);

        // Adopt before discarding. After a crash in between, recovery discards the rest.
        let mut resolved = self.discard.len();
        if let Some(adopted) = self.adopt {
            adopted.adopt(fs, dir)?;
            resolved += 1;
        }
        for rejected in &self.discard {
            rejected.discard(fs, dir);
        }

        Ok(resolved)
    }

    /// Writes the lineage file of an adopted snapshot and removes older lineage files. Errors are
    /// ignored, because the next startup does both again.
    ///
    /// A lineage file holds the WAL position that proves which log a checkpoint belongs to.
    fn record_lineage(&self, fs: &dyn FileSystem, dir: &Path) {
        if let Some(adopted) = self.adopt
            && let Some(&position) = self.position.get()
        {
            lineage::write(fs, dir, Index(adopted.index), position).ok();
        }
        if let Some(snapshot) = &self.snapshot {
            lineage::remove(fs, dir, |index| index < snapshot.index).ok();
        }
    }
}

/// Makes `earlier` acknowledge all that `later` does. Returns false if that is not possible.
fn merge_acknowledgment(earlier: &mut Message, later: &Message) -> bool {
    if earlier.to == later.to
        && earlier.term == later.term
        && let Body::AppendResponse { index, reject: None } = &mut earlier.body
        && let Body::AppendResponse { index: later_index, reject: None } = later.body
    {
        *index = later_index.max(*index);
        return true;
    }
    false
}

#[cfg(test)]
mod tests {
    use quoin_raft::{NodeId, Rejection, Term};

    use super::*;

    fn response(to: u64, term: u64, index: u64, reject: Option<Rejection>) -> Message {
        let body = Body::AppendResponse { index: Index(index), reject };
        Message { to: NodeId(to), from: NodeId(9), term: Term(term), body }
    }

    #[test]
    fn only_acknowledgments_to_one_leader_are_merged() {
        let ack = |to, term, index| response(to, term, index, None);
        let hint = Rejection { hint_index: Index(7), hint_term: Term(1) };
        let rejection = response(1, 1, 9, Some(hint));
        let kept = [rejection, ack(1, 1, 9), ack(1, 2, 4), ack(2, 2, 4)];

        let messages = [ack(1, 1, 5), ack(1, 1, 7), ack(1, 1, 6)].into_iter().chain(kept.clone());
        let work = |message| LogWork { messages: vec![message], ..LogWork::default() };
        let mut batch: Vec<LogWork> = messages.map(work).collect();
        let merged = LogWork::take_messages(&mut batch);
        assert_eq!(merged[0], ack(1, 1, 7));
        assert_eq!(merged[1..], kept);
    }
}
