//! Checkpoints: a state of the store in files.
//!
//! A checkpoint holds exactly the state after the log entry whose index is in its name. The file is
//! written under another name, synced and renamed, so one under its own name is complete. Every
//! byte is covered by a checksum, so damage is found when the file is read. It has one of two
//! forms, which begin alike:
//!
//! - An *index* has a row for each key, with its changes and where their records are: in segments
//!   (see [`crate::history::segment`]), which the index lists. A member writes this form for
//!   itself, because it can be loaded without reading a record.
//! - A *whole state* has the records themselves, in the order of the history. Earlier releases
//!   wrote this form; it is still read. (Another member is sent a database: [`crate::bbolt`].)
//!
//! Both leave out what compaction has made unreachable. The file is a sequence of blocks. All
//! integers are little endian:
//!
//! | bytes | block |
//! |---|---|
//! | 4 | length n of the payload, at most 65536; 0 in the last block |
//! | 4 | CRC-32C over the offset of the block in the file (8 bytes) and its payload |
//! | n | payload; 8 bytes in the last block: the length of the file |
//!
//! The payloads one after another are the content:
//!
//! | bytes | content |
//! |---|---|
//! | 8 | `QUOINCKP` |
//! | 4 | version of the format: 7 for a whole state, 8 for an index |
//! | 8 + 8 | index and term of the last entry applied |
//! | list, list | IDs of the voters and of the learners, 8 bytes each |
//! | 8 + 8 | newest revision, compacted revision (-1: never) |
//! | list | members: ID 8, learner 1, name, list of peer URLs, list of client URLs |
//! | list | IDs that were removed, 8 bytes each |
//! | 1 [+ 24] | 1 and the cluster version (3 x 8), or 0 |
//! | 1 [+ text] | 1 and the target version of a downgrade, or 0 |
//! | list | deferred learners, each as a member |
//! | list | alarms: kind 4, member 8 |
//! | 1 + 8 | 1 if requests need a user, or 0; revision of users and roles |
//! | list, list | users and roles, each as in etcd's database |
//! | n x 25, 1 | leases: 1, ID 8, time to live 8, remaining 8; last 0 |
//! | 8 | index of the v2 store |
//! | 15 x 8 | counts of the v2 store, in the order of `V2Stats` |
//! | list | events of the v2 store, the oldest first: action 1, refresh 1, node, 1 and the node before, or 0 |
//! | n x .., 1 | nodes of the v2 store, a directory before what is in it: 1, node; last 0 |
//!
//! A node of the v2 store is its path, in events 1 for a directory or 0, 1 and its value or 0, 1
//! and the end of its time (8, nanoseconds since the epoch) or 0, modified index 8, created index
//! 8. Versions 1 and 2 have nothing of the v2 store: what it shows of the members is made from
//! those. Versions 1 to 4 have no users and roles, and 1 to 6 no deferred learners.
//!
//! A list is its length in 4 bytes and its elements; text and bytes are a length in 4 bytes and
//! the bytes. Then, in a whole state:
//!
//! | bytes | content |
//! |---|---|
//! | n x .., 1 | records: 1 put or 2 deletion, main revision 8, sub revision 4, bytes; last 0 |
//!
//! And in an index:
//!
//! | bytes | content |
//! |---|---|
//! | list | segments by number: number 8, length 8, checksum 4 |
//! | 8 | number of the next segment |
//! | n x .., 1 | keys: 1, then varints and the end of the key as below; last 0 |
//!
//! The row of a key is: how many bytes it shares with the key before, the length of the rest, the
//! rest; create revision, version and lease of the latest change, or zeros; how many changes
//! follow. Each of them, in ascending order: main revision less that of the change before, sub
//! revision, twice the length of the record and 1 more for a deletion, which segment of the list,
//! offset there. All numbers are varints as in protobuf.
//!
//! In reading order: `format` (constants and lists), `blocks`, `state` (what is written), `encode`
//! (a whole state, and what both forms begin with), `rows` (an index), `auth` (users and roles),
//! `v2` (the store of the v2 API), `job` (writing), `decode` and `decode_rows` (reading), `files`
//! (names), `received` (a state from another member that is no checkpoint yet).
//!
//! Not here: when to write a checkpoint, and how much of the log must be kept for it.

use std::path::Path;
use std::sync::Arc;

use quoin_vfs::FileSystem;

use crate::file_error::CheckpointError;
use crate::membership::ConfState;
use crate::store::Store;
use crate::view::View;

mod auth;
mod blocks;
mod decode;
mod decode_rows;
mod encode;
mod files;
mod format;
mod job;
mod received;
mod rows;
mod state;
#[cfg(test)]
pub(crate) mod tests;
mod v2;

pub use decode::Loaded;
pub(crate) use decode::{load_head, load_unchecked};
pub use encode::CheckpointStream;
pub use files::CheckpointId;
pub use job::{WriteOptions, Written};
pub use received::ReceivedId;
pub use state::Checkpoint;

