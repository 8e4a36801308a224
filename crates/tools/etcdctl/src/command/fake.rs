//! An in-memory store for command tests. It keeps every change and can read at any revision.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb::compare::TargetUnion;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use quoin_api::mvccpb::KeyValue;
use quoin_client::Error;

use super::scan::ClusterStore;

/// A put, or a delete if `value` is `None`.
#[derive(Clone, Debug)]
struct FakeChange {
    revision: i64,
    key: Bytes,
    value: Option<Bytes>,
    lease: i64,
}

#[derive(Debug, Default)]
pub(super) struct FakeStore {
    changes: RefCell<Vec<FakeChange>>,
    compacted: Cell<i64>,
    /// The leases that have not expired.
    pub(super) leases: RefCell<Vec<i64>>,
    pub(super) requests: Cell<usize>,
    /// The total number of keys returned in responses.
    pub(super) keys_sent: Cell<usize>,
    /// The total number of keys counted at past revisions. A real server must visit each of them.
    pub(super) counted_in_past: Cell<usize>,
    /// Concurrent writes to inject before the next transaction that has comparisons.
    pub(super) concurrent_writes: RefCell<Vec<(String, String)>>,
}

impl FakeStore {
    /// Returns the latest revision. An empty store is at revision 1.
    pub(super) fn revision(&self) -> i64 {
        self.changes.borrow().last().map_or(1, |change| change.revision)
    }

    fn change(&self, revision: i64, key: &Bytes, value: Option<Bytes>, lease: i64) {
        self.changes.borrow_mut().push(FakeChange { revision, key: key.clone(), value, lease });
    }

    pub(super) fn put(&self, key: &str, value: &str) {
        self.put_with_lease(key, value, 0);
    }

    pub(super) fn put_with_lease(&self, key: &str, value: &str, lease: i64) {
        let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), value.as_bytes());
        self.change(self.revision() + 1, &key, Some(Bytes::copy_from_slice(value)), lease);
    }

    pub(super) fn delete(&self, key: &str) {
        self.change(self.revision() + 1, &Bytes::copy_from_slice(key.as_bytes()), None, 0);
    }

    pub(super) fn compact(&self, revision: i64) {
        self.compacted.set(revision);
    }

    /// Returns all key-value pairs at `revision`.
    pub(super) fn at(&self, revision: i64) -> BTreeMap<Bytes, KeyValue> {
        let mut pairs: BTreeMap<Bytes, KeyValue> = BTreeMap::new();
        for change in self.changes.borrow().iter().take_while(|change| change.revision <= revision)
        {
            let FakeChange { revision: mod_revision, key, value, lease } = change.clone();
            let Some(value) = value else {
                pairs.remove(&key);
                continue;
            };
            let before = pairs.get(&key);
            let create_revision = before.map_or(mod_revision, |pair| pair.create_revision);
            let version = before.map_or(0, |pair| pair.version) + 1;
            let pair =
                KeyValue { key: key.clone(), create_revision, mod_revision, version, value, lease };
            pairs.insert(key, pair);
        }
        pairs
    }

    /// Returns the value of each key at `revision`.
    pub(super) fn values(&self, revision: i64) -> BTreeMap<Bytes, Bytes> {
        self.at(revision).into_iter().map(|(key, pair)| (key, pair.value)).collect()
    }
}

impl ClusterStore for FakeStore {
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        self.requests.set(self.requests.get() + 1);

        let newest = self.revision();
        let revision = if request.revision == 0 { newest } else { request.revision };
        if revision < self.compacted.get() {
            return Err(Error::Server(EtcdError::Compacted));
        }
        if revision > newest {
            return Err(Error::Server(EtcdError::FutureRevision));
        }

        let in_range = |key: &Bytes| match &request.range_end[..] {
            b"" => *key == request.key,
            b"\0" => *key >= request.key,
            end => *key >= request.key && &key[..] < end,
        };
        let mut kvs: Vec<KeyValue> =
            self.at(revision).into_values().filter(|pair| in_range(&pair.key)).collect();
        let count = kvs.len();
        if revision < newest {
            self.counted_in_past.set(self.counted_in_past.get() + count);
        }

        if request.limit > 0 {
            kvs.truncate(usize::try_from(request.limit).unwrap());
        }
        if request.keys_only {
            kvs.iter_mut().for_each(|pair| pair.value.clear());
        }

        self.keys_sent.set(self.keys_sent.get() + kvs.len());
        let header = Some(ResponseHeader { revision: newest, ..ResponseHeader::default() });
        Ok(RangeResponse { header, more: kvs.len() < count, count: count as i64, kvs })
    }

    async fn deletions(&self, key: Bytes, until: i64) -> Result<Vec<i64>, Error> {
        let (changes, left) = (self.changes.borrow(), self.compacted.get()..=until);
        let deletions = changes.iter().filter(|change| change.key == key && change.value.is_none());
        let revisions = deletions.map(|change| change.revision);
        Ok(revisions.filter(|revision| left.contains(revision)).collect())
    }

    async fn has_lease(&self, id: i64) -> Result<bool, Error> {
        Ok(self.leases.borrow().contains(&id))
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        // Inject the concurrent writes between the command's last read and its first write.
        if !request.compare.is_empty() {
            for (key, value) in self.concurrent_writes.take() {
                self.put(&key, &value);
            }
        }

        let now = self.at(self.revision());
        let succeeded = request.compare.iter().all(|compare| {
            let Some(TargetUnion::ModRevision(expected)) = compare.target_union else {
                panic!("only mod revisions are compared");
            };
            now.get(&compare.key).map_or(0, |pair| pair.mod_revision) == expected
        });

        let revision = self.revision() + 1;
        let mut responses = Vec::new();
        for op in if succeeded { &request.success } else { &request.failure } {
            match op.request.as_ref().unwrap() {
                Request::RequestPut(PutRequest { key, value, lease, .. }) => {
                    self.change(revision, key, Some(value.clone()), *lease);
                }
                Request::RequestDeleteRange(delete) => self.change(revision, &delete.key, None, 0),
                Request::RequestRange(range) => {
                    let response = Some(Response::ResponseRange(self.range(range.clone()).await?));
                    responses.push(ResponseOp { response });
                }
                other => panic!("{other:?}"),
            }
        }
        Ok(TxnResponse { succeeded, responses, ..TxnResponse::default() })
    }
}
