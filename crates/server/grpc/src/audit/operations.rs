//! Lists the keys and operations of a KV request in its audit record.
//!
//! Invariant: a client cannot hide an access by padding its request. Every write is listed, and if
//! there are too many reads to list, they are summarized by one range that covers them all.

use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{Compare, RequestOp, TxnRequest};
use quoin_api::rpc::Rpc;
use quoin_audit::AuditRecord;

/// The size up to which a transaction's comparisons and reads are listed individually.
const LISTED_READS_BYTES_MAX: usize = 64 << 10;
/// The estimated size of a listed operation, excluding its keys.
const ITEM_BYTES: usize = 32;
/// The `range_end` of a range with no upper bound.
const UNBOUNDED_END: &[u8] = &[0];

/// Selects which operations of a transaction appear in the audit record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListedOps {
    All,
    Writes,
}

/// A summary of the comparisons and reads of a transaction, including nested transactions.
#[derive(Debug, Default, PartialEq, Eq)]
struct ReadSummary<'a> {
    count: i64,
    bytes: usize,
    first: &'a [u8],
    /// The largest key or range end.
    last: &'a [u8],
    is_unbounded: bool,
}

/// Adds the keys and operations of a request to its audit record. Every write is listed, but too
/// many reads are replaced by one range that covers them, so padding cannot hide an access.
pub(crate) fn describe_kv(record: &mut AuditRecord, request: &Request) {
    let mut reads = ReadSummary::default();
    if let Request::RequestTxn(txn) = request {
        reads.add_txn(txn);
    }
    if reads.bytes <= LISTED_READS_BYTES_MAX {
        return describe(record, request, ListedOps::All);
    }

    record.list("reads", &[reads], |record, reads| {
        keys(record, reads.first, &reads.range_end()).number("omitted", reads.count);
    });
    describe(record, request, ListedOps::Writes);
}

/// Lists the writes that were executed, given the branch taken by each nested transaction.
pub(super) fn describe_executed(record: &mut AuditRecord, txn: &TxnRequest, branches: Vec<bool>) {
    let mut writes = Vec::new();
    collect_executed(txn, &mut branches.into_iter(), &mut writes);
    if writes.is_empty() {
        record.empty_list("executed");
    }
    record
        .list("executed", &writes, |record, write| describe_item(record, write, ListedOps::Writes));
}

/// Collects the puts and deletes that ran. `branches` yields whether the comparisons held, for
/// `txn` and then for each nested transaction in execution order.
fn collect_executed<'a>(
    txn: &'a TxnRequest,
    branches: &mut impl Iterator<Item = bool>,
    writes: &mut Vec<&'a Request>,
) {
    let Some(succeeded) = branches.next() else { return };
    for request in requests(if succeeded { &txn.success } else { &txn.failure }) {
        match request {
            Request::RequestTxn(nested) => collect_executed(nested, branches, writes),
            Request::RequestPut(_) | Request::RequestDeleteRange(_) => writes.push(request),
            Request::RequestRange(_) => {}
        }
    }
}

/// Adds the keys of a request, but never its values. `listed` selects whether a transaction's
/// comparisons and reads appear.
fn describe(record: &mut AuditRecord, request: &Request, listed: ListedOps) {
    let compare = |record: &mut AuditRecord, compare: &Compare| {
        keys(record, &compare.key, &compare.range_end);
    };
    let item =
        |record: &mut AuditRecord, request: &&Request| describe_item(record, request, listed);

    match request {
        Request::RequestRange(range) => {
            keys(record, &range.key, &range.range_end).number("at", range.revision)
        }
        Request::RequestPut(put) => lease(record.text("key", &put.key), put.lease),
        Request::RequestDeleteRange(delete) => keys(record, &delete.key, &delete.range_end),
        Request::RequestTxn(txn) => record
            .list("compare", if listed == ListedOps::All { &txn.compare } else { &[] }, compare)
            .list("success", &listed.select(&txn.success), item)
            .list("failure", &listed.select(&txn.failure), item),
    };
}

fn describe_item(record: &mut AuditRecord, request: &Request, listed: ListedOps) {
    describe(record.text("op", Rpc::of_kv(request).name()), request, listed);
}

fn requests(operations: &[RequestOp]) -> impl Iterator<Item = &Request> {
    operations.iter().filter_map(|operation| operation.request.as_ref())
}

impl ListedOps {
    fn select(self, operations: &[RequestOp]) -> Vec<&Request> {
        requests(operations).filter(|request| self.includes(request)).collect()
    }