impl Store {
    /// The state after the last entry applied, to be written as a checkpoint. Raft's configuration
    /// at that entry comes from the caller.
    pub fn checkpoint(&mut self, conf: ConfState) -> Checkpoint {
        // Sealing comes first, because it evicts records from the cache: a view from before would
        // keep them in memory until the checkpoint is written.
        let segments = self.kv.history.seal();
        Checkpoint {
            view: self.view(),
            conf,
            segments,
            cache_budget: self.kv.history.cache_budget(),
            has_garbage: self.kv.has_garbage(),
            lineage: Arc::clone(&self.lineage),
        }
    }

    /// Takes over what a checkpoint has written: its records are in files from now on. The work is
    /// done by [`Self::place`]. Nothing happens if another store has taken the place of the one
    /// whose checkpoint it was.
    pub fn placed(&mut self, written: Written) {
        // A state from the leader may have replaced the store while the checkpoint was written. The
        // revisions in the segments are then those of another history.
        if Arc::ptr_eq(&self.lineage, &written.lineage) {
            self.kv.history.begin_install(written.flushed);
        }
    }
}

impl Checkpoint {
    /// Which checkpoint this will be.
    pub fn id(&self) -> CheckpointId {
        CheckpointId { index: self.view.applied.0 }
    }

    /// The state.
    pub fn view(&self) -> &View {
        &self.view
    }

    pub(crate) fn conf(&self) -> &ConfState {
        &self.conf
    }

    /// The whole state in pieces, for another member.
    pub fn stream(&self) -> CheckpointStream {
        CheckpointStream::new(self.clone())
    }

    /// Writes the checkpoint into a directory, and removes older ones and segments that no
    /// checkpoint names any more. When this returns, the checkpoint is durable; until then the
    /// older one is as before. Give what was written to the store with [`Store::placed`] before its
    /// next checkpoint is written; without that, the same records are written again.
    pub fn write(&self, fs: &dyn FileSystem, dir: &Path) -> Result<Written, CheckpointError> {
        self.write_paced(fs, dir, &WriteOptions::default(), &mut |_| ())
    }

    /// As [`Self::write`]; `pace` is called with the bytes that were just written, and may wait.
    pub fn write_paced(
        &self,
        fs: &dyn FileSystem,
        dir: &Path,
        options: &WriteOptions,
        pace: &mut dyn FnMut(usize),
    ) -> Result<Written, CheckpointError> {
        job::write(fs, dir, self, job::Target::Checkpoint, options, pace)
    }

    /// Writes a state that came from another member, under a name that makes it no checkpoint, and
    /// returns that name. Nothing else in the directory is touched. When this returns, it is
    /// durable.
    pub(crate) fn write_received(
        &self,
        fs: &dyn FileSystem,
        dir: &Path,
    ) -> Result<ReceivedId, CheckpointError> {
        let (index, term) = (self.view.applied.0, self.view.applied.1);
        let id = ReceivedId { index, term };
        let target = job::Target::Received(id);
        job::write(fs, dir, self, target, &WriteOptions::default(), &mut |_| ())?;
        Ok(id)
    }

    /// Reads every segment of a checkpoint from end to end, and returns how many there are. The
    /// first damage that is found is the error. `pace` is called with the bytes that were just
    /// read.
    pub fn scrub(
        fs: &dyn FileSystem,
        dir: &Path,
        id: CheckpointId,
        pace: &mut dyn FnMut(usize),
    ) -> Result<usize, CheckpointError> {
        // Loading reads all of the index and checks the ends of the segments. Only their list is
        // kept: reading them takes minutes, and the index is most of a member's memory.
        let segments = Self::load(fs, dir, id)?.store.kv.history.segments().by_number.clone();
        for listed in segments.values() {
            listed.scrub(pace)?;
        }
        Ok(segments.len())
    }

    /// The checkpoints in a directory, oldest first.
    pub fn list(fs: &dyn FileSystem, dir: &Path) -> Result<Vec<CheckpointId>, CheckpointError> {
        files::list(fs, dir)
    }

    /// Reads one checkpoint.
    pub fn load(
        fs: &dyn FileSystem,
        dir: &Path,
        id: CheckpointId,
    ) -> Result<Loaded, CheckpointError> {
        decode::load(fs, &id.path(dir))
    }

    /// Reads the newest checkpoint in a directory, if there is one. If it is damaged this fails and
    /// does not fall back to the one before: that one may be used only if the log still has all
    /// entries after it, which the caller must find out before it asks for it with
    /// [`Self::load`].
    pub fn load_newest(fs: &dyn FileSystem, dir: &Path) -> Result<Option<Loaded>, CheckpointError> {
        match Self::list(fs, dir)?.last() {
            Some(&newest) => Self::load(fs, dir, newest).map(Some),
            None => Ok(None),
        }
    }
}
