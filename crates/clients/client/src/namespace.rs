//! Clients that see only the keys with a prefix.
//!
//! The methods that send a KV, watch or lease request translate its keys. [`Kv`](crate::Kv), locks
//! and elections are built on those methods, so they never see the prefix.
//!
//! Invariant: an empty key stays an error, although it would be valid with the prefix. Otherwise
//! `delete_prefix("")` would delete the whole namespace.

use bytes::Bytes;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_api::etcdserverpb::request_op::Request;

use crate::{Client, Error};

impl Client {
    /// Returns a client that adds `prefix` to the keys that it sends, and removes it from those
    /// that it receives. It shares these connections. Namespaces nest.
    ///
    /// The prefix applies to reads, writes, transactions, watches, locks, elections and the keys of
    /// a lease. A lock's fence therefore holds only in the lock's namespace.
    ///
    /// This is not access control. Lease IDs, compaction, snapshots, permissions, forwarded calls,
    /// [`Self::usage`], [`Self::browse`], [`Self::search`] and [`Self::watched`] still refer to the
    /// whole cluster.
    #[must_use]
    pub fn namespace(&self, prefix: impl AsRef<[u8]>) -> Self {
        Self { namespace: self.namespace.nested(prefix.as_ref()), ..self.clone() }
    }

    /// Moves the key range of a request into the namespace.
    pub(crate) fn prefix_range(&self, key: &mut Bytes, range_end: &mut Bytes) -> Result<(), Error> {
        if !self.namespace.is_none() && key.is_empty() {
            return Err(Error::Server(EtcdError::EmptyKey));
        }
        self.namespace.add_prefix(key, range_end);
        Ok(())
    }

    /// Moves every key of a transaction into the namespace.
    pub(crate) fn prefix_txn(&self, txn: &mut pb::TxnRequest) -> Result<(), Error> {
        if !self.namespace.is_none() && has_empty_key(txn) {
            return Err(Error::Server(EtcdError::EmptyKey));
        }
        self.namespace.add_prefix_to_txn(txn);
        Ok(())
    }
}

fn has_empty_key(txn: &pb::TxnRequest) -> bool {
    if txn.compare.iter().any(|compare| compare.key.is_empty()) {
        return true;
    }
    txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
        Some(Request::RequestRange(range)) => range.key.is_empty(),
        Some(Request::RequestPut(put)) => put.key.is_empty(),
        Some(Request::RequestDeleteRange(delete)) => delete.key.is_empty(),
        Some(Request::RequestTxn(nested)) => has_empty_key(nested),
        None => false,
    })
}
