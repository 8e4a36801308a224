//! What a backup needs from a server, besides the files of its log.

use quoin_raft::EntryId;
use quoin_wal::Metadata;

use crate::error::Error;
use crate::scratch::Scratch;
use crate::snapshot::SnapshotFile;

/// A member that is backed up: this process, or a server that is asked over the network. The two
/// calls come from two threads and may block.
pub trait Source: Send + Sync {
    /// Looks at how far the member is.
    ///
    /// # Errors
    /// If it does not respond.
    fn observe(&self) -> Result<Observation, Error>;

    /// Saves its present state.
    ///
    /// # Errors
    /// If that fails.
    fn snapshot(&self, scratch: &Scratch) -> Result<SnapshotFile, Error>;
}

/// How far a member is.
#[derive(Clone, Copy, Debug)]
pub struct Observation {
    /// Which member of which cluster it is.
    pub identity: Metadata,
    /// A committed index. The term is that of its entry, or a later one, or 0 if unknown.
    pub committed: EntryId,
    /// The revision after that entry, or a lower one.
    pub revision: i64,
    /// The hash by which members compare the state after that entry, if it is known.
    pub state_hash: Option<u64>,
    /// Whether a quorum confirmed that this includes every write acknowledged before the call.
    pub is_current: bool,
}
