//! An independent linearizability check that uses only requests and responses, not the log or the
//! model. For each key, some order of operations must explain what clients observed.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{RangeRequest, RangeResponse, RequestOp};
use quoin_api::mvccpb::KeyValue;
use quoin_linearizability::{KeyOperation, RegisterState, check};
use quoin_store::EntryReply;

use super::CheckResult;
use crate::workload::{ClientRequest, number_of};

/// The client-observed history of key-value requests in a run.
#[derive(Debug)]
pub(crate) struct LinearizabilityChecker {
    keys: Vec<Bytes>,
    /// A logical clock that orders calls and returns, since many share one simulated time.
    clock: u64,
    /// Requests without a response, keyed by request number, with their call times.
    open: BTreeMap<u64, (u64, Request)>,
    completed: OperationsByKey,
}

/// The operations on each key.
type OperationsByKey = BTreeMap<Bytes, Vec<KeyOperation>>;

/// The per-key reads and writes of one request.
#[derive(Default)]
struct Accesses {
    observed: BTreeMap<Bytes, RegisterState>,
    writes: BTreeMap<Bytes, RegisterState>,
    /// Keys that the request attached to a lease.
    leased: Vec<Bytes>,
}

impl LinearizabilityChecker {
    /// Creates a checker for a workload that uses `keys`.
    pub(crate) fn new(keys: &[Bytes]) -> Self {
        Self {
            keys: keys.to_vec(),
            clock: 0,
            open: BTreeMap::new(),
            completed: OperationsByKey::new(),
        }
    }

    /// Records that a request reached a member.
    pub(crate) fn record_call(&mut self, number: u64, client_request: &ClientRequest) {
        let request = match client_request {
            ClientRequest::Read(range) => Some(Request::RequestRange(range.clone())),
            ClientRequest::Write(write) => (write.put.clone().map(Request::RequestPut))
                .or_else(|| write.delete_range.clone().map(Request::RequestDeleteRange))
                .or_else(|| write.txn.clone().map(Request::RequestTxn)),
            ClientRequest::V2(_)
            | ClientRequest::Members
            | ClientRequest::SerializableRead(_)
            | ClientRequest::Lease(_)
            | ClientRequest::Change(_) => None,
        };
        self.clock += 1;
        self.open.extend(request.map(|request| (number, (self.clock, request))));
    }

    /// Records that a request was rejected and can never take effect.
    pub(crate) fn record_rejection(&mut self, number: u64) {
        self.open.remove(&number);
    }

    /// Records the response to a request.
    pub(crate) fn completed(&mut self, number: u64, reply: EntryReply) {
        let Some((called_at, request)) = self.open.remove(&number) else { return };
        let response = if let EntryReply::Range(range) = reply {
            Response::ResponseRange(range)
        } else if let EntryReply::Put(put) = reply {
            Response::ResponsePut(put)
        } else if let EntryReply::DeleteRange(delete) = reply {
            Response::ResponseDeleteRange(delete)
        } else if let EntryReply::Txn(txn) = reply {
            Response::ResponseTxn(txn)
        } else {
            return;
        };
        self.clock += 1;
        let mut accesses = Accesses::default();
        accesses.add(&self.keys, &request, Some(&response));
        accesses.record(&mut self.completed, called_at, Some(self.clock));
    }

    /// Checks that the history so far is linearizable for every key.
    pub(crate) fn check(&self) -> CheckResult {
        let mut operations = self.completed.clone();
        for (called_at, request) in self.open.values() {
            // The branch taken is unknown. Assuming that both may have run only permits more
            // orders.
            let parts = if let Request::RequestTxn(txn) = request {
                requests(&txn.success).chain(requests(&txn.failure)).collect()
            } else {
                vec![request]
            };
            for part in parts {
                let mut accesses = Accesses::default();
                accesses.add(&self.keys, part, None);
                accesses.record(&mut operations, *called_at, None);
            }
        }
        operations.iter().try_for_each(|(key, operations)| {
            check(operations)
                .map_err(|why| format!("no linearization found for {key:?}: {why:?}").into())
        })
    }
}

