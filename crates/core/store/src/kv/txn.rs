//! Transactions: compare, check, then execute.
//!
//! All comparisons, also those of transactions inside, are decided on the state before the
//! transaction, and so are the checks of the operations that will run. Nothing is refused after
//! the first change. Reads see the changes made before them in the same transaction: the index is
//! kept as they find it, and their replies are made later (`pending`).

use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};

use super::bound::{Bound, Halt};
use super::compare::compare_all;
use super::{Failure, Pending, Reader, Write};

/// Which branch of a transaction runs, and the same for each transaction in that branch, in order.
struct Path {
    succeeded: bool,
    inner: Vec<Self>,
    /// How many comparisons were looked at.
    compared: u64,
}

impl Path {
    /// The same of this transaction and those inside.
    fn compared(&self) -> u64 {
        self.compared + self.inner.iter().map(Self::compared).sum::<u64>()
    }
}

/// Runs a transaction that may write. What its reply needs is kept if it is wanted.
pub(crate) fn run_txn(
    write: &mut Write<'_>,
    request: &TxnRequest,
    is_wanted: bool,
) -> Result<Pending, Failure> {
    let mut bound = Bound::NONE;
    let path = decide(write.reader(), request, &mut bound).map_err(Halt::unbounded)?;
    // A read of its own in the metrics, because etcd compares in a transaction that is closed
    // before the operations run.
    write.note_compared(path.compared());
    write.note_work(Bound::NONE.keys - bound.keys, Bound::NONE.bytes - bound.bytes);
    // All or nothing, before the first change. An etcd 3.5 or 3.6 refuses a transaction with a bad
    // range on the member that proposed it, while the others carry out its writes: from then on
    // they differ.
    check(write, request, &path)?;
    let (succeeded, mut operations) = (path.succeeded, Vec::new());
    let kept = is_wanted.then_some(&mut operations);
    execute(request, &path, kept, &mut |operation| match operation {
        Operation::Range(range) => write.range(range, is_wanted),
        Operation::Put(put) => write.put(put, is_wanted),
        Operation::Delete(delete) => Ok(write.delete_range(delete, is_wanted)),
    })?;
    Ok(Pending::Txn { revision: write.revision(), succeeded, operations })
}

/// Decides what a transaction that only reads will read, unless that takes more than is left of the
/// bound; one that writes is refused. Returns also how often it reads.
pub(crate) fn plan_readonly(
    reader: Reader<'_>,
    request: &TxnRequest,
    bound: &mut Bound,
) -> Result<(Pending, u64), Halt> {
    let path = decide(reader, request, bound)?;
    let mut ranges = path.compared();
    // The same order as for a transaction that writes, so that the same faults have the same
    // errors.
    check_ranges(reader, request, &path)?;
    let (succeeded, mut operations) = (path.succeeded, Vec::new());
    execute(request, &path, Some(&mut operations), &mut |operation| match operation {
        Operation::Range(range) => {
            ranges += 1;
            reader.check_range(range)?;
            Ok(reader.pending_range(range))
        }
        Operation::Put(_) | Operation::Delete(_) => Err(Error::UnknownMethod.into()),
    })?;
    Ok((Pending::Txn { revision: reader.revision, succeeded, operations }, ranges))
}

/// An operation that is not a transaction.
enum Operation<'a> {
    Range(&'a RangeRequest),
    Put(&'a quoin_api::etcdserverpb::PutRequest),
    Delete(&'a quoin_api::etcdserverpb::DeleteRangeRequest),
}

fn branch<'a>(request: &'a TxnRequest, path: &Path) -> &'a [RequestOp] {
    if path.succeeded { &request.success } else { &request.failure }
}

fn decide(reader: Reader<'_>, request: &TxnRequest, bound: &mut Bound) -> Result<Path, Halt> {
    let compared = compare_all(reader, &request.compare, bound)?;
    let (succeeded, compared) = (compared.hold, compared.looked_at as u64);
    let mut path = Path { succeeded, inner: Vec::new(), compared };
    // Inner transactions are decided here as well, since none may see what the outer one is about
    // to write.
    for operation in branch(request, &path) {
        if let Some(Request::RequestTxn(inner)) = &operation.request {
            path.inner.push(decide(reader, inner, bound)?);
        }
    }
    Ok(path)
}

/// Checks the operations that will run, in order.
fn check(write: &Write<'_>, request: &TxnRequest, path: &Path) -> Result<(), Failure> {
    let mut paths = path.inner.iter();
    for operation in branch(request, path) {
        match &operation.request {
            Some(Request::RequestRange(range)) => check_revision(write.reader(), range)?,
            Some(Request::RequestPut(put)) => {
                write.check_put(put)?;
                write.reader().check_put_readable(put)?;
            }
            Some(Request::RequestTxn(inner)) => {
                let path = paths.next().expect("every inner transaction has its path");
                check(write, inner, path)?;
            }
            // Whatever is stored, a deletion cannot fail: without any keys it deletes none.
            Some(Request::RequestDeleteRange(_)) | None => {}
        }
    }
    Ok(())
}

/// Checks the ranges of a transaction without writes.
fn check_ranges(reader: Reader<'_>, request: &TxnRequest, path: &Path) -> Result<(), Error> {
    let mut paths = path.inner.iter();
    for operation in branch(request, path) {
        match &operation.request {
            Some(Request::RequestRange(range)) => check_revision(reader, range)?,
            Some(Request::RequestTxn(inner)) => {
                let path = paths.next().expect("every inner transaction has its path");
                check_ranges(reader, inner, path)?;
            }
            Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => {}
        }
    }
    Ok(())
}

/// Within a transaction a revision below 0 is not the newest one but one that was compacted.
fn check_revision(reader: Reader<'_>, range: &RangeRequest) -> Result<(), Error> {
    match range.revision {
        0 => Ok(()),
        revision if revision > reader.revision => Err(Error::FutureRevision),
        revision if revision < reader.compacted => Err(Error::Compacted),
        _ => Ok(()),
    }
}

/// Runs the operations of the branch that was decided on, in order. What their replies need is kept
/// if there is a place for it.
fn execute(
    request: &TxnRequest,
    path: &Path,
    mut kept: Option<&mut Vec<Pending>>,
    run: &mut impl FnMut(Operation<'_>) -> Result<Pending, Failure>,
) -> Result<(), Failure> {
    let mut paths = path.inner.iter();
    for operation in branch(request, path) {
        let pending = match &operation.request {
            Some(Request::RequestRange(range)) => run(Operation::Range(range))?,
            Some(Request::RequestPut(put)) => run(Operation::Put(put))?,
            Some(Request::RequestDeleteRange(delete)) => run(Operation::Delete(delete))?,
            Some(Request::RequestTxn(inner)) => {
                let path = paths.next().expect("every inner transaction has its path");
                let (succeeded, mut operations) = (path.succeeded, Vec::new());
                execute(inner, path, kept.is_some().then_some(&mut operations), run)?;
                // Only the outermost transaction has a revision in its header, as in etcd.
                Pending::Txn { revision: 0, succeeded, operations }
            }
            None => Pending::Nothing,
        };
        if let Some(kept) = &mut kept {
            kept.push(pending);
        }
    }
    Ok(())
}
