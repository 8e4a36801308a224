//! Executes transactions in three phases: compare, validate, execute.
//!
//! All comparisons, including those of nested transactions, are evaluated against the state before
//! the transaction, and so is the validation of the selected operations. No operation is rejected
//! after the first change. A range sees earlier writes of the same transaction: it captures the
//! index at that point, and its response is built later (see `pending`).

use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};

use super::budget::{BudgetedReadError, ReadBudget};
use super::compare::compare_all;
use super::{KvError, KvReader, PendingOp, WriteTxn};

/// The branch selected for a transaction and, in order, for each transaction nested in that branch.
struct TxnPath {
    succeeded: bool,
    inner: Vec<Self>,
    /// Number of comparisons evaluated.
    compared: u64,
}

impl TxnPath {
    /// Returns the number of comparisons evaluated, including those of nested transactions.
    fn compared(&self) -> u64 {
        self.compared + self.inner.iter().map(Self::compared).sum::<u64>()
    }
}

/// Executes a transaction that may write. Saves the state needed for the response only if
/// `needs_response` is set.
pub(crate) fn run_txn(
    write: &mut WriteTxn<'_>,
    request: &TxnRequest,
    needs_response: bool,
) -> Result<PendingOp, KvError> {
    let mut budget = ReadBudget::UNLIMITED;
    let path =
        decide(write.reader(), request, &mut budget).map_err(BudgetedReadError::unwrap_failure)?;

    // Metrics count the comparisons as a separate read, because etcd evaluates them in a read
    // transaction that closes before the operations run.
    write.note_compared(path.compared());

    // A replay repeats these reads, so they count toward the next checkpoint.
    write.note_work(
        ReadBudget::UNLIMITED.keys - budget.keys,
        ReadBudget::UNLIMITED.bytes - budget.bytes,
    );

    // Validate everything before the first change, to keep the transaction atomic. (In etcd 3.5 and
    // 3.6, the proposing member rejects a transaction with an invalid range while the others apply
    // its writes, and the members diverge.)
    check(write, request, &path)?;

    let mut operations = Vec::new();
    let kept = if needs_response { Some(&mut operations) } else { None };
    execute(request, &path, kept, &mut |operation| match operation {
        Operation::Range(range) => write.range(range, needs_response),
        Operation::Put(put) => write.put(put, needs_response),
        Operation::Delete(delete) => Ok(write.delete_range(delete, needs_response)),
    })?;
    Ok(PendingOp::Txn { revision: write.revision(), succeeded: path.succeeded, operations })
}

/// Evaluates the comparisons of a read-only transaction within `budget` and captures its ranges for
/// later execution. Rejects write operations. Returns the deferred response and the number of
/// reads, for metrics.
pub(crate) fn plan_readonly(
    reader: KvReader<'_>,
    request: &TxnRequest,
    budget: &mut ReadBudget,
) -> Result<(PendingOp, u64), BudgetedReadError> {
    let path = decide(reader, request, budget)?;
    let mut ranges = path.compared();

    // Validate in the same order as for a write transaction, so that the same invalid request gets
    // the same error.
    check_ranges(reader, request, &path)?;

    let succeeded = path.succeeded;
    let mut operations = Vec::new();
    execute(request, &path, Some(&mut operations), &mut |operation| match operation {
        Operation::Range(range) => {
            ranges += 1;
            reader.check_range(range)?;
            Ok(reader.pending_range(range))
        }
        Operation::Put(_) | Operation::Delete(_) => Err(Error::UnknownMethod.into()),
    })?;
    Ok((PendingOp::Txn { revision: reader.revision, succeeded, operations }, ranges))
}

/// A single operation of a transaction, other than a nested transaction.
enum Operation<'a> {
    Range(&'a RangeRequest),
    Put(&'a quoin_api::etcdserverpb::PutRequest),
    Delete(&'a quoin_api::etcdserverpb::DeleteRangeRequest),
}

fn branch<'a>(request: &'a TxnRequest, path: &TxnPath) -> &'a [RequestOp] {
    if path.succeeded { &request.success } else { &request.failure }
}

