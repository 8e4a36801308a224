//! Checkpoints: the store's state in quoin's own file format.
//!
//! A checkpoint holds exactly the state after the log entry whose index is in its file name. It is
//! written to a temporary file, synced and renamed, so a file with the final name is complete.
//! Every byte is checksummed. There are two forms, with a common header:
//!
//! - An *index* has one row per key, with the key's revisions and the locations of their records in
//!   segments (see [`crate::history::segment`]). It also lists those segments. Members write this
//!   form, because it loads without reading any record.
//! - A *whole state* contains the records inline, in revision order. Stored data can have this
//!   form. It is written only without records, as the head of a [`crate::transfer`].
//!
//! Both forms omit compacted records. The file is a sequence of blocks. All integers are
//! little-endian:
//!
//! | bytes | block |
//! |---|---|
//! | 4 | payload length n, at most 65536; 0 in the last block |
//! | 4 | CRC-32C of the block's file offset (8 bytes) and its payload |
//! | n | payload; in the last block, the file length (8 bytes) |
//!
//! The concatenated payloads form the content:
//!
//! | bytes | content |
//! |---|---|
//! | 8 | `QUOINCKP` |
//! | 4 | format version: 13 for a whole state, 14 for an index |
//! | 8 + 8 | index and term of the last applied entry |
//! | list, list | voter IDs and learner IDs, 8 bytes each |
//! | 8 + 8 | current revision, compact revision (-1 if never compacted) |
//! | list | members: ID 8, learner flag 1, name, list of peer URLs, list of client URLs |
//! | list | removed member IDs, 8 bytes each |
//! | 1 [+ 24] | 1 and the cluster version (3 x 8), or 0 |
//! | 1 [+ text] | 1 and the downgrade target version, or 0 |
//! | list | deferred learners, encoded like members |
//! | list, list | the history's origin and name: 8 bytes each, if known |
//! | 1 [+ text, list] | 1, the witness's URL and the name of its record (8) if any; or 0 |
//! | list | alarms: type 4, member ID 8 |
//! | 1 + 8 | 1 if authentication is enabled, else 0; auth revision |
//! | list, list | users and roles, encoded as in etcd's database |
//! | n x 25, 1 | leases: tag 1, ID 8, TTL 8, remaining TTL 8; terminated by 0 |
//! | 8 | index of the v2 store |
//! | 15 x 8 | v2 store counters, in the order of `V2Stats` |
//! | list | v2 events, oldest first: action 1, refresh 1, node, 1 and the previous node or 0 |
//! | n x .., 1 | v2 nodes, each directory before its children: tag 1, node; terminated by 0 |
//!
//! A v2 node consists of: its path; a directory flag (in events only); 1 and its value, or 0; 1 and
//! its expiration (8, nanoseconds since the epoch), or 0; modified index 8; created index 8.
//!
//! Versions 1 and 2 have no v2 store, so its member entries are derived from the membership.
//! Versions 1 to 4 have no users and roles, and versions 1 to 6 have no deferred learners.
//! Versions 1 to 12 have no history and no flag for the witness, which 11 and 12 always have.
//!
//! A list is a 4-byte element count followed by the elements. Text and byte strings have a 4-byte
//! length prefix. A whole state continues with:
//!
//! | bytes | content |
//! |---|---|
//! | n x .., 1 | records: 1 (put) or 2 (delete), main revision 8, sub revision 4, bytes; then 0 |
//!
//! An index continues with:
//!
//! | bytes | content |
//! |---|---|
//! | list | segments, ascending: number 8, length 8, checksum 4, value file 8, dictionaries 4 |
//! | 8 | next file number |
//! | list | key files, oldest first: number 8, length 8, digest 4 |
//! | n x .., 1 | keys, unless there are key files: tag 1, then a row; terminated by 0 |
//!
//! A key's row consists of: the length of the prefix shared with the previous key; the suffix
//! length; the suffix; the create revision, version and lease of the latest change, or zeros if
//! deleted; and the number of changes. The changes follow in ascending order, each as: main
//! revision delta from the previous change; sub revision; record length times 2, plus 1 for a
//! tombstone; packing; position in the segment list; offset in that segment. All numbers are
//! protobuf varints. Versions 2 to 8 have no packing, key files, value files or dictionaries.
//!
//! A key file, `keys-<number>`, consists of the same blocks. The first has all rows, and each later
//! one has the changes that one checkpoint added or moved to another segment.
//!
//! | bytes | content of a key file |
//! |---|---|
//! | 8 + 4 + 8 | `QUOINKEY`; format version, 1; file number |
//! | list | the segment numbers that the rows refer to by position, 8 bytes each |
//! | n x .., 1 | keys: tag 1, then a row; terminated by 0 |
//! | 4 | digest: CRC-32C of the content before the terminator |
//!
//! Suggested reading order: `format` (constants and lists), `blocks` (framing), `state`, `encode`
//! (the common header and the head), `encode_index` and `rows` (the index form), `auth`, `v2`,
//! `job`, `flush`, `collect` and `links` (writing), `decode`, `decode_index` and `decode_rows`
//! (reading), `files` (names and cleanup), `received` (staged snapshots).