    /// Returns whether `request` appears in the audit record. A transaction without keys never
    /// does: it needs no authentication, and one request can nest hundreds of thousands of them.
    fn includes(self, request: &Request) -> bool {
        match request {
            Request::RequestPut(_) | Request::RequestDeleteRange(_) => true,
            Request::RequestRange(_) => self == Self::All,
            Request::RequestTxn(txn) => {
                let mut inner = requests(&txn.success).chain(requests(&txn.failure));
                (self == Self::All && !txn.compare.is_empty()) || inner.any(|it| self.includes(it))
            }
        }
    }
}

impl<'a> ReadSummary<'a> {
    fn add_txn(&mut self, txn: &'a TxnRequest) {
        for compare in &txn.compare {
            self.add(&compare.key, &compare.range_end);
        }
        for request in requests(&txn.success).chain(requests(&txn.failure)) {
            match request {
                Request::RequestRange(range) => self.add(&range.key, &range.range_end),
                Request::RequestTxn(nested) => self.add_txn(nested),
                Request::RequestPut(_) | Request::RequestDeleteRange(_) => {}
            }
        }
    }

    /// Widens the covering range to include one read, and adds the size that listing it would take.
    fn add(&mut self, key: &'a [u8], range_end: &'a [u8]) {
        self.first = if self.count == 0 { key } else { self.first.min(key) };
        self.last = self.last.max(key).max(range_end);
        self.is_unbounded |= range_end == UNBOUNDED_END;
        self.count += 1;
        self.bytes += ITEM_BYTES + key.len() + range_end.len();
    }

    /// Returns the exclusive end of a range that covers every read. `last` may itself have been
    /// read, so the range ends just after it.
    fn range_end(&self) -> Vec<u8> {
        if self.is_unbounded { UNBOUNDED_END.to_vec() } else { [self.last, &[0]].concat() }
    }
}

pub(crate) fn keys<'a>(
    record: &'a mut AuditRecord,
    key: &[u8],
    range_end: &[u8],
) -> &'a mut AuditRecord {
    record.text("key", key).text("range_end", range_end)
}

pub(crate) fn lease(record: &mut AuditRecord, id: i64) -> &mut AuditRecord {
    record.id("lease", id.cast_unsigned())
}

#[cfg(test)]
mod tests {
    use quoin_api::etcdserverpb::{PutRequest, RangeRequest};

    use super::*;

    fn operation(request: Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    fn put(key: &'static str) -> RequestOp {
        operation(Request::RequestPut(PutRequest { key: key.into(), ..PutRequest::default() }))
    }

    fn get(key: &'static str, end: &'static str) -> RequestOp {
        let (key, range_end) = (key.into(), end.into());
        operation(Request::RequestRange(RangeRequest { key, range_end, ..Default::default() }))
    }

    fn txn(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> TxnRequest {
        TxnRequest { compare: Vec::new(), success, failure }
    }

    fn nested(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        operation(Request::RequestTxn(txn(success, failure)))
    }

    /// An anonymous client must not be able to produce 4 MB audit lines out of empty transactions.
    #[test]
    fn transactions_without_listed_keys_are_omitted() {
        let empty = nested(Vec::new(), vec![nested(Vec::new(), Vec::new()); 3]);
        let writes = nested(Vec::new(), vec![empty.clone(), put("a")]);
        let branch = [empty, writes, nested(vec![get("b", "")], Vec::new())];
        assert!(requests(&branch[1..]).eq(ListedOps::All.select(&branch)));
        assert!(requests(&branch[1..2]).eq(ListedOps::Writes.select(&branch)));
    }

    #[test]
    fn summary_range_covers_every_read() {
        for (end, expected) in [("", &b"x\0"[..]), ("y", b"y\0"), ("\0", b"\0")] {
            let inner = nested(vec![get("b", end)], vec![put("a")]);
            let txn = txn(vec![get("m", "n"), inner], vec![get("x", "")]);
            let mut reads = ReadSummary::default();
            reads.add_txn(&txn);
            assert_eq!((reads.count, reads.first), (3, &b"b"[..]));
            assert_eq!(reads.range_end(), expected);
        }
    }

    #[test]
    fn executed_writes_follow_the_taken_branches() {
        let first = nested(vec![nested(vec![put("a")], Vec::new())], vec![put("b")]);
        let txn = txn(vec![first, get("c", ""), nested(vec![put("d")], vec![put("e")])], vec![]);
        let mut writes = Vec::new();
        collect_executed(&txn, &mut [true, false, true].into_iter(), &mut writes);
        assert!(requests(&[put("b"), put("d")]).eq(writes));
    }
}
