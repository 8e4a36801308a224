//! Encodes a planned response in batches, so that its values are never all in memory.
//!
//! A record is an encoded `KeyValue` of known length. The length of the message is therefore known
//! before any record is read, and records are copied without decoding.
//!
//! Invariant: the concatenated batches equal `Message::encode` of the decoded response.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, message};
use quoin_api::error::Error;
use quoin_api::etcdserverpb::RangeResponse;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::mvccpb::KeyValue;

use super::KvError;
use super::plan::{PlanContent, ResponsePlan};
use super::select::{SelectedKeys, pair_bytes};
use crate::file_error::CheckpointError;
use crate::history::{HistoryView, RecordPosition};

/// Maximum size in bytes of an output buffer, unless a single pair is larger. The allocator can
/// reuse small buffers, unlike one large buffer per response.
const BUFFER_BYTES: usize = 64 << 10;

/// The part of a response that has not been encoded yet. It keeps the files of its records open.
#[derive(Debug)]
pub struct ResponseEncoder {
    history: HistoryView,
    parts: VecDeque<MessagePart>,
    remaining_bytes: usize,
}

#[derive(Debug)]
enum MessagePart {
    Encoded(Vec<u8>),
    /// The records from position `next` on, as occurrences of a protobuf field.
    Records {
        field: u32,
        located: Vec<RecordPosition>,
        next: usize,
    },
    /// Pairs that differ from their records, as occurrences of a protobuf field.
    Pairs {
        field: u32,
        pairs: std::vec::IntoIter<KeyValue>,
    },
}

/// The protobuf field numbers of one kind of response.
struct FieldNumbers {
    /// Its variant in `ResponseOp`.
    variant: u32,
    /// Its pairs or operations.
    content: u32,
}

impl ResponseEncoder {
    /// Lays out the response and computes its encoded length. The records are read from `history`
    /// later, batch by batch.
    pub(super) fn new(history: HistoryView, plan: ResponsePlan) -> Self {
        let mut encoder = Self { history, parts: VecDeque::new(), remaining_bytes: 0 };
        encoder.push_response(plan);
        encoder
    }

    /// Returns the number of bytes of the message that [`Self::next_batch`] has not returned.
    pub fn remaining_bytes(&self) -> usize {
        self.remaining_bytes
    }

    /// Returns the bytes of memory that the remaining parts occupy, for the response budget. An
    /// unread record costs only its position.
    pub fn memory_bytes(&self) -> usize {
        let held = |part: &MessagePart| match part {
            MessagePart::Encoded(bytes) => bytes.len(),
            MessagePart::Records { located, .. } => size_of_val(located.as_slice()),
            MessagePart::Pairs { pairs, .. } => {
                let pairs = pairs.as_slice().iter();
                pairs.map(|pair| size_of::<KeyValue>() + pair.key.len() + pair.value.len()).sum()
            }
        };
        self.parts.iter().map(held).sum()
    }

    /// Encodes the next `bytes_min` bytes and the rest of their last pair, or all that remains.
    /// After an error, the encoder must be discarded.
    pub fn next_batch(&mut self, bytes_min: usize) -> Result<Vec<Bytes>, Error> {
        let mut buffers = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_min
            && let Some(part) = self.parts.front_mut()
        {
            let first = buffers.len();
            let encoded = part.encode(&self.history, bytes_min - bytes, &mut buffers);
            let is_complete = encoded.map_err(|error| KvError::from(error).into_error())?;
            bytes += buffers[first..].iter().map(Bytes::len).sum::<usize>();
            if is_complete {
                self.parts.pop_front();
            }
        }

        assert!(bytes <= self.remaining_bytes, "a record has the length that was announced");
        self.remaining_bytes -= bytes;
        debug_assert!(
            !self.parts.is_empty() || self.remaining_bytes == 0,
            "the batches add up to the announced length"
        );
        Ok(buffers)
    }

    /// Appends the fields of a response in the order of their numbers.
    fn push_response(&mut self, plan: ResponsePlan) {
        let field = FieldNumbers::of(&plan.outline).content;
        let [before, after] = around_content(&plan.outline);

        self.push_encoded(before);

        match plan.content {
            PlanContent::Pairs(keys) => {
                self.remaining_bytes += keys.encoded_bytes();
                self.parts.push_back(match keys {
                    SelectedKeys::Located(located) => {
                        MessagePart::Records { field, located, next: 0 }
                    }
                    SelectedKeys::Pairs(pairs) => {
                        MessagePart::Pairs { field, pairs: pairs.into_iter() }
                    }
                });
            }
            PlanContent::Operations(plans) => {
                for plan in plans {
                    self.push_operation(field, plan);
                }
            }
        }

        self.push_encoded(after);
    }

