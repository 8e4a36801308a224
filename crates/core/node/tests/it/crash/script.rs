//! Generates deterministic random requests from a seed.

use bytes::Bytes;
use fastrand::Rng;
use prost::Message as _;
use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RequestHeader, RequestOp, TxnRequest,
};

/// The values that a script writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Values {
    Small,
    /// Most requests put kilobytes, in alternating runs of random and compressible values.
    Large,
}

/// A seeded generator of requests.
pub(crate) struct Requests {
    pub(crate) random: Rng,
    values: Values,
}

impl Requests {
    pub(crate) fn new(seed: u64, values: Values) -> Self {
        Self { random: Rng::with_seed(seed), values }
    }

    fn large_put(&mut self, id: u64) -> PutRequest {
        let (length, is_random) = (self.random.usize(3000..6000), id % 70 >= 15);
        let byte = |_| if is_random { self.random.u8(..) } else { self.random.u8(b'a'..b'e') };
        PutRequest { value: (0..length).map(byte).collect(), ..self.put() }
    }

    fn key(&mut self) -> Bytes {
        Bytes::from(format!("key{}", self.random.u64(..40)))
    }

    fn put(&mut self) -> PutRequest {
        let length = if self.random.u64(..10) == 0 { 2000 } else { self.random.u64(..200) };
        let letter = u8::try_from(self.random.u64(..26)).expect("a letter") + b'a';
        let value =
            Bytes::from(vec![letter; usize::try_from(length).expect("the length fits in usize")]);
        let lease = if self.random.u64(..5) == 0 { self.lease() } else { 0 };
        let prev_kv = self.random.u64(..2) == 0;
        PutRequest { key: self.key(), value, lease, prev_kv, ..PutRequest::default() }
    }

    fn lease(&mut self) -> i64 {
        1 + i64::from(self.random.u64(..4) > 1)
    }

    /// Returns a random encoded request with request ID `id`. Apply rejects some of these requests.
    pub(crate) fn request(&mut self, id: u64, revision: i64) -> Bytes {
        let header = Some(RequestHeader { id, ..RequestHeader::default() });
        let mut request = InternalRaftRequest { header, ..InternalRaftRequest::default() };
        let is_large = self.values == Values::Large && self.random.u64(..4) > 0;
        match self.random.u64(..100) {
            _ if is_large => request.put = Some(PutRequest { lease: 0, ..self.large_put(id) }),
            0..60 => request.put = Some(self.put()),
            60..70 => {
                let (key, prev_kv) = (self.key(), true);
                let range_end = if self.random.u64(..4) == 0 { self.key() } else { Bytes::new() };
                request.delete_range = Some(DeleteRangeRequest { key, range_end, prev_kv });
            }
            70..85 => request.txn = Some(self.txn()),
            85..88 => request.lease_grant = Some(LeaseGrantRequest { id: self.lease(), ttl: 60 }),
            88..90 => request.lease_revoke = Some(LeaseRevokeRequest { id: self.lease() }),
            _ => {
                let back = i64::try_from(self.random.u64(..40)).expect("the value fits in i64");
                let compaction = CompactionRequest { revision: revision - back, physical: false };
                request.compaction = Some(compaction);
            }
        }
        Bytes::from(request.encode_to_vec())
    }

    /// Returns a transaction that compares a value, which may require a read from disk.
    fn txn(&mut self) -> TxnRequest {
        let compare = Compare {
            key: self.key(),
            target: CompareTarget::Value.into(),
            result: CompareResult::Greater.into(),
            target_union: Some(TargetUnion::Value(Bytes::from_static(b"m"))),
            ..Compare::default()
        };
        let put = Request::RequestPut(self.put());
        let key = self.key();
        let delete = Request::RequestDeleteRange(DeleteRangeRequest {
            key,
            prev_kv: true,
            ..DeleteRangeRequest::default()
        });
        let operation = |request| vec![RequestOp { request: Some(request) }];
        TxnRequest { compare: vec![compare], success: operation(put), failure: operation(delete) }
    }
}
