//! Checks that the stored values a write depends on can be read.
//!
//! Only value comparisons and puts with `ignore_value` depend on stored values. A member that
//! cannot read one cannot know what other members made of the entry, so it has to stop. Checking
//! before the proposal turns that into an error for one client.

use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{PutRequest, TxnRequest};

use super::compare::check_compared;
use super::{Reader, Span};
use crate::file_error::CheckpointError;

impl Reader<'_> {
    /// Reads the value that a put keeps.
    pub(crate) fn check_put_readable(&self, put: &PutRequest) -> Result<(), CheckpointError> {
        if put.ignore_value
            && let Some(key) = self.live(Span::Key(&put.key)).next()
        {
            self.pair(key.latest().modified)?;
        }
        Ok(())
    }

    /// Reads every value that a transaction may need. All branches count, because entries that are
    /// applied before it can change which one runs.
    pub(crate) fn check_txn_readable(&self, txn: &TxnRequest) -> Result<(), CheckpointError> {
        check_compared(*self, &txn.compare)?;
        txn.success.iter().chain(&txn.failure).try_for_each(|operation| match &operation.request {
            Some(Request::RequestPut(put)) => self.check_put_readable(put),
            Some(Request::RequestTxn(inner)) => self.check_txn_readable(inner),
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => Ok(()),
        })
    }
}
