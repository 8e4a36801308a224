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
/// Size in bytes of each output buffer. The allocator can reuse fixed-size buffers, unlike one
/// large buffer per response.
const BUFFER_BYTES: usize = 64 << 10;
/// Maximum size in bytes of a key-value pair that starts a shared buffer. A larger pair that does
/// not fit gets its own buffer.
const SHARED_MAX: usize = BUFFER_BYTES / 8;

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
        let mut buffer = Vec::new();
        let mut end = |mut buffer: Vec<u8>| {
            // Release large spare capacity, which the response budget does not account for.
            if buffer.capacity() - buffer.len() > SHARED_MAX {
                buffer.shrink_to_fit();
            }
            buffers.push(Bytes::from(buffer));
        };
        let visited = self.history.visit(&self.located, |record| {
            let length = pair_bytes(record.len());
            if buffer.capacity() - buffer.len() < length {
                // Allocate the exact size for a large pair, so that it is not copied again.
                let next = if length > SHARED_MAX { length } else { BUFFER_BYTES };
                end(std::mem::replace(&mut buffer, Vec::with_capacity(next)));
            }
            encode_key(KVS_FIELD, WireType::LengthDelimited, &mut buffer);
            encode_varint(record.len() as u64, &mut buffer);
            buffer.extend_from_slice(record);
        });
        visited.map_err(|error| KvError::from(error).into_error())?;
        end(buffer);
        Ok(buffers)
    }
}
