//! Span names and attributes for requests, as in etcd 3.7.

use bytes::Bytes;
use opentelemetry::KeyValue;
use prost::Message;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
    WatchRequest,
};
use quoin_api::rpc::Rpc;

/// Returns the span name and attributes for a request, or `None` if etcd has no span for it.
pub(crate) fn describe(path: &str, message: &Bytes) -> Option<(&'static str, Vec<KeyValue>)> {
    Some(match Rpc::from_path(path)? {
        Rpc::Range => {
            let request: RangeRequest = decode(message)?;
            let mut attributes = of_range(&request);
            attributes.push(KeyValue::new("keys_only", request.keys_only));
            ("range", attributes)
        }
        Rpc::RangeStream => ("range_streaming", of_range(&decode(message)?)),
        Rpc::Put => ("put", vec![text("key", &decode::<PutRequest>(message)?.key)]),
        Rpc::DeleteRange => {
            let request: DeleteRangeRequest = decode(message)?;
            let range = [text("range_begin", &request.key), text("range_end", &request.range_end)];
            ("delete_range", range.into())
        }
        Rpc::Txn => ("txn", of_txn(&decode(message)?)),
        Rpc::Compact => {
            let request: CompactionRequest = decode(message)?;
            let is_physical = KeyValue::new("is_physical", request.physical);
            ("compact", vec![is_physical, KeyValue::new("rev", request.revision)])
        }
        Rpc::LeaseGrant => {
            let LeaseGrantRequest { id, ttl } = decode(message)?;
            ("lease_grant", vec![KeyValue::new("id", id), KeyValue::new("ttl", ttl)])
        }
        Rpc::LeaseRevoke => {
            let LeaseRevokeRequest { id } = decode(message)?;
            ("lease_revoke", vec![KeyValue::new("id", id)])
        }
        Rpc::LeaseKeepAlive => {
            let LeaseKeepAliveRequest { id } = decode(message)?;
            ("lease_renew", vec![KeyValue::new("id", id)])
        }
        Rpc::Watch => {
            let request: WatchRequest = decode(message)?;
            let Some(RequestUnion::CreateRequest(create)) = request.request_union else {
                return None;
            };
            ("watch", of_watch(&create))
        }
        _ => return None,
    })
}

fn of_watch(create: &WatchCreateRequest) -> Vec<KeyValue> {
    vec![
        text("key", &create.key),
        text("range_end", &create.range_end),
        KeyValue::new("start_rev", create.start_revision),
        KeyValue::new("progress_notify", create.progress_notify),
        KeyValue::new("prev_kv", create.prev_kv),
        KeyValue::new("fragment", create.fragment),
    ]
}

/// Decodes a request, ignoring errors; the RPC handler rejects malformed requests.
fn decode<T: Message + Default>(message: &Bytes) -> Option<T> {
    T::decode(message.clone()).ok()
}

/// Maximum bytes of a key recorded in an attribute. A span lives as long as its stream, and no
/// memory budget counts it.
const TEXT_BYTES_MAX: usize = 1 << 10;

fn text(name: &'static str, value: &[u8]) -> KeyValue {
    let truncated = &value[..value.len().min(TEXT_BYTES_MAX)];
    KeyValue::new(name, String::from_utf8_lossy(truncated).into_owned())
}

fn of_range(request: &RangeRequest) -> Vec<KeyValue> {
    vec![
        text("range_begin", &request.key),
        text("range_end", &request.range_end),
        KeyValue::new("rev", request.revision),
        KeyValue::new("limit", request.limit),
        KeyValue::new("count_only", request.count_only),
    ]
}

fn of_txn(txn: &TxnRequest) -> Vec<KeyValue> {
    let mut compared = txn.compare.iter().map(|compare| &compare.key);
    let compared = compared.find(|key| !key.is_empty()).cloned().unwrap_or_default();

    let operations = || txn.success.iter().filter_map(|operation| operation.request.as_ref());
    let key = operations().find_map(|operation| {
        let key = match operation {
            Request::RequestRange(range) => &range.key,
            Request::RequestPut(put) => &put.key,
            Request::RequestDeleteRange(delete) => &delete.key,
            Request::RequestTxn(_) => return None,
        };
        (!key.is_empty()).then_some(key)
    });

    let kind = operations().next().map_or("", |operation| match operation {
        Request::RequestRange(_) => "range",
        Request::RequestPut(_) => "put",
        Request::RequestDeleteRange(_) => "delete_range",
        Request::RequestTxn(_) => "txn",
    });

    let lease = operations().find_map(|operation| match operation {
        Request::RequestPut(put) => Some(put.lease),
        Request::RequestRange(_) | Request::RequestDeleteRange(_) | Request::RequestTxn(_) => None,
    });

    let count = |operations: &[RequestOp]| i64::try_from(operations.len()).unwrap_or(i64::MAX);
    let compare_count = i64::try_from(txn.compare.len()).unwrap_or(i64::MAX);
    vec![
        text("compare_first_key", &compared),
        text("success_first_key", key.map_or(&[], |key| &key[..])),
        KeyValue::new("success_first_type", kind),
        KeyValue::new("success_first_lease", lease.unwrap_or(-1)),
        KeyValue::new("compare_len", compare_count),
        KeyValue::new("success_len", count(&txn.success)),
        KeyValue::new("failure_len", count(&txn.failure)),
        KeyValue::new("read_only", only_reads(txn)),
    ]
}

fn only_reads(txn: &TxnRequest) -> bool {
    let reads = |operation: &RequestOp| matches!(operation.request, Some(Request::RequestRange(_)));
    txn.success.iter().chain(&txn.failure).all(reads)
}