impl Accesses {
    /// Adds the accesses of a request, or of the next operation in a transaction.
    fn add(&mut self, keys: &[Bytes], request: &Request, response: Option<&Response>) {
        match (request, response) {
            (Request::RequestRange(range), Some(Response::ResponseRange(found))) => {
                if is_complete_current_read(range, found) {
                    self.observe(keys_in_range(keys, &range.key, &range.range_end), &found.kvs);
                }
            }
            (Request::RequestPut(put), _) => {
                if let (true, Some(Response::ResponsePut(done))) = (put.prev_kv, response) {
                    self.observe(keys_in_range(keys, &put.key, b""), done.prev_kv.as_slice());
                }
                self.writes.insert(put.key.clone(), RegisterState::Value(number_of(&put.value)));
                self.leased.extend((put.lease != 0).then(|| put.key.clone()));
            }
            (Request::RequestDeleteRange(delete), _) => {
                let keys_in_range = || keys_in_range(keys, &delete.key, &delete.range_end);
                if let Some(Response::ResponseDeleteRange(done)) = response
                    && (delete.prev_kv || done.deleted == 0)
                {
                    self.observe(keys_in_range(), &done.prev_kvs);
                }
                self.writes.extend(keys_in_range().map(|key| (key.clone(), RegisterState::Absent)));
            }
            (Request::RequestTxn(txn), Some(Response::ResponseTxn(done))) => {
                let branch = if done.succeeded { &txn.success } else { &txn.failure };
                for (request, response) in requests(branch).zip(&done.responses) {
                    self.add(keys, request, response.response.as_ref());
                }
            }
            (Request::RequestRange(_) | Request::RequestTxn(_), _) => {}
        }
    }

    /// Records that, among `keys`, the request observed exactly `pairs`.
    fn observe<'a>(&mut self, keys: impl Iterator<Item = &'a Bytes>, pairs: &[KeyValue]) {
        // A transaction's read of its own write reveals nothing about the earlier state.
        for key in keys.filter(|key| !self.writes.contains_key(*key)) {
            let pair = pairs.iter().find(|pair| pair.key == key);
            let content =
                pair.map_or(RegisterState::Absent, |it| RegisterState::Value(number_of(&it.value)));
            self.observed.insert(key.clone(), content);
        }
    }

    fn record(
        mut self,
        operations: &mut OperationsByKey,
        called_at: u64,
        returned_at: Option<u64>,
    ) {
        let mut push = |key, operation| operations.entry(key).or_default().push(operation);
        let none = KeyOperation { called_at, returned_at, observed: None, writes: None };
        for (key, content) in self.writes {
            let observed = self.observed.remove(&key);
            push(key, KeyOperation { observed, writes: Some(content), ..none });
        }
        for (key, content) in self.observed {
            push(key, KeyOperation { observed: Some(content), ..none });
        }
        // Model lease expiry as a delete that has no response and may happen at any time.
        for key in self.leased {
            push(
                key,
                KeyOperation { returned_at: None, writes: Some(RegisterState::Absent), ..none },
            );
        }
    }
}

fn is_complete_current_read(request: &RangeRequest, response: &RangeResponse) -> bool {
    request.revision == 0 && !request.count_only && !response.more
}

fn requests(branch: &[RequestOp]) -> impl Iterator<Item = &Request> {
    branch.iter().filter_map(|operation| operation.request.as_ref())
}

/// Returns the `keys` that fall within a request's key range.
fn keys_in_range<'a>(
    keys: &'a [Bytes],
    first: &'a [u8],
    end: &'a [u8],
) -> impl Iterator<Item = &'a Bytes> {
    keys.iter().filter(move |key| match end {
        [] => key[..] == *first,
        [0] => key[..] >= *first,
        end => (first..end).contains(&&key[..]),
    })
}
