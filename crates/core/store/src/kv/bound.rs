//! Key and byte budget of an inline read. Larger reads move to a worker thread.
//!
//! A read is first attempted on a thread that also serves other requests. Every key scanned and
//! every byte read is charged, even if it does not appear in the response. The read aborts when the
//! budget is exhausted.

use quoin_api::error::Error;

use super::Failure;
use crate::file_error::CheckpointError;

/// The remaining key and byte budget of a read. All operations of a request share one budget.
#[derive(Clone, Copy, Debug)]
pub struct Bound {
    /// Number of keys that the read may still scan.
    pub keys: usize,
    /// Bytes that the read may still load or return.
    pub bytes: usize,
}

/// The reason that a budgeted read produced no response.
#[derive(Debug)]
pub(crate) enum Halt {
    /// The read failed.
    Failed(Failure),
    /// The read would exceed its budget.
    OverBound,
}

impl Bound {
    /// An unlimited budget.
    pub const NONE: Self = Self { keys: usize::MAX, bytes: usize::MAX };

    /// Charges `keys` scanned keys to the budget.
    pub(super) fn look(&mut self, keys: usize) -> Result<(), Halt> {
        self.keys = self.keys.checked_sub(keys).ok_or(Halt::OverBound)?;
        Ok(())
    }

    /// Charges `bytes` bytes to the budget.
    pub(super) fn take(&mut self, bytes: usize) -> Result<(), Halt> {
        self.bytes = self.bytes.checked_sub(bytes).ok_or(Halt::OverBound)?;
        Ok(())
    }
}

impl Halt {
    /// Unwraps the failure of a read with an unlimited budget, which cannot have been exceeded.
    pub(super) fn unbounded(self) -> Failure {
        match self {
            Self::Failed(failure) => failure,
            Self::OverBound => unreachable!("an unlimited budget cannot be exceeded"),
        }
    }
}

impl From<Failure> for Halt {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Error> for Halt {
    fn from(error: Error) -> Self {
        Self::Failed(error.into())
    }
}

impl From<CheckpointError> for Halt {
    fn from(error: CheckpointError) -> Self {
        Self::Failed(error.into())
    }
}