    /// Appends a `ResponseOp` as an occurrence of `field`. `plan` is `None` for an empty operation.
    fn push_operation(&mut self, field: u32, plan: Option<ResponsePlan>) {
        let mut headers = Vec::new();
        let Some(plan) = plan else {
            write_field_header(field, 0, &mut headers);
            return self.push_encoded(headers);
        };

        // The headers contain the length of the response, so they are filled in afterward.
        let variant = FieldNumbers::of(&plan.outline).variant;
        let position = self.parts.len();
        let start = self.remaining_bytes;
        self.push_encoded(Vec::new());
        self.push_response(plan);

        let length = self.remaining_bytes - start;

        write_field_header(field, pair_bytes(length), &mut headers);
        write_field_header(variant, length, &mut headers);
        self.remaining_bytes += headers.len();
        self.parts[position] = MessagePart::Encoded(headers);
    }

    fn push_encoded(&mut self, bytes: Vec<u8>) {
        self.remaining_bytes += bytes.len();
        self.parts.push_back(MessagePart::Encoded(bytes));
    }
}

impl MessagePart {
    /// Appends up to about `wanted_bytes` to `buffers`. Returns whether the part is complete.
    fn encode(
        &mut self,
        history: &HistoryView,
        wanted_bytes: usize,
        buffers: &mut Vec<Bytes>,
    ) -> Result<bool, CheckpointError> {
        match self {
            Self::Encoded(bytes) => {
                buffers.push(std::mem::take(bytes).into());
                Ok(true)
            }
            Self::Records { field, located, next } => {
                let rest = &located[*next..];
                let (count, _) = fitting(rest.iter().map(|at| at.bytes), wanted_bytes);
                copy_records(history, *field, &rest[..count], buffers)?;
                *next += count;
                Ok(*next == located.len())
            }
            Self::Pairs { field, pairs } => {
                let lengths = pairs.as_slice().iter().map(KeyValue::encoded_len);
                let (count, bytes) = fitting(lengths, wanted_bytes.min(BUFFER_BYTES));
                let mut buffer = Vec::with_capacity(bytes);
                for pair in pairs.take(count) {
                    message::encode(*field, &pair, &mut buffer);
                }
                buffers.push(buffer.into());
                Ok(pairs.as_slice().is_empty())
            }
        }
    }
}

impl FieldNumbers {
    /// Returns the protobuf field numbers of the response in `ResponseOp` (`variant`), and of its
    /// key-value pairs or operations (`content`).
    fn of(response: &Response) -> Self {
        match response {
            Response::ResponseRange(_) => Self { variant: 1, content: 2 },
            Response::ResponsePut(_) => Self { variant: 2, content: 2 },
            Response::ResponseDeleteRange(_) => Self { variant: 3, content: 3 },
            Response::ResponseTxn(_) => Self { variant: 4, content: 3 },
        }
    }
}

/// Encodes the fields that precede the pairs or operations of a response, and those that follow.
///
/// `outline` is the response without those pairs or operations, which are streamed in between.
fn around_content(outline: &Response) -> [Vec<u8>; 2] {
    match outline {
        &Response::ResponseRange(RangeResponse { header, more, count, .. }) => [
            RangeResponse { header, ..RangeResponse::default() }.encode_to_vec(),
            RangeResponse { more, count, ..RangeResponse::default() }.encode_to_vec(),
        ],
        Response::ResponsePut(put) => [put.encode_to_vec(), Vec::new()],
        Response::ResponseDeleteRange(delete) => [delete.encode_to_vec(), Vec::new()],
        Response::ResponseTxn(txn) => [txn.encode_to_vec(), Vec::new()],
    }
}

/// Reads the `located` records and appends them to `buffers` as occurrences of protobuf `field`.
fn copy_records(
    history: &HistoryView,
    field: u32,
    mut located: &[RecordPosition],
    buffers: &mut Vec<Bytes>,
) -> Result<(), CheckpointError> {
    let mut records = history.copier(located);
    while !located.is_empty() {
        // Allocate the exact size, because the response budget does not count spare capacity.
        let (count, bytes) = fitting(located.iter().map(|at| at.bytes), BUFFER_BYTES);
        let mut buffer = Vec::with_capacity(bytes);
        for record in &located[..count] {
            write_field_header(field, record.bytes, &mut buffer);
            records.append_next(&mut buffer)?;
        }

        buffers.push(buffer.into());
        located = &located[count..];
    }
    Ok(())
}

/// Returns how many pairs of these lengths fit in `bytes_max`, and their encoded size. The first
/// pair always fits.
fn fitting(lengths: impl Iterator<Item = usize>, bytes_max: usize) -> (usize, usize) {
    let mut count = 0;
    let mut bytes = 0;
    for length in lengths.map(pair_bytes) {
        if count > 0 && bytes + length > bytes_max {
            break;
        }
        count += 1;
        bytes += length;
    }
    (count, bytes)
}

fn write_field_header(field: u32, length: usize, out: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}
