//! Ranges whose keys are chosen and whose values are not read yet.
//!
//! Choosing takes a look at each key, on the thread that serves connections. Where the values are
//! too many for that thread, the choice is kept, and the pairs go from where they are stored into
//! the response: a record is the encoding of its pair.

use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint};
use quoin_api::error::Error;
use quoin_api::etcdserverpb::RangeResponse;

use super::Failure;
use super::pick::pair_bytes;
use crate::history::{HistoryView, Located};

/// Field `kvs` of a `RangeResponse`.
const PAIRS: u32 = 2;
/// Bytes of a piece of pairs. Pieces of one size are memory that is
/// used again, which a buffer for all of them would not be.
const PIECE_BYTES: usize = 64 << 10;
/// A longer pair has a piece of its own.
const SHARED_MAX: usize = PIECE_BYTES / 8;

/// What came of a range.
#[derive(Debug)]
pub enum RangeRead {
    /// The response.
    Response(RangeResponse),
    /// The keys; they are many, or their values are more than the bound had left.
    Chosen(ChosenRange),
}

/// A range whose keys are chosen. It stays what it was found to be, whatever changes meanwhile.
#[derive(Debug)]
pub struct ChosenRange {
    pub(super) history: HistoryView,
    pub(super) located: Vec<Located>,
    pub(super) bytes: usize,
    pub(super) response: RangeResponse,
}

impl ChosenRange {
    /// Bytes of the encoded pairs.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many pairs there are.
    pub fn pairs(&self) -> usize {
        self.located.len()
    }

    /// The response without its pairs. Of the header only the revision is filled.
    pub fn response(&self) -> &RangeResponse {
        &self.response
    }

    /// Reads the pairs, and returns them as the field `kvs` of an encoded response, in pieces.
    pub fn encoded_pairs(&self) -> Result<Vec<Bytes>, Error> {
        let mut pieces = Vec::with_capacity(self.bytes / PIECE_BYTES + 1);
        let mut piece = Vec::new();
        let mut end = |mut piece: Vec<u8>| {
            // Memory behind the bytes would not be counted.
            if piece.capacity() - piece.len() > SHARED_MAX {
                piece.shrink_to_fit();
            }
            pieces.push(Bytes::from(piece));
        };
        let shown = self.history.show(&self.located, |record| {
            let length = pair_bytes(record.len());
            if piece.capacity() - piece.len() < length {
                // A long one gets what it needs, so that it is not copied again.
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
