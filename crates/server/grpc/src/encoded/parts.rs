//! Responses that are encoded part by part. What a part has read from files is free when its bytes
//! are written, so a response of hundreds of MiB is not in memory twice.
//!
//! Invariant: the bytes are those of `Message::encode`.

use std::mem;

use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{DeleteRangeResponse, RangeResponse, ResponseOp, TxnResponse};

/// Field `responses` of a `TxnResponse`, and two kinds of a `ResponseOp`.
const RESPONSES: u32 = 3;
const RANGE: u32 = 1;
const DELETE_RANGE: u32 = 3;
const TXN: u32 = 4;

/// Appends the message in an answer, and frees its parts on the way.
pub(super) fn write(response: Response, out: &mut Vec<u8>) {
    match response {
        Response::ResponseRange(response) => response.encode_parts(out),
        Response::ResponsePut(response) => encode(&response, out),
        Response::ResponseDeleteRange(response) => response.encode_parts(out),
        Response::ResponseTxn(response) => response.encode_parts(out),
    }
}

/// A response that can be encoded part by part.
trait Parts: Message {
    /// Appends the encoded response, and frees its parts on the way.
    fn encode_parts(self, out: &mut Vec<u8>);
}

/// Appends a message without parts. A vector grows as long as there is memory.
fn encode(message: &impl Message, out: &mut Vec<u8>) {
    message.encode(out).expect("a vector has room for any message");
}

/// Appends what stands before a message in a field.
fn begin_field(tag: u32, message: &impl Message, out: &mut Vec<u8>) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(message.encoded_len() as u64, out);
}

impl Parts for RangeResponse {
    fn encode_parts(self, out: &mut Vec<u8>) {
        let [before, after] = around_pairs(&self);
        encode(&before, out);
        for pair in self.kvs {
            encode(&Self { kvs: vec![pair], ..Self::default() }, out);
        }
        encode(&after, out);
    }
}

/// What stands before the pairs of a range, and what behind them.
pub(super) fn around_pairs(response: &RangeResponse) -> [RangeResponse; 2] {
    let &RangeResponse { header, more, count, .. } = response;
    let before = RangeResponse { header, ..RangeResponse::default() };
    [before, RangeResponse { more, count, ..RangeResponse::default() }]
}

impl Parts for DeleteRangeResponse {
    fn encode_parts(mut self, out: &mut Vec<u8>) {
        let pairs = mem::take(&mut self.prev_kvs);
        encode(&self, out);
        for pair in pairs {
            encode(&Self { prev_kvs: vec![pair], ..Self::default() }, out);
        }
    }
}

impl Parts for TxnResponse {
    fn encode_parts(mut self, out: &mut Vec<u8>) {
        let operations = mem::take(&mut self.responses);
        encode(&self, out);
        for operation in operations {
            begin_field(RESPONSES, &operation, out);
            match operation.response {
                Some(Response::ResponseRange(range)) => {
                    begin_field(RANGE, &range, out);
                    range.encode_parts(out);
                }
                Some(Response::ResponseDeleteRange(deleted)) => {
                    begin_field(DELETE_RANGE, &deleted, out);
                    deleted.encode_parts(out);
                }
                Some(Response::ResponseTxn(txn)) => {
                    begin_field(TXN, &txn, out);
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
    fn check(response: impl Parts + Clone) {
        let expected = response.encode_to_vec();
        let mut encoded = vec![7];
        response.encode_parts(&mut encoded);
        assert_eq!(encoded[1..], expected);
    }

    /// The answer to 25 ranges in one transaction was there twice while it was encoded: 800 MiB,
    /// where 256 MiB were meant for all large answers.
    #[test]
    fn parts_are_encoded_as_the_whole() {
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
