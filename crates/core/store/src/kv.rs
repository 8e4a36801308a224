//! The MVCC key space: the index, the history, and the rules by which requests modify them.
//!
//! Each request that modifies keys gets the next main revision, and its individual changes get sub
//! revisions starting at 0. A request that fails or changes nothing consumes no revision.
//!
//! Invariants:
//! - Every revision in the index has a record in the history.
//! - Reads at or after the compacted revision do not depend on the progress of garbage collection.

use quoin_api::error::Error;

use crate::file_error::CheckpointError;
use crate::history::History;
use crate::index::{KeyIndex, LoadedIndex};
use crate::record::RecordEncoder;
use crate::state_hash::KeySums;
use crate::tally::Tally;

mod budget;
mod collect;
mod compare;
mod encoder;
mod pending;
mod plan;
mod range;
mod readable;
mod reader;
mod select;
mod txn;
mod write;

pub(crate) use budget::BudgetedReadError;
pub use budget::ReadBudget;
use collect::Garbage;
pub use encoder::ResponseEncoder;
pub(crate) use pending::{PendingOp, RecordSource};
pub use plan::{PlannedResponse, RangeRead};
pub(crate) use reader::{KeySpan, KvReader};
pub(crate) use txn::{plan_readonly, run_txn};
pub(crate) use write::WriteTxn;

/// The revision of a new store that has never been written to.
pub(crate) const FIRST_REVISION: i64 = 1;
/// The compacted revision of a store that has never been compacted.
pub(crate) const NEVER_COMPACTED: i64 = -1;

/// Maximum number of records read in one batch for filtering, sorting or comparing.
const BATCH_KEYS: usize = 256;
/// Size in bytes at which a batch of records is complete. The last record may exceed the limit.
const BATCH_BYTES: usize = 256 << 10;

/// The reason that a KV request failed.
#[derive(Debug)]
pub(crate) enum KvError {
    /// The request is invalid. This result is deterministic across members.
    Rejected(Error),
    /// This member's stored data is unreadable or corrupt.
    Unreadable(CheckpointError),
}

impl From<Error> for KvError {
    fn from(error: Error) -> Self {
        Self::Rejected(error)
    }
}

impl From<CheckpointError> for KvError {
    fn from(error: CheckpointError) -> Self {
        Self::Unreadable(error)
    }
}

impl KvError {
    /// Converts to the error returned to the client. Unreadable data becomes `Error::Corrupt` (data
    /// loss).
    pub(crate) fn into_error(self) -> Error {
        match self {
            Self::Rejected(error) => error,
            Self::Unreadable(_) => Error::Corrupt,
        }
    }
}

/// The mutable key space, owned by the single writer.
pub(crate) struct Kv {
    pub(crate) index: KeyIndex,
    pub(crate) history: History,
    records: RecordEncoder,
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    /// Metric counters accumulated since they were last taken.
    pub(crate) tally: Tally,
    garbage: Option<Garbage>,
    pub(crate) sums: KeySums,
    /// See [`Store::replay_work`](crate::Store::replay_work).
    pub(crate) work: u64,
}

impl Kv {
    pub(crate) fn new() -> Self {
        Self::restored(LoadedIndex::default(), History::default(), FIRST_REVISION, NEVER_COMPACTED)
    }

    /// Creates the key space from a loaded index and history, with the given current and compacted
    /// revisions.
    pub(crate) fn restored(
        indexed: LoadedIndex,
        history: History,
        revision: i64,
        compacted: i64,
    ) -> Self {
        let LoadedIndex { index, sums } = indexed;
        Self {
            index,
            history,
            records: RecordEncoder::default(),
            revision,
            compacted,
            tally: Tally::default(),
            garbage: None,
            sums,
            work: 0,
        }
    }

    /// Returns a reader for the state after the last completed request.
    pub(crate) fn reader(&self) -> KvReader<'_> {
        KvReader {
            index: &self.index,
            history: self.history.view(),
            revision: self.revision,
            compacted: self.compacted,
        }
    }

    /// Returns whether garbage collection after a compaction is still in progress.
    pub(crate) fn has_garbage(&self) -> bool {
        self.garbage.is_some()
    }

    /// Compacts the key space, making revisions before `revision` unreadable. [`Self::collect`]
    /// frees their memory later.
    pub(crate) fn compact(&mut self, revision: i64) -> Result<(), Error> {
        if revision <= self.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }

        // Reads of compacted revisions fail immediately. `add_garbage` only schedules a scan,
        // because dropping millions of records at once would stall all writes.
        self.add_garbage(revision);
        self.compacted = revision;
        Ok(())
    }
}
