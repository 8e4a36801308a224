//! Receives a state transfer and stages it next to the checkpoints (see [`ReceivedId`]).
//!
//! Invariants:
//! - Nothing is staged unless the stream is complete and the state has the sender's hash.
//! - Records are kept for a later attempt only if a stream stops without an error. They are
//!   described only in memory, so a restart discards them.

use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use quoin_vfs::{File, FileSystem};

use super::frame::{FrameDecoder, FrameKind, TransferFrame};
use super::incoming::{self, IncomingSegments, io_error};
use super::resume::{ResumePoint, StreamStart, TransferOffer, read_revision};
use crate::bbolt::{AnnouncedSnapshot, ReceiveError, remove_staged_and_spooled};
use crate::checkpoint::{Checkpoint, CheckpointId, LoadedStore, ReceivedId};
use crate::history::segment::SYNC_BYTES;
use crate::key_loader::KeyLoader;
use crate::kv::Kv;
use crate::record::Record;
use crate::state_hash::STATE_HASH_VERSION;
use crate::store::{AppliedEntry, Store};

/// The head is stored in the subdirectory as this checkpoint.
const HEAD: CheckpointId = CheckpointId { index: 0 };

/// Receives state transfers into one store directory, and remembers an interrupted one.
///
/// The caller must run one transfer at a time, of either form, and only after Raft has accepted or
/// rejected the previous snapshot. To interrupt a transfer, it simply stops calling [`Self::push`].
pub struct TransferReceiver {
    dir: PathBuf,
    segment_bytes: u64,
    records: Option<ReceivedRecords>,
    attempt: TransferAttempt,
}

/// The records received so far, by one attempt or several.
struct ReceivedRecords {
    /// The start frame of the latest attempt.
    start: StreamStart,
    keys: KeyLoader,
    segments: IncomingSegments,
}

/// The state of one stream.
#[derive(Default)]
struct TransferAttempt {
    decoder: FrameDecoder,
    /// The kind of the last frame.
    last: Option<FrameKind>,
    head: Option<Box<dyn File>>,
    head_bytes: u64,
    /// The sender's state hash, if this release computes the same hash.
    hash: Option<u64>,
}

impl TransferReceiver {
    /// Creates a receiver for the store directory `dir`, which writes segments of `segment_bytes`.
    #[must_use]
    pub fn new(dir: &Path, segment_bytes: u64) -> Self {
        let segment_bytes = segment_bytes.min(u32::MAX.into());
        let attempt = TransferAttempt::default();
        Self { dir: dir.to_owned(), segment_bytes, records: None, attempt }
    }

    /// Removes the files of a transfer into `dir` that no receiver remembers.
    pub fn remove_unfinished(fs: &dyn FileSystem, dir: &Path) {
        incoming::remove(fs, dir);
    }

    /// Returns the offer for the sender, which specifies where an interrupted transfer can resume.
    #[must_use]
    pub fn offer(&self) -> TransferOffer {
        TransferOffer { resume: self.records.as_ref().and_then(ReceivedRecords::resume_point) }
    }

    /// Prepares for a new stream, and discards any previously staged snapshot.
    pub fn begin(&mut self, fs: &dyn FileSystem) -> Result<(), ReceiveError> {
        self.attempt = TransferAttempt::default();
        remove_staged_and_spooled(fs, &self.dir)
    }

    /// Processes the next chunk of the stream. An error discards everything received so far.
    pub fn push(&mut self, fs: &dyn FileSystem, bytes: &[u8]) -> Result<(), ReceiveError> {
        self.attempt.decoder.push(bytes);
        let processed = self.process_frames(fs);
        if processed.is_err() {
            self.discard(fs);
        }
        processed
    }

