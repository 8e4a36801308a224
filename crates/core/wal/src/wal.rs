//! The write path of the log: appending, syncing, rotating and releasing segments.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use quoin_raft::{Entry, HardState, Index, SnapshotMeta};
use quoin_vfs::{
    File, FileSystem, Lock, NameStatus, OpenMode, Threshold, publish_copy, rename_open,
};

use crate::WalOptions;
use crate::error::{IoContext, WalError};
use crate::frame::MAX_RECORD;
use crate::mark::{MarkFile, SyncedMark};
use crate::position::{DurablePosition, WalPosition};
use crate::record::WalRecordEncoder;
use crate::segment::{self, Growth, SegmentName, Tail};
use crate::spare::{Spare, SpareJob, SpareToken};

/// A member's write-ahead log, open for appending.
///
/// Appended records are encoded into a buffer, written by [`Wal::flush`] or [`Wal::sync`], and
/// durable once [`Wal::sync`] returns. After a failed write or sync, all further writes fail,
/// unless the error is [`WalError::Full`].
pub struct Wal {
    pub(crate) fs: Arc<dyn FileSystem>,
    pub(crate) dir: PathBuf,
    pub(crate) lock: Arc<dyn Lock>,
    /// The lock on the last segment. It excludes etcd, which locks segments instead of the
    /// directory.
    pub(crate) tail_lock: Box<dyn Lock>,
    /// The lock on the previous segment. It excludes a process that listed the segments just before
    /// the last rotation.
    pub(crate) previous_lock: Option<Box<dyn Lock>>,
    pub(crate) growth: Growth,
    /// The raw payload of the metadata record, which every new segment repeats.
    pub(crate) metadata: Vec<u8>,
    /// The segments, oldest first. The last one is the tail.
    pub(crate) segments: Vec<SegmentName>,
    /// Minimum number of segments to retain, even if recovery does not need them.
    pub(crate) segments_min: usize,
    pub(crate) space: LogSpace,
    /// Whether the segment before the tail was sealed early, and has no preallocated space.
    pub(crate) is_previous_small: bool,
    /// See [`Wal::pin_segments`].
    pub(crate) segments_pinned: usize,
    /// See [`Wal::seal_before_next_entry`].
    pub(crate) is_seal_requested: bool,
    pub(crate) tail: Tail,
    pub(crate) encoder: WalRecordEncoder,
    pub(crate) mark: Option<MarkFile>,
    pub(crate) durable: DurablePosition,
    pub(crate) hard_state: HardState,
    /// Index of the last entry, or of the snapshot that the log continues from.
    pub(crate) last: Index,
    /// Bytes written to the tail since the last sync.
    pub(crate) unsynced: u64,
    pub(crate) failed: bool,
    /// Number of record bytes written since the log was opened.
    pub(crate) written: u64,
    pub(crate) spare: SpareState,
}

/// How far the log gives way to the other files on its volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogSpace {
    /// Not at all.
    Ample,
    /// It has no preallocated segment, and keeps or pins at most two segments.
    Low,
    /// It also seals segments early, because only a sealed segment can be released, and keeps no
    /// large one.
    Full,
}

/// The preallocation state of the next segment.
#[derive(Debug, Default)]
pub(crate) struct SpareState {
    ready: Option<Spare>,
    /// Has a strong reference while a job or its result exists.
    job: Weak<SpareToken>,
    /// The tail offset at which the last job for the next segment was issued.
    requested_at: Option<u64>,
}

/// Handles of segments that are unlinked but still open.
///
/// Closing one frees its blocks and cached pages, which takes about 40 ms. Latency-sensitive
/// callers should drop this value on another thread.
#[derive(Debug, Default)]
pub struct ReleasedSegments(Vec<Box<dyn File>>);

