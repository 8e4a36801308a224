//! Stateless validation of KV requests.
//!
//! The server validates a request before proposing it. Apply does not validate again, because all
//! members must treat an entry the same way, regardless of which member proposed it. The checks run
//! in etcd's order, which determines the error for a request with several problems.

use quoin_api::error::Error;
use quoin_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

mod overlap;
#[cfg(test)]
mod tests;

/// Maximum nesting depth of transactions. It must stay below the protobuf decoder's recursion
/// limit, because an undecodable log entry would stop every member.
pub const MAX_TXN_DEPTH: usize = 32;

/// Validates the key and sort options of a range request.
pub fn check_range(request: &RangeRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if SortOrder::try_from(request.sort_order).is_err()
        || SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(Error::InvalidSortOption);
    }
    Ok(())
}

/// Validates a streaming range request, which supports neither sorting nor revision filters.
pub fn check_range_stream(request: &RangeRequest) -> Result<(), Error> {
    check_range(request)?;
    if !has_key_order(request) {
        return Err(Error::RangeStreamSort);
    }
    if has_revision_filters(request) {
        return Err(Error::RangeStreamFilter);
    }
    Ok(())
}

/// Validates the key and the `ignore_value` and `ignore_lease` options of a put request.
pub fn check_put(request: &PutRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    // Check the value before the lease, so that a request with both errors fails as in etcd.
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

/// Validates that a delete request has a key.
pub fn check_delete(request: &DeleteRangeRequest) -> Result<(), Error> {
    if request.key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

/// Validates a transaction and its nested operations. No list may be longer than `max_ops`, and no
/// key may be written twice.
pub fn check_txn(request: &TxnRequest, max_ops: usize) -> Result<(), Error> {
    // Check sizes and depth first, because they bound the cost of the overlap check.
    check_operations(request, max_ops, MAX_TXN_DEPTH)?;
    overlap::check_branch(&request.success)?;
    overlap::check_branch(&request.failure)?;
    Ok(())
}

/// Returns whether a transaction only reads and can bypass the log. A nested transaction counts as
/// a write.
pub fn is_txn_readonly(request: &TxnRequest) -> bool {
    let mut operations = request.success.iter().chain(&request.failure);
    operations.all(|operation| matches!(operation.request, Some(Request::RequestRange(_))))
}

/// Returns whether all operations are serializable ranges, which a member can serve locally.
pub fn is_txn_serializable(request: &TxnRequest) -> bool {
    let mut operations = request.success.iter().chain(&request.failure);
    operations.all(|operation| match &operation.request {
        Some(Request::RequestRange(range)) => range.serializable,
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_) | Request::RequestTxn(_))
        | None => false,
    })
}

/// Returns whether the request has no sort order, whatever its target, or ascending key order.
pub(crate) fn has_key_order(request: &RangeRequest) -> bool {
    request.sort_order == SortOrder::None as i32
        || (request.sort_target == SortTarget::Key as i32
            && request.sort_order == SortOrder::Ascend as i32)
}

/// Returns whether the request filters keys by create or mod revision.
pub(crate) fn has_revision_filters(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// Validates the size and operations of a transaction recursively. A nested transaction gets the
/// part of `max_ops` that its parent did not use.
fn check_operations(request: &TxnRequest, max_ops: usize, max_depth: usize) -> Result<(), Error> {
    let max_depth = max_depth.checked_sub(1).ok_or(Error::TooManyOps)?;
    // etcd counts the longest of the three lists, not their sum.
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = max_ops.checked_sub(longest).ok_or(Error::TooManyOps)?;

    // Comparisons are checked first, so their errors take precedence over those of operations.
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Error::EmptyKey);
    }
    for operation in request.success.iter().chain(&request.failure) {
        check_operation(operation, left, max_depth)?;
    }
    Ok(())
}

fn check_operation(operation: &RequestOp, max_ops: usize, max_depth: usize) -> Result<(), Error> {
    match &operation.request {
        Some(Request::RequestRange(range)) => check_range(range),
        Some(Request::RequestPut(put)) => check_put(put),
        Some(Request::RequestDeleteRange(delete)) => check_delete(delete),
        Some(Request::RequestTxn(txn)) => check_operations(txn, max_ops, max_depth),
        // etcd returns this error for an empty operation, although it involves no key.
        None => Err(Error::KeyNotFound),
    }
}