    /// Returns whether the whole stream has arrived.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.attempt.last == Some(FrameKind::End) && self.attempt.decoder.is_empty()
    }

    /// Validates the received state against `announced` and stages it. On success it is durable
    /// under the [`ReceivedId`] of the announced entry, and the caller must adopt or discard it. An
    /// error discards everything received.
    ///
    /// No checkpoint may be written meanwhile.
    pub fn finish(
        &mut self,
        fs: &dyn FileSystem,
        announced: &AnnouncedSnapshot,
    ) -> Result<LoadedStore, ReceiveError> {
        let staged = self.stage(fs, announced);
        self.discard(fs);
        staged
    }

    /// Forgets an interrupted transfer and removes its files.
    pub fn discard(&mut self, fs: &dyn FileSystem) {
        // Close the files first, so that each removal frees its blocks.
        self.records = None;
        self.attempt = TransferAttempt::default();
        incoming::remove(fs, &self.dir);
    }

    fn process_frames(&mut self, fs: &dyn FileSystem) -> Result<(), ReceiveError> {
        use FrameKind::{End, Head, Records, Start};
        while let Some(frame) = self.attempt.decoder.next_frame().map_err(ReceiveError::Stream)? {
            let TransferFrame { kind, payload } = frame;
            let previous = self.attempt.last.replace(kind);
            match (previous, kind, &mut self.records) {
                (None, Start, _) => self.start(fs, &payload)?,
                (Some(Start | Records), Records, Some(records)) => records.push(fs, payload)?,
                (Some(Records | Head), Head, _) => self.write_head(fs, &payload)?,
                (Some(Head), End, _) => self.attempt.hash = read_hash(&payload)?,
                _ => return Err(ReceiveError::Stream("a frame out of order")),
            }
        }
        Ok(())
    }

    /// Handles a stream's start frame: starts from scratch, or keeps the records of an interrupted
    /// attempt if the stream resumes after them.
    fn start(&mut self, fs: &dyn FileSystem, payload: &[u8]) -> Result<(), ReceiveError> {
        let start = StreamStart::decode(payload);
        let start = start.ok_or(ReceiveError::Stream("an unknown version"))?;
        let Some(after) = start.after else {
            // Close the previous attempt's files, which are removed as the new ones are written.
            self.records = None;
            let segments =
                IncomingSegments::create(fs, &self.dir, start.index, self.segment_bytes)?;
            self.records = Some(ReceivedRecords { start, keys: KeyLoader::default(), segments });
            return Ok(());
        };

        // The offer that the sender relied on may be stale, so check the records again.
        let fits = |point: ResumePoint| point.last == after && point.is_valid_for(&start);
        if let Some(records) = &mut self.records
            && records.resume_point().is_some_and(fits)
        {
            records.start = start;
            return Ok(());
        }
        Err(ReceiveError::Stream("it does not continue the received records"))
    }

    /// Appends a part of the [head](crate::transfer) to its file. Regular syncs keep a large one
    /// from leaving an unsynced backlog.
    fn write_head(&mut self, fs: &dyn FileSystem, payload: &[u8]) -> Result<(), ReceiveError> {
        let path = HEAD.path(&incoming::directory(&self.dir));
        let file = match self.attempt.head.take() {
            Some(file) => file,
            None => fs.create(&path).map_err(io_error(&path))?,
        };

        let file = self.attempt.head.insert(file);
        let offset = self.attempt.head_bytes;
        file.write_at(payload, offset).map_err(io_error(&path))?;
        self.attempt.head_bytes += payload.len() as u64;

        if SYNC_BYTES.is_reached(offset % SYNC_BYTES.value() + payload.len() as u64) {
            file.sync_data().map_err(io_error(&path))?;
        }
        Ok(())
    }

    /// Builds the state from a complete stream, verifies it, and saves it for Raft to accept or
    /// reject.
    fn stage(
        &mut self,
        fs: &dyn FileSystem,
        announced: &AnnouncedSnapshot,
    ) -> Result<LoadedStore, ReceiveError> {
        let ReceivedRecords { start, keys, segments } = match self.records.take() {
            Some(records) if self.is_complete() => records,
            Some(_) | None => {
                return Err(ReceiveError::Stream("it does not stop at its end frame"));
            }
        };

        let dir = &self.dir;
        let id = ReceivedId { index: announced.index, term: announced.term };
        let mut store = load_head(fs, dir, &start, id)?;
        let (history, numbers) = segments.finish()?;
        // This also repeats any compaction that happened between two attempts.
        let (index, history) = keys.finish(history, start.compacted, &mut store.leases);
        store.kv = Kv::restored(index, history, start.revision, start.compacted);
        if self.attempt.hash.is_some_and(|hash| hash != store.view().state_point().state) {
            return Err(ReceiveError::Stream("the state hash differs from the sender's"));
        }

        announced.keep_local_v2(&mut store);
        let checkpoint = store.checkpoint(announced.conf.clone());
        incoming::move_up(fs, dir, numbers.clone())?;
        let written = checkpoint.write_received(fs, dir);

        // Free the index before loading it again. Loading proves that a restart could use it.
        drop((checkpoint, store));
        let loaded = written.and_then(|id| id.load(fs, dir));
        if loaded.is_err() {
            // The disk may be full, and a lagging member rarely writes a checkpoint.
            id.discard(fs, dir);
            incoming::remove_moved(fs, dir, numbers);
        }
        Ok(loaded?)
    }
}

