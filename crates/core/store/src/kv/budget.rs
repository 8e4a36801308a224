//! Key and byte budget of an inline read. Larger reads move to a worker thread.
//!
//! A read is first attempted on a thread that also serves other requests. Every key scanned and
//! every byte read is charged, even if it does not appear in the response. The read aborts when the
//! budget is exhausted.

use quoin_api::error::Error;

use super::KvError;
use crate::file_error::CheckpointError;

/// The remaining key and byte budget of a read. All operations of a request share one budget.
#[derive(Clone, Copy, Debug)]
pub struct ReadBudget {
    /// Number of keys that the read may still scan.
    pub keys: usize,
    /// Bytes that the read may still load or return.
    pub bytes: usize,
}

/// The reason that a budgeted read produced no response.
#[derive(Debug)]
pub(crate) enum BudgetedReadError {
    /// The read failed.
    Failed(KvError),
    /// The read would exceed its budget.
    OverBudget,
}

impl ReadBudget {
    /// An unlimited budget.
    pub const UNLIMITED: Self = Self { keys: usize::MAX, bytes: usize::MAX };

    /// Charges `keys` scanned keys to the budget.
    pub(super) fn charge_keys(&mut self, keys: usize) -> Result<(), BudgetedReadError> {
        self.keys = self.keys.checked_sub(keys).ok_or(BudgetedReadError::OverBudget)?;
        Ok(())
    }

    /// Charges `bytes` bytes to the budget.
    pub(super) fn charge_bytes(&mut self, bytes: usize) -> Result<(), BudgetedReadError> {
        self.bytes = self.bytes.checked_sub(bytes).ok_or(BudgetedReadError::OverBudget)?;
        Ok(())
    }
}

impl BudgetedReadError {
    /// Unwraps the failure of a read with an unlimited budget, which cannot have been exceeded.
    pub(super) fn unwrap_failure(self) -> KvError {
        match self {
            Self::Failed(failure) => failure,
            Self::OverBudget => unreachable!("an unlimited budget cannot be exceeded"),
        }
    }
}

impl From<KvError> for BudgetedReadError {
    fn from(failure: KvError) -> Self {
        Self::Failed(failure)
    }
}

impl From<Error> for BudgetedReadError {
    fn from(error: Error) -> Self {
        Self::Failed(error.into())
    }
}

impl From<CheckpointError> for BudgetedReadError {
    fn from(error: CheckpointError) -> Self {
        Self::Failed(error.into())
    }
}
