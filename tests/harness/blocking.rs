//! A blocking client of one member, for tests that write more than `etcdctl` can in their time.

use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, DeleteRangeResponse,
    HashKvRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, StatusRequest,
    StatusResponse, TxnRequest, TxnResponse,
};
use tokio::runtime::Runtime;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::background::runtime;
use crate::{rpc, wait};

/// The error message of a write while NOSPACE is active.
pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
/// A value of which a few outweigh a small index. Smaller entries may trigger no checkpoint.
pub const ENTRY_VALUE: [u8; 200] = [b'v'; 200];

/// Sends one RPC at a time. A method that returns no `Result` panics if its RPC fails.
#[derive(Debug)]
pub struct BlockingClient {
    channel: Channel,
    runtime: Runtime,
}

impl BlockingClient {
    /// Creates a client that connects on first use. Its first RPC after a restart may fail.
    pub fn new(url: &str) -> Self {
        let runtime = runtime();
        let channel = runtime.block_on(async { rpc::channel(url, wait::DEADLINE) });
        Self { channel, runtime }
    }

    /// Sends a transaction.
    pub fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        self.call(self.kv().txn(request))
    }

    /// Writes a key, and returns the new revision.
    pub fn put(&self, key: &str, value: &[u8]) -> Result<i64, Status> {
        let response = self.call(self.kv().put(put_request(key, value)))?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Sends a range request.
    pub fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.call(self.kv().range(request))
    }

    /// Reads a key.
    pub fn get(&self, key: &str) -> Result<Option<Vec<u8>>, Status> {
        Ok(self.range(get_request(key))?.kvs.first().map(|kv| kv.value.to_vec()))
    }

    /// Reads the keys that start with `prefix`.
    pub fn list(&self, prefix: &str) -> Result<RangeResponse, Status> {
        self.range(prefix_request(prefix))
    }

    /// Deletes the keys that start with `prefix`, and returns their number.
    pub fn delete_prefix(&self, prefix: &str) -> Result<i64, Status> {
        let RangeRequest { key, range_end, .. } = prefix_request(prefix);
        Ok(self.delete(DeleteRangeRequest { key, range_end, prev_kv: false })?.deleted)
    }

    /// Sends a delete request.
    pub fn delete(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Status> {
        self.call(self.kv().delete_range(request))
    }

    /// Compacts all history, and waits until that is complete.
    pub fn compact(&self) -> Result<(), Status> {
        let status = self.call(self.maintenance().status(StatusRequest {}))?;
        let revision = status.header.unwrap_or_default().revision;
        self.call(self.kv().compact(CompactionRequest { revision, physical: true })).map(drop)
    }

    /// Overwrites one key `entries` times, and returns the index of the last entry before that.
    /// With as many entries as `--snapshot-count`, a checkpoint will cover that index.
    pub fn advance(&self, entries: usize) -> u64 {
        let index = self.status().raft_applied_index;
        for _ in 0..entries {
            self.put("advance", &ENTRY_VALUE).expect("a put");
        }
        index
    }

    /// Returns the member's status.
    pub fn status(&self) -> StatusResponse {
        self.call(self.maintenance().status(StatusRequest {})).expect("a status")
    }

    /// Returns the hash of the history up to `revision`.
    pub fn hash(&self, revision: i64) -> u32 {
        self.try_hash(revision).expect("a hash")
    }

    /// Like `hash`, for a member that may not have reached `revision`.
    pub fn try_hash(&self, revision: i64) -> Result<u32, Status> {
        Ok(self.call(self.maintenance().hash_kv(HashKvRequest { revision }))?.hash)
    }

    /// Returns the hash of the whole history, and the current revision.
    pub fn latest_hash(&self) -> (u32, i64) {
        let response = self.call(self.maintenance().hash_kv(HashKvRequest { revision: 0 }));
        let response = response.expect("a hash");
        (response.hash, response.header.expect("every response has a header").revision)
    }

    /// Returns the IDs of the members whose NOSPACE alarm is active.
    pub fn members_without_space(&self) -> Result<Vec<u64>, Status> {
        let mut alarms = self.call(self.maintenance().alarm(AlarmRequest::default()))?.alarms;
        alarms.retain(|alarm| alarm.alarm() == AlarmType::Nospace);
        Ok(alarms.iter().map(|alarm| alarm.member_id).collect())
    }

    fn kv(&self) -> rpc::Kv {
        rpc::kv(self.channel.clone())
    }

    fn maintenance(&self) -> rpc::Maintenance {
        rpc::maintenance(self.channel.clone())
    }

    fn call<T>(&self, rpc: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
        self.runtime.block_on(rpc).map(Response::into_inner)
    }
}

/// Returns a transaction that writes all `pairs`.
pub fn put_all(pairs: impl IntoIterator<Item = (String, Vec<u8>)>) -> TxnRequest {
    txn_of(pairs.into_iter().map(|(key, value)| Request::RequestPut(put_request(key, value))))
}

/// Returns a transaction without conditions.
pub fn txn_of(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    TxnRequest { success: requests.into_iter().map(operation).collect(), ..TxnRequest::default() }
}

/// Wraps a request for a branch of a transaction.
pub fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Returns a request for one key.
pub fn get_request(key: impl AsRef<[u8]>) -> RangeRequest {
    RangeRequest { key: key.as_ref().to_vec().into(), ..RangeRequest::default() }
}

/// Returns a request for all keys.
pub fn all_keys() -> RangeRequest {
    RangeRequest { range_end: "\0".into(), ..get_request("\0") }
}

/// Returns a request for the keys that start with `prefix`.
pub fn prefix_request(prefix: &str) -> RangeRequest {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("the prefix is not empty") += 1;
    RangeRequest { key: prefix.to_owned().into(), range_end: end.into(), ..RangeRequest::default() }
}

/// Returns a request that writes a key.
pub fn put_request(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> PutRequest {
    let (key, value) = (key.as_ref().to_vec().into(), value.as_ref().to_vec().into());
    PutRequest { key, value, ..PutRequest::default() }
}