impl ReleasedSegments {
    /// Returns true if there is nothing to free.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Maximum number of files that one release keeps open. A release typically has one or two
/// segments, but a log that was never truncated may have thousands.
const RELEASED_MAX: usize = 8;

/// The segments that a tailer needs in order to follow a rotation.
const KEPT_GIVING_WAY: usize = 2;

/// While the disk is full, a segment is sealed at this fraction of its size.
const SMALL_SEGMENT_DIVISOR: u64 = 16;

/// Buffer size at which records are written out, without a sync.
const BUFFER_BYTES: Threshold = Threshold::new("wal: write buffer", 4 * 1024 * 1024, 600);

/// Upper bound on the bytes that a record adds to an entry's payload.
const RECORD_OVERHEAD: u64 = 64;

/// A failed preallocation job is reissued after `segment_bytes / SPARE_RETRIES` more bytes are
/// written.
const SPARE_RETRIES: u64 = 8;

/// Temporary name of the next segment when no preallocated one is ready, and of the copy of a
/// deleted tail.
const NEXT_FILE_NAME: &str = "next.tmp";

impl Wal {
    /// Appends `entries`, then `hard_state`. The entries overwrite the log from their first index
    /// on.
    ///
    /// # Errors
    /// Returns [`WalError::TooLarge`], without appending anything, if an entry does not fit in a
    /// record. Also fails if this or an earlier write fails.
    ///
    /// # Panics
    /// Panics if the entries are not consecutive or leave a gap after the last entry.
    pub fn append(
        &mut self,
        hard_state: Option<&HardState>,
        entries: &[Entry],
    ) -> Result<(), WalError> {
        self.check_usable()?;

        // Validate the whole batch first, because a partly encoded batch cannot be rolled back.
        for entry in entries {
            let bytes = entry.data.len();
            if bytes as u64 > MAX_RECORD - RECORD_OVERHEAD {
                return Err(WalError::TooLarge { index: entry.index, bytes });
            }
        }

        if !entries.is_empty() {
            self.seal_if_due()?;
        }
        for (position, entry) in entries.iter().enumerate() {
            // The first entry may overlap the log: this is how a follower overwrites a failed
            // leader's entries. On replay, the later record wins.
            let index = entry.index;
            let last = self.last;
            let follows = if position == 0 { index <= last.next() } else { index == last.next() };
            assert!(follows && index > Index::ZERO, "entry {index} cannot follow {last}");
            self.encoder.put_entry(entry);
            self.last = index;
            self.write_if_large()?;
        }

        // As in etcd, write the hard state last: a crash may keep only a prefix of the write, and a
        // commit index must not survive without its entries.
        if let Some(hard_state) = hard_state {
            self.encoder.put_state(hard_state);
            self.hard_state = *hard_state;
        }
        Ok(())
    }

    /// Appends a snapshot record, which states that the state up to its index is durable elsewhere
    /// and that replay may start there. If the snapshot is ahead of the log, the log continues
    /// after it.
    ///
    /// For an installed snapshot, append this record before the hard state that commits its index.
    ///
    /// # Errors
    /// Fails if an earlier write or sync failed.
    pub fn append_snapshot(&mut self, snapshot: &SnapshotMeta) -> Result<(), WalError> {
        self.check_usable()?;
        self.encoder.put_snapshot(snapshot);
        // A leader's snapshot can be ahead of the log. The next entry then follows the snapshot,
        // and the gap is valid.
        self.last = self.last.max(snapshot.index);
        Ok(())
    }

    /// Writes the buffered records without syncing. This suffices if only the commit index changed.
    ///
    /// # Errors
    /// Fails if this or an earlier write fails.
    pub fn flush(&mut self) -> Result<(), WalError> {
        self.check_usable()?;
        self.poison_on_error(Self::write_buffer)
    }

    /// Makes all appended records durable, then rotates to a new segment if the current one is
    /// full.
    ///
    /// # Errors
    /// Fails if this or an earlier write or sync fails. The appended records may or may not be
    /// durable in that case.
    pub fn sync(&mut self) -> Result<(), WalError> {
        self.check_usable()?;
        self.poison_on_error(|wal| {
            wal.write_and_sync()?;

            // Rotate only after the sync. Recovery treats any invalid record in a non-final segment
            // as corruption, so this segment must be durable before the next one gets its name.
            if wal.tail.end >= wal.growth.segment_bytes { wal.cut() } else { Ok(()) }
        })
    }

    /// Tests the disk with one sync, without adding to the log. If the log has nothing to sync,
    /// rewrites and syncs the small file that records how far it is durable.
    ///
    /// # Errors
    /// See [`Wal::sync`].
    pub fn exercise_disk(&mut self) -> Result<(), WalError> {
        let has_records = self.unsynced > 0 || !self.encoder.buffer.is_empty();
        self.sync()?;
        if has_records {
            return Ok(());
        }

        self.poison_on_error(|wal| {
            wal.write_mark()?;
            match &wal.mark {
                Some(mark) => mark.sync(),
                None => Ok(()),
            }
        })
    }