impl std::fmt::Debug for TransferReceiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TransferReceiver").field("offer", &self.offer()).finish_non_exhaustive()
    }
}

impl ReceivedRecords {
    /// Returns where another attempt can resume, or `None` if no record has arrived.
    fn resume_point(&self) -> Option<ResumePoint> {
        let StreamStart { origin, index, compacted, .. } = self.start;
        let last = self.keys.last();
        if last.main > 0 { Some(ResumePoint { origin, index, compacted, last }) } else { None }
    }

    /// Validates, indexes and writes the records of one frame.
    fn push(&mut self, fs: &dyn FileSystem, mut payload: Bytes) -> Result<(), ReceiveError> {
        while !payload.is_empty() {
            let record = read_record(&mut payload);
            let record = record.ok_or(ReceiveError::Stream("a malformed frame of records"))?;

            if record.revision.main > self.start.revision {
                return Err(ReceiveError::Stream("a record after the current revision"));
            }
            self.keys.push(&record).map_err(ReceiveError::Stream)?;
            self.segments.append(fs, &record)?;
        }
        Ok(())
    }
}

fn read_record(payload: &mut Bytes) -> Option<Record> {
    let tombstone = match payload.try_get_u8().ok()? {
        0 => false,
        1 => true,
        _ => return None,
    };
    let revision = read_revision(payload)?;
    let length = payload.try_get_u32_le().ok()? as usize;
    if length > payload.len() {
        return None;
    }
    Some(Record { revision, tombstone, bytes: payload.split_to(length) })
}

/// Decodes the end frame. Returns `None` if the sender's hash is not comparable.
fn read_hash(mut payload: &[u8]) -> Result<Option<u64>, ReceiveError> {
    match (payload.try_get_u32_le(), payload.try_get_u64_le(), payload.is_empty()) {
        (Ok(STATE_HASH_VERSION), Ok(hash), true) => Ok(Some(hash)),
        (Ok(_), Ok(_), true) => Ok(None),
        _ => Err(ReceiveError::Stream("a malformed end frame")),
    }
}

/// Loads all state except the keys, and checks that it is the state after entry `id`.
fn load_head(
    fs: &dyn FileSystem,
    dir: &Path,
    start: &StreamStart,
    id: ReceivedId,
) -> Result<Store, ReceiveError> {
    let store = Checkpoint::load(fs, &incoming::directory(dir), HEAD)?.store;

    let ReceivedId { index, term } = id;
    let AppliedEntry { index: found, term: found_term } = store.applied();
    // The log resumes after the announced entry. A state at any other index would skip entries or
    // apply them twice.
    if found != index || found_term != term {
        return Err(ReceiveError::MetadataMismatch { index, term, found, of: Some(found_term) });
    }

    let matches_start = found == start.index
        && store.kv.revision == start.revision
        && store.kv.compacted == start.compacted;
    let has_records = store.kv.history.view().last().is_some();
    if !matches_start || has_records {
        return Err(ReceiveError::Stream("a head that contradicts the start frame"));
    }
    Ok(store)
}
