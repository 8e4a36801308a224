//! Fuzzes client requests through validation and apply.

use bytes::Bytes;
use prost::Message;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, TxnRequest,
};
use quoin_store::{
    EntryData, EntryReply, check_delete, check_put, check_range, check_range_stream, check_txn,
    is_txn_readonly,
};

use crate::input::Input;
use crate::sample::Sample;

/// The server's default limit on operations per transaction.
const MAX_OPS: usize = 128;

/// Validates the input as a client request and applies it. A valid request may fail, but must never
/// cause a fatal apply error. A read-only request must give the same result from a view as from
/// apply.
///
/// The first byte selects the request type.
pub fn txn_check(data: &[u8]) {
    let mut input = Input::new(data);
    let kind = input.u8() % 8;
    let bytes = input.rest();
    let mut store = Sample::store();
    let view = store.view();
    let mut request = InternalRaftRequest::default();
    let mut read = None;
    match kind {
        0 => {
            let Ok(range) = RangeRequest::decode(bytes) else { return };
            if check_range(&range).is_err() {
                assert!(check_range_stream(&range).is_err());
                return;
            }
            read = Some(view.range(&range).map(EntryReply::Range));
            request.range = Some(range);
        }
        1 => {
            let Ok(put) = PutRequest::decode(bytes) else { return };
            if check_put(&put).is_err() {
                return;
            }
            request.put = Some(put);
        }
        2 => {
            let Ok(delete) = DeleteRangeRequest::decode(bytes) else { return };
            if check_delete(&delete).is_err() {
                return;
            }
            request.delete_range = Some(delete);
        }
        _ => {
            let Ok(txn) = TxnRequest::decode(bytes) else { return };
            if check_txn(&txn, MAX_OPS).is_err() {
                return;
            }
            if is_txn_readonly(&txn) {
                read = Some(view.txn_readonly(&txn).map(EntryReply::Txn));
            }
            request.txn = Some(txn);
        }
    }
    let entry = Bytes::from(request.encode_to_vec());
    let index = store.applied().index + 1;
    let applied = store.apply_for(index, 1, EntryData::Normal(&entry), |_| true);
    let applied = applied.expect("a validated request is never fatal");
    if let Some(read) = read {
        assert_eq!(read, applied.reply());
        assert_eq!(store.view().revision(), view.revision());
    }
}