    /// Exempts the newest `count` segments from [`Wal::release_to`], so that a
    /// [`Tailer`](crate::Tailer) can fall that far behind.
    pub fn keep_segments(&mut self, count: usize) {
        self.segments_min = count;
    }

    /// Exempts the newest `count` segments from [`Wal::release_to`], or up to twice as many if the
    /// log has them when the pin starts. Zero cancels it. [`Wal::keep_segments`] still applies.
    ///
    /// A pin keeps entries from which corrupt store files may be salvaged. Repeating the call does
    /// not enlarge it.
    pub fn pin_segments(&mut self, count: usize) {
        if count == 0 || self.segments_pinned == 0 {
            self.segments_pinned = self.segments.len().clamp(count, 2 * count);
        }
    }

    /// Unlinks the segments that are not needed to read the entries after `index`. Dropping the
    /// result frees their disk space.
    ///
    /// # Errors
    /// Fails if a file cannot be removed, or if an earlier write or sync failed.
    pub fn release_to(&mut self, index: Index) -> Result<ReleasedSegments, WalError> {
        self.release(index, self.kept_segments())
    }

    /// Like [`Wal::release_to`], but keeps no segment for a tailer. A pin still applies.
    ///
    /// # Errors
    /// See [`Wal::release_to`].
    pub fn erase_to(&mut self, index: Index) -> Result<ReleasedSegments, WalError> {
        self.release(index, self.segments_pinned)
    }

    /// Makes the next entry start a new segment, so that all earlier ones can be released.
    pub fn seal_before_next_entry(&mut self) {
        self.is_seal_requested = true;
    }

    /// Starts a segment from which the log can be read after `snapshot`, so that all earlier ones
    /// can be released without a new entry. `later` are all entries after the snapshot.
    ///
    /// A tailer cannot follow this, so it is for a member that does not run.
    ///
    /// # Errors
    /// Fails if this or an earlier write fails, or if the disk is full.
    pub fn restart_at(&mut self, snapshot: &SnapshotMeta, later: &[Entry]) -> Result<(), WalError> {
        self.check_usable()?;
        assert_eq!(snapshot.index.0 + later.len() as u64, self.last.0, "no entry is dropped");

        self.poison_on_error(|wal| {
            wal.write_and_sync()?;
            wal.hard_state.commit = wal.hard_state.commit.max(snapshot.index);

            let mut header = wal.encode_header();
            header.put_snapshot(snapshot);
            later.iter().for_each(|entry| header.put_entry(entry));
            wal.start_segment(snapshot.index, header)
        })
    }

    fn release(&mut self, index: Index, kept: usize) -> Result<ReleasedSegments, WalError> {
        self.check_usable()?;

        let mut released = ReleasedSegments::default();
        let first_needed = segment::position_of(&self.segments, index).unwrap_or(0);
        let first_kept = self.segments.len().saturating_sub(kept);
        let count = first_needed.min(first_kept);
        assert!(count < self.segments.len(), "the tail is never released");
        if count == 0 {
            return Ok(released);
        }

        // Remove the oldest first, so that a crash leaves no gap.
        for _ in 0..count {
            let path = self.segments[0].path(&self.dir);
            // If the open fails, `remove` frees the space synchronously, which is only slower.
            if released.0.len() < RELEASED_MAX
                && let Ok(file) = self.fs.open(&path, OpenMode::Read)
            {
                released.0.push(file);
            }
            // Not wrapped in `poison_on_error`: a failed removal wastes space, but the log stays
            // usable.
            match self.fs.remove(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => other.context("remove", &path)?,
            }
            self.segments.remove(0);
        }

        if self.segments.len() == 1 {
            // The lock would keep the space of the removed segment allocated.
            self.previous_lock = None;
        }
        // A failed directory sync leaves the on-disk entries unknown, so it fails the log.
        self.poison_on_error(|wal| wal.fs.sync_dir(&wal.dir).context("sync", &wal.dir))?;
        Ok(released)
    }

