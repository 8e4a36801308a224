//! Range results whose keys are selected but whose values have not been read.
//!
//! Key selection runs on the network thread. If the values exceed that thread's budget, the
//! selection is kept and the records are later copied straight into the response. No decoding is
//! needed, because a record is an encoded `KeyValue`.

use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint};
use quoin_api::error::Error;
use quoin_api::etcdserverpb::RangeResponse;

use super::KvError;
use super::select::pair_bytes;
use crate::history::{HistoryView, RecordPosition};

/// Protobuf field number of `RangeResponse.kvs`.
const KVS_FIELD: u32 = 2;
/// Maximum size in bytes of an output buffer, unless a single pair is larger. The allocator can
/// reuse small buffers, unlike one large buffer per response.
const BUFFER_BYTES: usize = 64 << 10;

/// The result of a budgeted range read.
#[derive(Debug)]
pub enum RangeRead {
    /// The complete response.
    Response(RangeResponse),
    /// Only the selected keys, because they are too many or their values exceed the byte budget.
    Selected(SelectedRange),
}

/// The selected keys of a range, with values not yet read. Unaffected by later writes and
/// compactions.
#[derive(Debug)]
pub struct SelectedRange {
    pub(super) history: HistoryView,
    pub(super) located: Vec<RecordPosition>,
    pub(super) bytes: usize,
    pub(super) response: RangeResponse,
}

impl SelectedRange {
    /// Returns the encoded size of the key-value pairs in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of key-value pairs.
    pub fn pairs(&self) -> usize {
        self.located.len()
    }

    /// Returns the response without `kvs`. Only the revision is set in its header.
    pub fn response(&self) -> &RangeResponse {
        &self.response
    }

    /// Reads the key-value pairs and returns the encoded `kvs` field of the response, split into
    /// several buffers.
    pub fn encoded_pairs(&self) -> Result<Vec<Bytes>, Error> {
        let mut buffers = Vec::with_capacity(self.bytes / BUFFER_BYTES + 1);
        let mut records = self.history.copier(&self.located);
        let mut rest = &self.located[..];
        while let Some(first) = rest.first() {
            // Allocate the exact size, because the response budget does not count spare capacity.
            let (mut count, mut bytes) = (1, pair_bytes(first.bytes));
            while let Some(next) = rest.get(count).map(|at| bytes + pair_bytes(at.bytes))
                && next <= BUFFER_BYTES
            {
                (count, bytes) = (count + 1, next);
            }
            let mut buffer = Vec::with_capacity(bytes);
            for record in &rest[..count] {
                encode_key(KVS_FIELD, WireType::LengthDelimited, &mut buffer);
                encode_varint(record.bytes as u64, &mut buffer);
                records.append_next(&mut buffer).map_err(|it| KvError::from(it).into_error())?;
            }
            buffers.push(Bytes::from(buffer));
            rest = &rest[count..];
        }
        Ok(buffers)
    }
}
