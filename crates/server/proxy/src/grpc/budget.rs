//! A shared memory budget for the requests and responses of in-flight RPCs.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quoin_api::error::Error as EtcdError;
use tonic::Status;

/// Maximum total size of buffered requests and responses.
const BUDGET_BYTES: usize = 1 << 30;

/// The number of bytes that in-flight RPCs have reserved.
#[derive(Debug, Default)]
pub(crate) struct RpcMemoryBudget(AtomicUsize);

/// A reservation of bytes, released on drop.
#[derive(Debug)]
pub(crate) struct RpcMemoryPermit {
    budget: Arc<RpcMemoryBudget>,
    bytes: usize,
}

impl RpcMemoryBudget {
    pub(crate) fn reserve(self: &Arc<Self>, bytes: usize) -> Result<RpcMemoryPermit, Status> {
        let reserve = RpcMemoryPermit { budget: Arc::clone(self), bytes };
        let before = self.0.fetch_add(bytes, Ordering::Relaxed);
        if before + bytes > BUDGET_BYTES {
            Err(EtcdError::TooManyRequests.into())
        } else {
            Ok(reserve)
        }
    }
}

impl Drop for RpcMemoryPermit {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_is_enforced_and_released_on_drop() {
        let budget = Arc::new(RpcMemoryBudget::default());
        let most = budget.reserve(BUDGET_BYTES).unwrap();
        assert_eq!(budget.reserve(1).unwrap_err().message(), EtcdError::TooManyRequests.message());
        drop(most);
        assert!(budget.reserve(BUDGET_BYTES).is_ok());
        assert_eq!(budget.0.load(Ordering::Relaxed), 0);
    }
}