    /// Returns a job that preallocates the next segment. Returns `None` if a spare is ready or in
    /// progress, if a job was issued recently, if batches are large, or if the log has failed.
    pub fn spare_job(&mut self) -> Option<SpareJob> {
        let end = self.tail.end;
        let pause = self.growth.segment_bytes / SPARE_RETRIES;
        // Back off after a failed job. On a full disk it would otherwise restart on every turn and
        // fill the disk each time.
        let too_soon = self.spare.requested_at.is_some_and(|at| end < at.saturating_add(pause));
        if self.failed || self.spare.job.strong_count() > 0 || too_soon || self.growth.is_bulk() {
            return None;
        }

        let token = Arc::new(SpareToken { _lock: Arc::clone(&self.lock) });
        self.spare.job = Arc::downgrade(&token);
        self.spare.requested_at = Some(end);
        Some(SpareJob {
            fs: Arc::clone(&self.fs),
            dir: self.dir.clone(),
            bytes: self.growth.segment_bytes,
            token,
        })
    }

    /// Returns true if the tail's file, including its preallocated part, has less than a quarter of
    /// a segment's size. [`Wal::spare_job`] can wait until then.
    #[must_use]
    pub fn is_tail_small(&self) -> bool {
        self.tail.zeroed < self.growth.segment_bytes / 4
    }

    /// Stores a preallocated segment for the next rotation.
    ///
    /// # Panics
    /// Panics if `spare` came from another log's job.
    pub fn install_spare(&mut self, spare: Spare) {
        let is_own_job = self.spare.job.ptr_eq(&Arc::downgrade(&spare.token));
        assert!(is_own_job, "the spare segment belongs to another log");
        self.spare.ready = Some(spare);
    }

    /// Returns the disk space level, which limits the segments that the log keeps and preallocates.
    #[must_use]
    pub fn space(&self) -> LogSpace {
        self.space
    }

    /// Sets the disk space level. Unless it is `Ample`, deletes the preallocated next segment,
    /// except while a job is still writing it.
    pub fn set_space(&mut self, space: LogSpace) {
        self.space = space;
        if space == LogSpace::Ample {
            return;
        }

        self.spare.ready = None;
        if self.spare.job.strong_count() == 0 {
            // An earlier process may have left the file. An error only wastes space.
            self.fs.remove(&self.dir.join(crate::spare::FILE_NAME)).ok();
        }
    }

    /// Returns true if a write or sync has failed, so that the log rejects all further writes.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.failed
    }

    /// Returns true if the last segment has no name, so that its records vanish with this log.
    #[must_use]
    pub fn is_tail_deleted(&self) -> bool {
        self.tail.file.name_status(&self.tail.path) == NameStatus::Deleted
    }

    /// Returns the index of the last entry, or of the snapshot that the log continues from.
    #[must_use]
    pub fn last_index(&self) -> Index {
        self.last
    }

    /// Returns the index of the last entry in a sealed segment, that is, one before the tail.
    #[must_use]
    pub fn sealed_index(&self) -> Index {
        Index(self.tail_name().first.0.saturating_sub(1))
    }

