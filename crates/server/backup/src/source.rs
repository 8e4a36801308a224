//! The interface that a backup needs from a server, in addition to its WAL files.

use std::path::Path;

use quoin_raft::EntryId;
use quoin_wal::WalMetadata;

use crate::error::Error;
use crate::scratch::Scratch;
use crate::snapshot::SnapshotFile;

/// The member being backed up: either this process or a remote server. The methods are called
/// from different threads and may block.
pub trait BackupSource: Send + Sync {
    /// Returns the member's current commit position and revision.
    ///
    /// # Errors
    /// Fails if the member does not respond.
    fn observe(&self) -> Result<Observation, Error>;

    /// Writes a snapshot of the member's current state to `scratch`. If the state's last entry is
    /// known in advance, passes it to `begin` first.
    ///
    /// # Errors
    /// Fails if the state cannot be read or the file cannot be written.
    fn snapshot(
        &self,
        scratch: &Scratch,
        begin: &mut dyn FnMut(EntryId),
    ) -> Result<SnapshotFile, Error>;

    /// Returns the free space that the member needs on the volume of `dir`.
    fn reserved_bytes(&self, _dir: &Path) -> u64 {
        0
    }
}

/// A member's progress at one point in time.
#[derive(Clone, Copy, Debug)]
pub struct Observation {
    /// The member ID and cluster ID.
    pub identity: WalMetadata,
    /// A committed index. The term is that entry's term, a later term, or 0 if unknown.
    pub committed: EntryId,
    /// A lower bound for the revision after the `committed` entry.
    pub revision: i64,
    /// The state hash after the `committed` entry, as used in corruption checks, if known.
    pub state_hash: Option<u64>,
    /// Whether a quorum confirmed that the observation includes every write acknowledged before the
    /// call.
    pub is_current: bool,
}
