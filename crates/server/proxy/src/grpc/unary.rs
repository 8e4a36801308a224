//! Forwards unary RPCs, applying the namespace and maintaining the range cache.
//!
//! The proxy does no authorization: it forwards each RPC with the client's token.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::rpc::Rpc;
use quoin_client::{Error, ForwardedCall};
use tonic::Status;

use crate::grpc::cache::{CacheLookup, ProxyKeyRange};
use crate::grpc::messages::{decode, encode};
use crate::grpc::proxy::GrpcProxy;

/// The range end that means "no upper bound".
const OPEN: Bytes = Bytes::from_static(b"\0");

/// A request that writes more ranges than this invalidates the whole cache.
const WRITTEN_MAX: usize = 256;

/// Maximum attempts of an ordered read. Attempts are `ORDERED_RETRY_DELAY` apart.
const ORDERED_ATTEMPTS_MAX: usize = 20;
const ORDERED_RETRY_DELAY: Duration = Duration::from_millis(50);
const NO_NEWER_MEMBER: &str = "etcdclient: no cluster members have a revision higher than the \
                               previously received revision";

impl GrpcProxy {
    pub(crate) async fn unary(
        &self,
        rpc: Rpc,
        mut call: ForwardedCall,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        call.is_read = rpc.is_read() || rpc == Rpc::Authenticate;

        match rpc {
            Rpc::Range => self.range(call, message).await,
            Rpc::Put => self.put(&call, message).await,
            Rpc::DeleteRange => self.delete_range(&call, message).await,
            Rpc::Txn => self.txn(&call, message).await,
            Rpc::Authenticate => self.authenticate(call, message).await,
            Rpc::Compact => {
                let revision = decode::<pb::CompactionRequest>(&message)?.revision;
                let response = self.forward(&call, message).await?;
                self.with_cache(|cache| cache.compact(revision));
                Ok(response)
            }
            Rpc::LeaseRevoke => {
                let response = self.forward(&call, message).await;
                // The proxy does not know the lease's keys, so invalidate everything.
                self.written([ProxyKeyRange { key: OPEN, end: OPEN }]);
                response
            }
            Rpc::LeaseTimeToLive if !self.namespace.is_none() => {
                let response = self.forward(&call, message).await?;
                let mut response: pb::LeaseTimeToLiveResponse = decode(&response)?;
                // A lease may also have keys in other namespaces; hide those.
                response.keys.retain_mut(|key| self.namespace.strip_prefix(key));
                Ok(encode(&response))
            }
            Rpc::MemberList => match self.members.list() {
                Some(members) => Ok(encode(&members)),
                None => self.forward(&call, message).await,
            },
            _ => self.forward(&call, message).await,
        }
    }

    pub(crate) async fn forward(
        &self,
        call: &ForwardedCall,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        self.upstream.client().forward(call, message).await
    }

    /// Forwards a login with the client's token, from which the audit log takes the caller. etcd
    /// 3.4 rejects the login if that token is invalid, so it is then repeated without one.
    async fn authenticate(&self, call: ForwardedCall, message: Bytes) -> Result<Bytes, Status> {
        let response = self.forward(&call, message.clone()).await;
        let error = response.clone().err().map(Error::from);
        if error != Some(Error::Server(EtcdError::InvalidAuthToken)) {
            return response;
        }

        self.forward(&ForwardedCall { token: None, ..call }, message).await
    }

    async fn range(&self, mut call: ForwardedCall, message: Bytes) -> Result<Bytes, Status> {
        let mut request: pb::RangeRequest = decode(&message)?;
        call.is_read = true;
        self.check_key(&request.key)?;
        self.namespace.add_prefix(&mut request.key, &mut request.range_end);

        // Authenticated reads bypass the cache because the cluster must authorize each one.
        let is_cacheable = call.token.is_none();
        let cached = encode(&pb::RangeRequest { serializable: true, ..request.clone() });
        let started_at = if !is_cacheable {
            None
        } else if !request.serializable {
            Some(self.with_cache(|cache| cache.now()))
        } else {
            let found =
                self.with_cache(|cache| cache.find(&cached, request.revision, Instant::now()));
            match found {
                CacheLookup::Miss(at) => Some(at),
                CacheLookup::Response(response) => {
                    self.counts.cache_hits.add(1);
                    return Ok(response);
                }
                CacheLookup::Compacted => {
                    self.counts.cache_hits.add(1);
                    return Err(EtcdError::Compacted.into());
                }
            }
        };
        if request.serializable {
            self.counts.cache_misses.add(1);
        }

        let message = if self.namespace.is_none() { message } else { encode(&request) };
        let mut response = self.ordered_range(&call, message, request.serializable).await?;
        if !self.namespace.is_none() {
            let mut decoded: pb::RangeResponse = decode(&response)?;
            self.namespace.strip_prefix_from_pairs(&mut decoded.kvs);
            response = encode(&decoded);
        }

        if let Some(started_at) = started_at {
            let range = ProxyKeyRange { key: request.key, end: request.range_end };
            let range = (request.revision <= 0).then_some(range);
            self.with_cache(|cache| {
                cache.add(cached, response.clone(), range, started_at, Instant::now());
            });
        }
        Ok(response)
    }