    /// Returns how many bytes of records were written since the log was opened.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.written
    }

    /// Returns the directory of the log.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns how many segments stay even if recovery does not need them.
    ///
    /// With little disk space, only enough stay for a tailer to follow a rotation. With a full
    /// disk, the segment before the tail stays only if it is small.
    fn kept_segments(&self) -> usize {
        let wanted = self.segments_min.max(self.segments_pinned);
        match self.space {
            LogSpace::Ample => wanted,
            LogSpace::Full if !self.is_previous_small => 1,
            LogSpace::Low | LogSpace::Full => wanted.min(KEPT_GIVING_WAY),
        }
    }

    /// Seals the tail early, on request or while the disk is full. This precedes new entries,
    /// because a segment is released only once a checkpoint covers an entry of the next one.
    fn seal_if_due(&mut self) -> Result<(), WalError> {
        let is_for_space = self.space == LogSpace::Full
            && self.tail.end >= self.growth.segment_bytes / SMALL_SEGMENT_DIVISOR
            && self.encoder.buffer.is_empty();
        if !std::mem::take(&mut self.is_seal_requested) && !is_for_space {
            return Ok(());
        }

        let sealed = self.poison_on_error(|wal| {
            wal.write_and_sync()?;
            wal.cut()
        });
        match sealed {
            // The next flush reports this, when the whole batch is in the buffer.
            Err(WalError::Full { .. }) => Ok(()),
            other => other,
        }
    }

    fn write_and_sync(&mut self) -> Result<(), WalError> {
        self.write_buffer()?;
        // Skip redundant syncs: they flush the disk cache even if the file is clean.
        if self.unsynced > 0 { self.sync_tail() } else { Ok(()) }
    }

    fn check_usable(&self) -> Result<(), WalError> {
        if self.failed { Err(WalError::Failed) } else { Ok(()) }
    }

    /// Runs an I/O operation and permanently fails the log if it fails. The on-disk state is then
    /// unknown, and a retry could report success without writing the lost bytes. A write to a full
    /// disk is the exception: no page was dropped, and the buffer still has the records.
    fn poison_on_error(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), WalError>,
    ) -> Result<(), WalError> {
        assert!(!self.failed, "a failed write or sync is never retried");

        self.failed = true;
        let result = work(self);
        self.failed = !matches!(result, Ok(()) | Err(WalError::Full { .. }));
        result
    }

    /// Writes the buffer without syncing once it is large, to bound the memory of a long batch.
    fn write_if_large(&mut self) -> Result<(), WalError> {
        if !BUFFER_BYTES.is_reached(self.encoder.buffer.len()) {
            return Ok(());
        }
        match self.poison_on_error(Self::write_buffer) {
            // The next flush reports this, when the whole batch is in the buffer.
            Err(WalError::Full { .. }) => Ok(()),
            other => other,
        }
    }

    fn write_buffer(&mut self) -> Result<(), WalError> {
        let buffer = &mut self.encoder.buffer;
        if buffer.is_empty() {
            return Ok(());
        }

        self.tail.write(buffer, self.growth)?;
        self.written = self.written.saturating_add(buffer.len() as u64);
        self.unsynced += buffer.len() as u64;
        buffer.clear();
        // Release the memory that an unusually large entry needed.
        buffer.shrink_to(BUFFER_BYTES.value());
        Ok(())
    }

    /// Syncs the last segment and publishes the new durable position. The buffer must be empty.
    fn sync_tail(&mut self) -> Result<(), WalError> {
        self.tail.file.sync_data().context("sync", &self.tail.path)?;
        self.keep_tail_named()?;
        self.growth.synced(self.unsynced);
        self.unsynced = 0;
        self.write_mark()
    }

    /// Fails unless a restart can find the synced tail. Writes and syncs succeed on a deleted file.
    ///
    /// A deleted tail is written again, because the open handle may have the only copy of
    /// acknowledged records. The log follows its directory to another place only if that is
    /// [anchored](FileSystem::anchor).
    fn keep_tail_named(&mut self) -> Result<(), WalError> {
        let path = &self.tail.path;
        if self.tail.file.name_status(path) == NameStatus::Kept {
            return Ok(());
        }

        // Another file at the path is the operator's, and must stay.
        let has_directory = self.lock.name_status(&self.dir) == NameStatus::Kept;
        if !has_directory || self.fs.exists(path).context("look for", path)? {
            return Err(WalError::Displaced { path: path.clone() });
        }

        let copy = publish_copy(&*self.fs, &*self.tail.file, &self.dir.join(NEXT_FILE_NAME), path);
        self.tail.file = copy.context("restore the deleted", path)?;
        self.tail_lock = self.tail.file.lock().context("lock", path)?;
        self.fs.sync_dir(&self.dir).context("sync", &self.dir)
    }

    /// Publishes the log's end as durable: in memory for other threads, and in the mark file for
    /// recovery.
    pub(crate) fn write_mark(&self) -> Result<(), WalError> {
        assert!(self.encoder.buffer.is_empty(), "a sync writes all buffered records");
        assert_eq!(self.unsynced, 0, "the mark is never ahead of the disk");

        let position = self.position();
        self.durable.set(position);

        let Some(file) = &self.mark else { return Ok(()) };
        // Write the mark only after the sync. A mark ahead of the disk would make recovery mistake
        // a torn write for corruption and reject the log.
        let WalPosition { sequence, offset, checksum } = position;
        file.write(SyncedMark { sequence, offset, checksum: Some(checksum) })
    }

    fn tail_name(&self) -> SegmentName {
        *self.segments.last().expect("a log has a tail")
    }

    /// Rotates to a new segment.
    fn cut(&mut self) -> Result<(), WalError> {
        match self.start_segment(self.last.next(), self.encode_header()) {
            // The current segment grows beyond its size instead, and the next sync tries again.
            Err(WalError::Full { .. }) => Ok(()),
            other => other,
        }
    }

    /// Makes a file that starts with `header` the tail. It gets its final name only after the
    /// header is durable, so a crash leaves either no new segment or a valid one.
    fn start_segment(
        &mut self,
        first: Index,
        mut header: WalRecordEncoder,
    ) -> Result<(), WalError> {
        assert_eq!(self.unsynced, 0, "a segment is durable before the next one gets its name");

        let sequence = self.tail_name().sequence.checked_add(1).expect("sequences are exhausted");
        let name = SegmentName { sequence, first };

        // Until the rename below, a crash only leaves a temporary file, which readers ignore.
        let mut tail = self.next_tail(&header.buffer).inspect_err(|_| {
            self.fs.remove(&self.dir.join(NEXT_FILE_NAME)).ok();
        })?;
        tail.file.sync_data().context("sync", &tail.path)?;

        let path = name.path(&self.dir);
        // Lock before the rename, so that the last segment is never unlocked.
        let lock = tail.file.lock().context("lock", &tail.path)?;
        match rename_open(&*self.fs, &*tail.file, &tail.path, &path) {
            // Another process deleted the temporary file. The next sync makes a new one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            other => other.context("rename", &tail.path)?,
        }
        self.previous_lock = Some(std::mem::replace(&mut self.tail_lock, lock));
        // The directory entry must be durable before any entry is appended, or a power loss could
        // drop the file along with acknowledged entries.
        self.fs.sync_dir(&self.dir).context("sync", &self.dir)?;

        self.written = self.written.saturating_add(header.buffer.len() as u64);
        // Continue from the header's checksum, but keep the allocation of the empty buffer.
        header.buffer = std::mem::take(&mut self.encoder.buffer);
        self.encoder = header;

        tail.path = path;
        let previous_bytes = self.tail.zeroed.max(self.tail.end);
        self.is_previous_small = previous_bytes < self.growth.segment_bytes / 2;
        self.tail = tail;
        self.segments.push(name);
        self.write_mark()
    }

    /// Encodes the records that make a segment self-contained, so that older ones can be released.
    fn encode_header(&self) -> WalRecordEncoder {
        assert!(self.encoder.buffer.is_empty(), "a segment is cut only after a sync");

        let mut header = WalRecordEncoder::new(self.encoder.checksum());
        header.put_checksum();
        header.put_metadata(&self.metadata);
        // Like etcd, omit the empty hard state that precedes the first election.
        if self.hard_state != HardState::default() {
            header.put_state(&self.hard_state);
        }
        header
    }

    /// Writes `header` to the preallocated segment, or else to a new file that grows on demand.
    fn next_tail(&mut self, header: &[u8]) -> Result<Tail, WalError> {
        // Reset the backoff for the following segment's job.
        self.spare.requested_at = None;
        let mut tail = match self.spare.ready.take() {
            Some(Spare { path, file, len, token: _ }) => Tail { path, file, end: 0, zeroed: len },
            // Writers will wait for zero-filling as the file grows, which is slower but as safe.
            None => {
                let path = self.dir.join(NEXT_FILE_NAME);
                let file = self.fs.create(&path).repeatable("create", &path)?;
                Tail { path, file, end: 0, zeroed: 0 }
            }
        };

        tail.write(header, self.growth)?;
        Ok(tail)
    }
}

impl fmt::Debug for Wal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wal")
            .field("dir", &self.dir)
            .field("tail", &self.tail_name().to_string())
            .field("end", &self.tail.end)
            .field("last", &self.last)
            .field("failed", &self.failed)
            .finish_non_exhaustive()
    }
}

impl From<&WalOptions> for Growth {
    fn from(options: &WalOptions) -> Self {
        Self {
            segment_bytes: options.segment_bytes.max(1),
            fill_bytes: options.fill_bytes.max(1),
            batch_bytes: 0,
        }
    }
}
