//! Encodes a response incrementally. Each value is freed as soon as it is written, so a response of
//! hundreds of MiB is never in memory twice.
//!
//! Invariant: the output is identical to that of `Message::encode`.

use std::mem;

use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{DeleteRangeResponse, RangeResponse, ResponseOp, TxnResponse};

/// Protobuf field numbers: `TxnResponse.responses`, followed by three variants of `ResponseOp`.
const RESPONSES: u32 = 3;
const RANGE: u32 = 1;
const DELETE_RANGE: u32 = 3;
const TXN: u32 = 4;

/// Appends an encoded KV response to `out`, freeing each part once it is written.
pub(super) fn write(response: Response, out: &mut Vec<u8>) {
    match response {
        Response::ResponseRange(response) => response.encode_parts(out),
        Response::ResponsePut(response) => encode(&response, out),
        Response::ResponseDeleteRange(response) => response.encode_parts(out),
        Response::ResponseTxn(response) => response.encode_parts(out),
    }
}

/// A response that can be encoded incrementally.
trait EncodeIncrementally: Message {
    /// Appends the encoded response to `out`, freeing each part once it is written.
    fn encode_parts(self, out: &mut Vec<u8>);
}

/// Appends a message to `out` in one step.
fn encode(message: &impl Message, out: &mut Vec<u8>) {
    message.encode(out).expect("encoding into a Vec cannot fail");
}

/// Appends the tag and length that precede an embedded message.
fn write_field_header(tag: u32, message: &impl Message, out: &mut Vec<u8>) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(message.encoded_len() as u64, out);
}

impl EncodeIncrementally for RangeResponse {
    fn encode_parts(self, out: &mut Vec<u8>) {
        let [before, after] = around_pairs(&self);
        encode(&before, out);
        for pair in self.kvs {
            encode(&Self { kvs: vec![pair], ..Self::default() }, out);
        }
        encode(&after, out);
    }
}

/// Splits a range response into the fields encoded before `kvs` and those encoded after it.
pub(super) fn around_pairs(response: &RangeResponse) -> [RangeResponse; 2] {
    let &RangeResponse { header, more, count, .. } = response;
    let before = RangeResponse { header, ..RangeResponse::default() };
    [before, RangeResponse { more, count, ..RangeResponse::default() }]
}

impl EncodeIncrementally for DeleteRangeResponse {
    fn encode_parts(mut self, out: &mut Vec<u8>) {
        let pairs = mem::take(&mut self.prev_kvs);
        encode(&self, out);
        for pair in pairs {
            encode(&Self { prev_kvs: vec![pair], ..Self::default() }, out);
        }
    }
}

impl EncodeIncrementally for TxnResponse {
    fn encode_parts(mut self, out: &mut Vec<u8>) {
        let operations = mem::take(&mut self.responses);
        encode(&self, out);
        for operation in operations {
            write_field_header(RESPONSES, &operation, out);
            match operation.response {
                Some(Response::ResponseRange(range)) => {
                    write_field_header(RANGE, &range, out);
                    range.encode_parts(out);
                }
                Some(Response::ResponseDeleteRange(deleted)) => {
                    write_field_header(DELETE_RANGE, &deleted, out);
                    deleted.encode_parts(out);
                }
                Some(Response::ResponseTxn(txn)) => {
                    write_field_header(TXN, &txn, out);
                    txn.encode_parts(out);
                }
                other @ (Some(Response::ResponsePut(_)) | None) => {
                    encode(&ResponseOp { response: other }, out);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quoin_api::etcdserverpb::{PutResponse, ResponseHeader};
    use quoin_api::mvccpb::KeyValue;

    use super::*;

    #[track_caller]
    fn check(response: impl EncodeIncrementally + Clone) {
        let expected = response.encode_to_vec();
        let mut encoded = vec![7];
        response.encode_parts(&mut encoded);
        assert_eq!(encoded[1..], expected);
    }

    /// Incremental encoding must match `Message::encode`. Without it, a 400 MiB response would need
    /// 800 MiB, far above the 256 MiB budget for all large responses.
    #[test]
    fn incremental_encoding_matches_plain_encoding() {
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let pair = |key: &'static str| KeyValue { key: key.into(), ..KeyValue::default() };
        let kvs = vec![pair("a"), KeyValue::default(), pair("b")];
        let range = RangeResponse { header, kvs: kvs.clone(), more: true, count: 9 };
        let put = PutResponse { header, prev_kv: Some(pair("c")) };
        let deleted = DeleteRangeResponse { header, deleted: 3, prev_kvs: kvs };
        let operation = |response| ResponseOp { response };
        let mut responses = vec![
            operation(Some(Response::ResponseRange(range.clone()))),
            operation(Some(Response::ResponsePut(put.clone()))),
            operation(None),
            operation(Some(Response::ResponseDeleteRange(deleted.clone()))),
        ];
        let inner = TxnResponse { header, succeeded: true, responses: responses.clone() };
        responses.push(operation(Some(Response::ResponseTxn(inner))));
        check(TxnResponse { header: None, succeeded: true, responses });
        check(TxnResponse::default());
        check(range);
        check(RangeResponse::default());
        check(deleted);
    }
}
