//! The protobuf encoding of `raftpb.Entry`, used in WAL records and in peer messages.
//!
//! | field | type | content | written |
//! |---|---|---|---|
//! | 1 | varint | type: 0 normal, 1 `ConfChange`, 2 `ConfChangeV2` | always |
//! | 2 | varint | term | always |
//! | 3 | varint | index | always |
//! | 4 | bytes | payload | unless empty |
//!
//! etcd writes type 0 explicitly up to version 3.6 and omits it afterward. quoin always writes it,
//! because `etcd-dump-logs` 3.7 fails if it is missing.

use bytes::Bytes;
use quoin_raft::{Entry, EntryKind, Index, Term};

use crate::record::{WalRecord, WalRecordKind};
use crate::wire::{self, DecodeError, WireFields};

/// A decoded entry that borrows its payload.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EntryRef<'a> {
    pub(crate) kind: EntryKind,
    pub(crate) term: Term,
    pub(crate) index: Index,
    pub(crate) data: &'a [u8],
}

/// Appends the protobuf encoding of `entry` to `buffer`.
pub fn encode_entry(buffer: &mut Vec<u8>, entry: &Entry) {
    put_head(buffer, entry);
    buffer.extend_from_slice(&entry.data);
}

/// Decodes an entry. Its payload shares the buffer of `message`. Unknown fields are skipped, and
/// missing numbers default to 0.
///
/// # Errors
/// Fails if `message` is not a valid entry.
pub fn decode_entry(message: &Bytes) -> Result<Entry, DecodeError> {
    let EntryRef { kind, term, index, data } = EntryRef::decode(message)?;
    Ok(Entry { kind, term, index, data: message.slice_ref(data) })
}

/// Returns the entry in `record`, unless it is another kind of record or does not decode.
pub(crate) fn entry_in<'a>(record: &WalRecord<'a>) -> Option<EntryRef<'a>> {
    if record.kind != WalRecordKind::Entry {
        return None;
    }
    EntryRef::decode(record.payload).ok()
}

impl<'a> EntryRef<'a> {
    /// See [`decode_entry`].
    pub(crate) fn decode(message: &'a [u8]) -> Result<Self, DecodeError> {
        let mut entry = Self::default();
        let mut fields = WireFields::new(message);
        while let Some((field, value)) = fields.next()? {
            match field {
                1 => entry.kind = kind(value.number()?)?,
                2 => entry.term = Term(value.number()?),
                3 => entry.index = Index(value.number()?),
                4 => entry.data = value.bytes()?,
                _ => {}
            }
        }
        Ok(entry)
    }

    /// Returns an entry with a copy of the payload.
    pub(crate) fn to_entry(self) -> Entry {
        let Self { kind, term, index, data } = self;
        Entry { kind, term, index, data: Bytes::copy_from_slice(data) }
    }
}

/// Encodes all of an entry except the payload bytes.
pub(crate) fn put_head(buffer: &mut Vec<u8>, entry: &Entry) {
    wire::put_field(buffer, 1, entry.kind as u64);
    wire::put_field(buffer, 2, entry.term.0);
    wire::put_field(buffer, 3, entry.index.0);
    if !entry.data.is_empty() {
        wire::put_bytes_head(buffer, 4, entry.data.len());
    }
}

fn kind(number: u64) -> Result<EntryKind, DecodeError> {
    match number {
        0 => Ok(EntryKind::Normal),
        1 => Ok(EntryKind::ConfChange),
        2 => Ok(EntryKind::ConfChangeV2),
        // Skipping an entry that this version cannot apply would make the member diverge.
        _ => Err(DecodeError("an entry has an unknown kind")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(entry: &Entry, bytes: &[u8]) {
        let mut buffer = b"before".to_vec();
        encode_entry(&mut buffer, entry);
        assert_eq!(&buffer[6..], bytes);
        assert_eq!(decode_entry(&Bytes::copy_from_slice(bytes)).as_ref(), Ok(entry));
    }

    #[test]
    fn entry_encoding_matches_etcd() {
        let empty = Entry { term: Term(2), index: Index(2), ..Entry::default() };
        check(&empty, &[0x08, 0, 0x10, 2, 0x18, 2]);
        let data = Bytes::from_static(b"ab");
        let change = Entry { kind: EntryKind::ConfChange, term: Term(1), index: Index(300), data };
        check(&change, &[0x08, 1, 0x10, 1, 0x18, 0xac, 2, 0x22, 2, b'a', b'b']);
    }

    #[test]
    fn decoder_accepts_other_valid_encodings() {
        // Explicit zeros, reordered fields, and unknown fields of each wire type.
        let bytes: &[u8] = &[
            0x22, 0, 0x18, 7, 0x10, 3, 0x08, 0, 0x28, 1, 0x32, 1, 9, 0x39, 1, 2, 3, 4, 5, 6, 7, 8,
            0x45, 1, 2, 3, 4,
        ];
        let entry = Entry { term: Term(3), index: Index(7), ..Entry::default() };
        assert_eq!(decode_entry(&Bytes::from_static(bytes)), Ok(entry));
    }

    #[test]
    fn decoding_does_not_copy_the_payload() {
        let message = Bytes::from_static(&[0x22, 3, 1, 2, 3]);
        let entry = decode_entry(&message).unwrap();
        assert_eq!(entry.data.as_ptr(), message[2..].as_ptr());
    }

    #[test]
    fn truncation_and_wrong_wire_types_are_rejected() {
        let bytes: &[u8] = &[0x08, 1, 0x10, 1, 0x18, 0xac, 2, 0x22, 2, b'a', b'b'];
        for len in [1, 3, 5, 6, 8, 9, 10] {
            decode_entry(&Bytes::copy_from_slice(&bytes[..len])).unwrap_err();
        }
        for wrong in [&[0x08, 3][..], &[0x0a, 0], &[0x12, 0], &[0x20, 0], &[0x0d, 0, 0, 0, 0]] {
            decode_entry(&Bytes::copy_from_slice(wrong)).unwrap_err();
        }
    }
}
