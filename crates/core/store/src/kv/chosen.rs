//! Range results whose keys are selected but whose values have not been read.
//!
//! Key selection runs on the network thread. If the values exceed that thread's budget, the
//! selection is kept and the records are later copied straight into the response. No decoding is
//! needed, because a record is an encoded `KeyValue`.

use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint};
use quoin_api::error::Error;
use quoin_api::etcdserverpb::RangeResponse;

use super::Failure;
use super::pick::pair_bytes;
use crate::history::{HistoryView, RecordPosition};

/// Protobuf field number of `RangeResponse.kvs`.
const PAIRS: u32 = 2;
/// Size in bytes of each output buffer. The allocator can reuse fixed-size buffers, unlike one
/// large buffer per response.
const PIECE_BYTES: usize = 64 << 10;
/// Maximum size in bytes of a key-value pair that starts a shared buffer. A larger pair that does
/// not fit gets its own buffer.
const SHARED_MAX: usize = PIECE_BYTES / 8;

/// The result of a budgeted range read.
#[derive(Debug)]
pub enum RangeRead {
    /// The complete response.
    Response(RangeResponse),
    /// Only the selected keys, because they are too many or their values exceed the byte budget.
    Chosen(ChosenRange),
}

/// The selected keys of a range, with values not yet read. Unaffected by later writes and
/// compactions.
#[derive(Debug)]
pub struct ChosenRange {
    pub(super) history: HistoryView,
    pub(super) located: Vec<RecordPosition>,
    pub(super) bytes: usize,
    pub(super) response: RangeResponse,
}

impl ChosenRange {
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
        let mut pieces = Vec::with_capacity(self.bytes / PIECE_BYTES + 1);
        let mut piece = Vec::new();
        let mut end = |mut piece: Vec<u8>| {
            // Release large spare capacity, which the response budget does not account for.
            if piece.capacity() - piece.len() > SHARED_MAX {
                piece.shrink_to_fit();
            }
            pieces.push(Bytes::from(piece));
        };
        let shown = self.history.visit(&self.located, |record| {
            let length = pair_bytes(record.len());
            if piece.capacity() - piece.len() < length {
                // Allocate the exact size for a large pair, so that it is not copied again.
                let next = if length > SHARED_MAX { length } else { PIECE_BYTES };
                end(std::mem::replace(&mut piece, Vec::with_capacity(next)));
            }
            encode_key(PAIRS, WireType::LengthDelimited, &mut piece);
            encode_varint(record.len() as u64, &mut piece);
            piece.extend_from_slice(record);
        });
        shown.map_err(|error| Failure::from(error).into_error())?;
        end(piece);
        Ok(pieces)
    }
}
