//! Checks that the stored values on which a write depends are readable.
//!
//! Only value comparisons and puts with `ignore_value` depend on stored values. A member that
//! cannot read such a value during apply cannot compute the same result as the other members, and
//! must stop. Checking before the proposal turns that failure into an error for one client.

use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{PutRequest, TxnRequest};

use super::compare::check_compared;
use super::{KeySpan, KvReader};
use crate::file_error::CheckpointError;

impl KvReader<'_> {
    /// Checks that the existing value is readable if the put has `ignore_value` set.
    ///
    /// Such a put copies the value during apply, where a failed read stops the member.
    pub(crate) fn check_put_readable(&self, put: &PutRequest) -> Result<(), CheckpointError> {
        if put.ignore_value
            && let Some(key) = self.live(KeySpan::Key(&put.key)).next()
        {
            self.pair(key.latest().modified)?;
        }
        Ok(())
    }

    /// Checks that every value that the transaction may need is readable. Checks all branches,
    /// because entries applied in the meantime can change which branch runs.
    pub(crate) fn check_txn_readable(&self, txn: &TxnRequest) -> Result<(), CheckpointError> {
        check_compared(*self, &txn.compare)?;
        txn.success.iter().chain(&txn.failure).try_for_each(|operation| match &operation.request {
            Some(Request::RequestPut(put)) => self.check_put_readable(put),
            Some(Request::RequestTxn(inner)) => self.check_txn_readable(inner),
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => Ok(()),
        })
    }
}