use std::path::Path;
use std::sync::Arc;

use quoin_vfs::FileSystem;

use crate::file_error::CheckpointError;
use crate::membership::StoredConfState;
use crate::store::{AppliedEntry, Store};
use crate::view::View;

mod auth;
mod blocks;
mod collect;
mod decode;
mod decode_index;
mod decode_rows;
mod encode;
mod encode_index;
mod erasure;
mod files;
mod flush;
mod format;
mod job;
mod links;
mod received;
mod rows;
mod state;
#[cfg(test)]
pub(crate) mod tests;
mod v2;

pub use decode::LoadedStore;
pub(crate) use decode::{load_head, load_unchecked};
pub(crate) use encode::HeadBlocks;
pub use erasure::{Erasure, ErasureStep};
pub use files::CheckpointId;
pub use job::{WriteOptions, WrittenCheckpoint};
pub use links::SealedLog;
pub use received::ReceivedId;
pub(crate) use received::file_numbers;
pub use state::Checkpoint;

impl Store {
    /// Captures the current state for writing as a checkpoint. `conf` must be Raft's configuration
    /// at the last applied entry.
    pub fn checkpoint(&mut self, conf: StoredConfState) -> Checkpoint {
        // Seal before taking the view: sealing evicts cached records, and an earlier view would pin
        // them until the checkpoint is written.
        let segments = self.kv.history.seal();
        Checkpoint {
            view: self.view(),
            conf,
            segments,
            cache_budget: self.kv.history.cache_budget(),
            has_garbage: self.kv.has_garbage(),
            first_clean: None,
            instance: Arc::clone(&self.instance),
        }
    }

    /// Starts switching the history to the segments that a checkpoint wrote.
    /// [`Self::continue_install`] then does the work incrementally. Does nothing if the checkpoint
    /// came from a store that has since been replaced.
    pub fn install_checkpoint(&mut self, written: WrittenCheckpoint) {
        // A snapshot from the leader may have replaced the store during the write. The segments
        // then belong to a different history.
        if Arc::ptr_eq(&self.instance, &written.instance) {
            debug_assert!(
                written.id.index <= self.applied.index,
                "a checkpoint holds an earlier state"
            );
            self.checkpoint_bytes = written.index_bytes;
            self.kv.history.begin_install(written.flushed);
        }
    }
}

impl Checkpoint {
    /// Returns the ID under which this checkpoint is written.
    pub fn id(&self) -> CheckpointId {
        CheckpointId { index: self.view.applied.index }
    }

    /// Returns the captured state.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Makes this checkpoint write all keys again, so that it depends on no earlier key file.
    ///
    /// A repair needs this, because an earlier key file may be corrupt.
    pub fn discard_key_files(&mut self) {
        self.segments.key_files.clear();
    }