    /// Forwards a range read. With `--experimental-serializable-ordering`, retries a serializable
    /// read until its revision is at least that of every earlier read.
    async fn ordered_range(
        &self,
        call: &ForwardedCall,
        message: Bytes,
        is_serializable: bool,
    ) -> Result<Bytes, Status> {
        let Some(newest) = &self.newest_revision else { return self.forward(call, message).await };
        for _ in 0..ORDERED_ATTEMPTS_MAX {
            let response = self.forward(call, message.clone()).await?;
            let header = decode::<pb::RangeResponse>(&response)?.header.unwrap_or_default();
            let before = newest.fetch_max(header.revision, Ordering::Relaxed);
            if !is_serializable || header.revision >= before {
                return Ok(response);
            }
            // The retry may reach a server that has caught up.
            tokio::time::sleep(ORDERED_RETRY_DELAY).await;
        }
        Err(Status::unknown(NO_NEWER_MEMBER))
    }

    async fn put(&self, call: &ForwardedCall, mut message: Bytes) -> Result<Bytes, Status> {
        let mut request: pb::PutRequest = decode(&message)?;
        self.check_key(&request.key)?;
        self.namespace.add_prefix(&mut request.key, &mut Bytes::new());
        let written = ProxyKeyRange { key: request.key.clone(), end: Bytes::new() };
        if !self.namespace.is_none() {
            message = encode(&request);
        }
        let response = self.forward(call, message).await;
        // Invalidate even on error: a failed write may still have been applied.
        self.written([written]);
        let response = response?;
        if self.namespace.is_none() {
            return Ok(response);
        }
        let mut response: pb::PutResponse = decode(&response)?;
        self.namespace.strip_prefix_from_pairs(&mut response.prev_kv);
        Ok(encode(&response))
    }

    async fn delete_range(
        &self,
        call: &ForwardedCall,
        mut message: Bytes,
    ) -> Result<Bytes, Status> {
        let mut request: pb::DeleteRangeRequest = decode(&message)?;
        self.check_key(&request.key)?;
        self.namespace.add_prefix(&mut request.key, &mut request.range_end);
        if !self.namespace.is_none() {
            message = encode(&request);
        }
        let response = self.forward(call, message).await;
        self.written([ProxyKeyRange { key: request.key, end: request.range_end }]);
        let response = response?;
        if self.namespace.is_none() {
            return Ok(response);
        }
        let mut response: pb::DeleteRangeResponse = decode(&response)?;
        self.namespace.strip_prefix_from_pairs(&mut response.prev_kvs);
        Ok(encode(&response))
    }

    async fn txn(&self, call: &ForwardedCall, mut message: Bytes) -> Result<Bytes, Status> {
        let mut request: pb::TxnRequest = decode(&message)?;
        if !self.namespace.is_none() {
            self.namespace.add_prefix_to_txn(&mut request);
            message = encode(&request);
        }
        let mut written = Vec::new();
        collect_writes(&request, &mut written);
        let response = self.forward(call, message).await;
        self.written(written);
        let response = response?;
        if self.namespace.is_none() {
            return Ok(response);
        }
        let mut response: pb::TxnResponse = decode(&response)?;
        self.namespace.strip_prefix_from_txn(&mut response);
        Ok(encode(&response))
    }

    /// Rejects an empty key, which the namespace prefix would otherwise turn into a valid key.
    fn check_key(&self, key: &Bytes) -> Result<(), Status> {
        let is_empty = key.is_empty() && !self.namespace.is_none();
        if is_empty { Err(EtcdError::EmptyKey.into()) } else { Ok(()) }
    }

    fn written(&self, ranges: impl IntoIterator<Item = ProxyKeyRange>) {
        let mut ranges: Vec<ProxyKeyRange> = ranges.into_iter().collect();
        // Each invalidation scans the whole cache under the lock, which blocks all reads.
        if ranges.len() > WRITTEN_MAX {
            ranges = vec![ProxyKeyRange { key: OPEN, end: OPEN }];
        }
        self.with_cache(|cache| ranges.into_iter().for_each(|range| cache.written(range)));
    }
}

/// Collects the ranges to invalidate for a transaction: its writes, and also its compares, because
/// a stale cached read may be the reason that a compare fails.
fn collect_writes(txn: &pb::TxnRequest, written: &mut Vec<ProxyKeyRange>) {
    written.extend(
        txn.compare.iter().map(|compare| ProxyKeyRange {
            key: compare.key.clone(),
            end: compare.range_end.clone(),
        }),
    );
    for operation in txn.success.iter().chain(&txn.failure) {
        match &operation.request {
            Some(Request::RequestPut(put)) => {
                written.push(ProxyKeyRange { key: put.key.clone(), end: Bytes::new() });
            }
            Some(Request::RequestDeleteRange(delete)) => {
                let (key, end) = (delete.key.clone(), delete.range_end.clone());
                written.push(ProxyKeyRange { key, end });
            }
            Some(Request::RequestTxn(txn)) => collect_writes(txn, written),
            Some(Request::RequestRange(_)) | None => {}
        }
    }
}
