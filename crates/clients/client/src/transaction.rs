//! A builder for transactions.

use quoin_api::etcdserverpb as pb;
use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::mvccpb::KeyValue;

use crate::kv::{self, Kv, copy};
use crate::{Client, Error};

/// A transaction that has not been sent. [`Kv::txn`] creates it.
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until `commit` is awaited"]
pub struct Transaction {
    client: Client,
    request: pb::TxnRequest,
}

/// A comparison for [`Transaction::when`]. Any other comparison converts from [`pb::Compare`].
#[derive(Clone, Debug, PartialEq)]
pub struct Condition(pub(crate) pb::Compare);

/// An operation in a transaction. Any other operation converts from [`pb::RequestOp`].
#[derive(Clone, Debug, PartialEq)]
pub struct Op(pb::RequestOp);

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
#[must_use = "the conditions may have failed; check `succeeded`"]
pub struct TxnOutcome {
    /// Whether all conditions held, so that the `then` operations ran instead of `or_else`.
    pub succeeded: bool,
    /// The revision of the store after the transaction.
    pub revision: i64,
    /// One response for each operation that ran, in order.
    pub responses: Vec<pb::ResponseOp>,
}

impl Kv {
    /// Starts building a transaction.
    pub fn txn(&self) -> Transaction {
        Transaction { client: self.client.clone(), request: pb::TxnRequest::default() }
    }
}

impl Transaction {
    /// Adds a condition. The transaction succeeds if all of its conditions hold.
    pub fn when(mut self, condition: impl Into<Condition>) -> Self {
        self.request.compare.push(condition.into().0);
        self
    }

    /// Adds an operation that runs if all conditions hold.
    pub fn then(mut self, op: impl Into<Op>) -> Self {
        self.request.success.push(op.into().0);
        self
    }

    /// Adds an operation that runs if a condition fails.
    pub fn or_else(mut self, op: impl Into<Op>) -> Self {
        self.request.failure.push(op.into().0);
        self
    }

    /// Runs the transaction atomically, at most once. A failed condition is not an error.
    pub async fn commit(self) -> Result<TxnOutcome, Error> {
        let pb::TxnResponse { header, succeeded, responses } =
            self.client.txn(self.request).await?;
        Ok(TxnOutcome { succeeded, revision: kv::revision(header), responses })
    }
}

impl Condition {
    /// Holds if the key exists.
    pub fn exists(key: impl AsRef<[u8]>) -> Self {
        let Self(absent) = Self::absent(key);
        Self(pb::Compare { result: CompareResult::NotEqual.into(), ..absent })
    }

    /// Holds if the key does not exist.
    pub fn absent(key: impl AsRef<[u8]>) -> Self {
        Self::create_revision_is(key, 0)
    }

    /// Holds if the key has not been written or deleted since `pair` was read.
    pub fn unchanged(pair: &KeyValue) -> Self {
        Self::mod_revision_is(&pair.key, pair.mod_revision)
    }

    /// Holds if the key exists and has this value.
    pub fn value_is(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self::equal(key, CompareTarget::Value, TargetUnion::Value(copy(value)))
    }

    /// Holds if the key was last written at `revision`. A missing key has revision 0.
    pub fn mod_revision_is(key: impl AsRef<[u8]>, revision: i64) -> Self {
        Self::equal(key, CompareTarget::Mod, TargetUnion::ModRevision(revision))
    }

    /// Holds if the key was created at `revision`. A missing key has revision 0.
    pub fn create_revision_is(key: impl AsRef<[u8]>, revision: i64) -> Self {
        Self::equal(key, CompareTarget::Create, TargetUnion::CreateRevision(revision))
    }

    fn equal(key: impl AsRef<[u8]>, target: CompareTarget, operand: TargetUnion) -> Self {
        Self(pb::Compare {
            key: copy(key),
            result: CompareResult::Equal.into(),
            target: target.into(),
            target_union: Some(operand),
            ..Default::default()
        })
    }
}

impl From<pb::Compare> for Condition {
    fn from(compare: pb::Compare) -> Self {
        Self(compare)
    }
}

impl Op {
    /// Reads a key. See [`TxnOutcome::pairs`].
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Self::new(Request::RequestRange(kv::get_request(key)))
    }

    /// Reads all keys with `prefix`, without paging. See [`TxnOutcome::pairs`].
    pub fn get_prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::new(Request::RequestRange(kv::get_prefix_request(prefix)))
    }

    /// Stores a value, like [`Kv::put`].
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self::put_with_lease(key, value, 0)
    }

    /// Stores a value that is attached to a lease, like [`Kv::put_with_lease`].
    pub fn put_with_lease(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: i64) -> Self {
        Self::new(Request::RequestPut(kv::put_request(key, value, lease)))
    }

    /// Deletes a key.
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Self::new(Request::RequestDeleteRange(kv::delete_request(key)))
    }

    /// Deletes all keys with `prefix`. An empty prefix makes the transaction return an error.
    pub fn delete_prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::new(Request::RequestDeleteRange(kv::delete_prefix_request(prefix)))
    }

    fn new(request: Request) -> Self {
        Self(pb::RequestOp { request: Some(request) })
    }
}

impl From<pb::RequestOp> for Op {
    fn from(op: pb::RequestOp) -> Self {
        Self(op)
    }
}

impl TxnOutcome {
    /// Returns the keys that the operation at `index` of the executed branch read. The slice is
    /// empty if it found none, or if no read has that index.
    pub fn pairs(&self, index: usize) -> &[KeyValue] {
        match self.responses.get(index).and_then(|op| op.response.as_ref()) {
            Some(Response::ResponseRange(range)) => &range.kvs,
            _ => &[],
        }
    }
}