    /// Returns Raft's voters and learners as of the last applied entry.
    pub(crate) fn conf(&self) -> &StoredConfState {
        &self.conf
    }

    /// Durably writes the checkpoint to `dir`, then removes older checkpoints and unreferenced
    /// segments. The previous checkpoint stays intact until the new one is durable.
    ///
    /// Pass the result to [`Store::install_checkpoint`] before the next checkpoint, or that
    /// checkpoint will write the same records again.
    pub fn write(
        &self,
        fs: &dyn FileSystem,
        dir: &Path,
    ) -> Result<WrittenCheckpoint, CheckpointError> {
        self.write_paced(fs, dir, &WriteOptions::default(), &mut |_| ())
    }

    /// Like [`Self::write`], but calls `pace` with the size of each write. `pace` may block to
    /// throttle the I/O.
    pub fn write_paced(
        &self,
        fs: &dyn FileSystem,
        dir: &Path,
        options: &WriteOptions,
        pace: &mut dyn FnMut(usize),
    ) -> Result<WrittenCheckpoint, CheckpointError> {
        job::write(fs, dir, self, job::WriteTarget::Checkpoint(None), options, pace)
    }

    /// Like [`Self::write_paced`], but hard-links the WAL segments of `log` that consist mostly of
    /// large, incompressible values, instead of copying those values.
    pub fn write_linked(
        &self,
        fs: &dyn FileSystem,
        dir: &Path,
        log: &dyn SealedLog,
        options: &WriteOptions,
        pace: &mut dyn FnMut(usize),
    ) -> Result<WrittenCheckpoint, CheckpointError> {
        job::write(fs, dir, self, job::WriteTarget::Checkpoint(Some(log)), options, pace)
    }

    /// Durably stages a snapshot from another member and returns its ID. Startup ignores the staged
    /// file, and existing files in `dir` are left untouched.
    pub(crate) fn write_received(
        &self,
        fs: &dyn FileSystem,
        dir: &Path,
    ) -> Result<ReceivedId, CheckpointError> {
        let AppliedEntry { index, term } = self.view.applied;
        let id = ReceivedId { index, term };
        let target = job::WriteTarget::Received(id);
        job::write(fs, dir, self, target, &WriteOptions::default(), &mut |_| ())?;
        Ok(id)
    }

    /// Verifies every segment of a checkpoint in full and returns the number of segments. Fails at
    /// the first corruption. Calls `pace` with the size of each read, for throttling.
    pub fn scrub(
        fs: &dyn FileSystem,
        dir: &Path,
        id: CheckpointId,
        pace: &mut dyn FnMut(usize),
    ) -> Result<usize, CheckpointError> {
        let segments = decode::verify(fs, &id.path(dir), pace)?.by_number;
        let count = segments.len();
        // Close each segment early, because a checkpoint may have removed it in the meantime.
        for listed in segments.into_values() {
            listed.scrub(pace)?;
        }
        Ok(count)
    }

    /// Lists the checkpoints in `dir`, oldest first.
    pub fn list(fs: &dyn FileSystem, dir: &Path) -> Result<Vec<CheckpointId>, CheckpointError> {
        files::list(fs, dir)
    }

    /// Loads checkpoint `id` from `dir`.
    pub fn load(
        fs: &dyn FileSystem,
        dir: &Path,
        id: CheckpointId,
    ) -> Result<LoadedStore, CheckpointError> {
        decode::load(fs, &id.path(dir))
    }

    /// Loads the newest checkpoint in `dir`, if any.
    ///
    /// Fails on corruption instead of falling back to an older checkpoint. An older one is only
    /// usable if the log still has all entries after it, which the caller must verify before
    /// calling [`Self::load`].
    pub fn load_newest(
        fs: &dyn FileSystem,
        dir: &Path,
    ) -> Result<Option<LoadedStore>, CheckpointError> {
        match Self::list(fs, dir)?.last() {
            Some(&newest) => Self::load(fs, dir, newest).map(Some),
            None => Ok(None),
        }
    }
}