/// Evaluates the comparisons and returns the selected branch, with those of the transactions nested
/// in it. Executes no operation.
fn decide(
    reader: KvReader<'_>,
    request: &TxnRequest,
    budget: &mut ReadBudget,
) -> Result<TxnPath, BudgetedReadError> {
    let outcome = compare_all(reader, &request.compare, budget)?;
    let compared = outcome.evaluated as u64;
    let mut path = TxnPath { succeeded: outcome.hold, inner: Vec::new(), compared };

    // Evaluate nested comparisons now, because they must not see the outer transaction's writes.
    for operation in branch(request, &path) {
        if let Some(Request::RequestTxn(inner)) = &operation.request {
            path.inner.push(decide(reader, inner, budget)?);
        }
    }
    Ok(path)
}

/// Validates the operations of the selected branches, in order.
fn check(write: &WriteTxn<'_>, request: &TxnRequest, path: &TxnPath) -> Result<(), KvError> {
    let mut paths = path.inner.iter();
    for operation in branch(request, path) {
        match &operation.request {
            Some(Request::RequestRange(range)) => check_revision(write.reader(), range)?,
            Some(Request::RequestPut(put)) => {
                write.check_put(put)?;
                write.reader().check_put_readable(put)?;
            }
            Some(Request::RequestTxn(inner)) => {
                let path = paths.next().expect("every nested transaction has a selected branch");
                check(write, inner, path)?;
            }
            // A delete cannot fail, whether or not its keys exist.
            Some(Request::RequestDeleteRange(_)) | None => {}
        }
    }
    Ok(())
}

/// Validates the range revisions of a read-only transaction.
fn check_ranges(reader: KvReader<'_>, request: &TxnRequest, path: &TxnPath) -> Result<(), Error> {
    let mut paths = path.inner.iter();
    for operation in branch(request, path) {
        match &operation.request {
            Some(Request::RequestRange(range)) => check_revision(reader, range)?,
            Some(Request::RequestTxn(inner)) => {
                let path = paths.next().expect("every nested transaction has a selected branch");
                check_ranges(reader, inner, path)?;
            }
            Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => {}
        }
    }
    Ok(())
}

/// Validates the revision of a range inside a transaction. Unlike in a plain range, only 0 means
/// the current revision: a negative one is compared with the compacted revision.
fn check_revision(reader: KvReader<'_>, range: &RangeRequest) -> Result<(), Error> {
    match range.revision {
        0 => Ok(()),
        revision if revision > reader.revision => Err(Error::FutureRevision),
        revision if revision < reader.compacted => Err(Error::Compacted),
        _ => Ok(()),
    }
}

/// Runs the operations of the selected branch in order. If `kept` is `Some`, appends each
/// operation's deferred response to it.
fn execute(
    request: &TxnRequest,
    path: &TxnPath,
    mut kept: Option<&mut Vec<PendingOp>>,
    run: &mut impl FnMut(Operation<'_>) -> Result<PendingOp, KvError>,
) -> Result<(), KvError> {
    let mut paths = path.inner.iter();
    for operation in branch(request, path) {
        let pending = match &operation.request {
            Some(Request::RequestRange(range)) => run(Operation::Range(range))?,
            Some(Request::RequestPut(put)) => run(Operation::Put(put))?,
            Some(Request::RequestDeleteRange(delete)) => run(Operation::Delete(delete))?,
            Some(Request::RequestTxn(inner)) => {
                let path = paths.next().expect("every nested transaction has a selected branch");
                let mut operations = Vec::new();
                let inner_kept = if kept.is_some() { Some(&mut operations) } else { None };
                execute(inner, path, inner_kept, run)?;
                // Only the outermost transaction has a revision in its header, as in etcd.
                PendingOp::Txn { revision: 0, succeeded: path.succeeded, operations }
            }
            None => PendingOp::Nothing,
        };

        if let Some(kept) = &mut kept {
            kept.push(pending);
        }
    }
    Ok(())
}
