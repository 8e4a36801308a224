//! Packed records, whose stored payload differs from the record. All numbers are protobuf varints.
//!
//! | kind | payload after the kind and the unpacked length |
//! |---|---|
//! | 1, compressed | offset of the segment's dictionary, or 0; a Zstandard frame |
//! | 2, linked | offset of the value in the value file; its offset in the record; the other bytes |
//! | 3, dictionary | 0; a Zstandard frame |
//!
//! A value file, `values-<segment number>`, is a hard link to a sealed WAL segment. A dictionary
//! has revision 0 and belongs to no key. It is stored twice, so that one corrupt record never makes
//! others unreadable.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use quoin_api::varint::{self, put_varint};

use super::{PACKED, RECORD_HEADER_BYTES, Segment, SegmentLocation, compress, values_path};
use crate::file_error::CheckpointError;

/// Records shorter than this are never packed: the saving would not justify the CPU time.
pub(super) const PACKED_BYTES_MIN: usize = 384;
/// Records longer than this are never packed, which bounds the memory that a corrupt length costs.
pub(super) const PACKED_BYTES_MAX: usize = 64 << 20;

pub(super) const COMPRESSED: u8 = 1;
pub(super) const LINKED: u8 = 2;
pub(super) const DICTIONARY: u8 = 3;

/// How a record is stored: 0 if it is not packed, or else twice the size of the stored payload,
/// plus 1 if it is linked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Packing(pub(crate) u32);

impl Packing {
    pub(crate) const PLAIN: Self = Self(0);

    /// Returns the packing of the stored payload `payload`.
    pub(super) fn of(payload: &[u8]) -> Self {
        debug_assert!(payload.len() < PACKED as usize, "a length leaves the flag bits clear");
        let linked_bit = u32::from(payload.first() == Some(&LINKED));
        Self((payload.len() as u32) << 1 | linked_bit)
    }

    /// Returns whether the record's value is in a hard-linked WAL segment instead of its own file.
    pub(crate) fn is_linked(self) -> bool {
        self.0 & 1 == 1
    }

    /// Returns the size of the stored payload of a record of `length` bytes.
    pub(super) fn payload_bytes(self, length: u32) -> u32 {
        if self == Self::PLAIN { length } else { self.0 >> 1 }
    }
}

/// Returns true if a record is large and incompressible, so that its value should stay in the WAL.
pub(crate) fn is_linkable(record: &[u8]) -> bool {
    (PACKED_BYTES_MIN..=PACKED_BYTES_MAX).contains(&record.len()) && compress::looks_random(record)
}

/// The fields of a packed payload.
pub(super) struct PackedPayload<'a> {
    pub(super) kind: u8,
    /// Size of the unpacked payload in bytes.
    pub(super) length: usize,
    /// The offset of the dictionary or of the linked value.
    pub(super) offset: u64,
    pub(super) rest: &'a [u8],
}

impl<'a> PackedPayload<'a> {
    /// Parses the stored payload of a compressed, linked or dictionary record. Returns `None` if it
    /// is malformed.
    pub(super) fn parse(payload: &'a [u8]) -> Option<Self> {
        let kind = *payload.first()?;
        let mut at = 1;
        let length = usize::try_from(varint::read_at(payload, &mut at)?).ok()?;
        let offset = varint::read_at(payload, &mut at)?;

        let is_known = matches!((kind, offset), (COMPRESSED | LINKED, _) | (DICTIONARY, 0));
        if !is_known || length > PACKED_BYTES_MAX {
            return None;
        }
        Some(Self { kind, length, offset, rest: &payload[at..] })
    }

    /// Replaces the content of `out` with the encoded payload.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.clear();
        out.push(self.kind);
        put_varint(out, self.length as u64);
        put_varint(out, self.offset);
        out.extend_from_slice(self.rest);
    }
}

/// Replaces the content of `out` with the payload of a linked record: `record` without the range
/// `value`, whose bytes are at `offset` in a hard-linked WAL segment.
pub(super) fn encode_linked(out: &mut Vec<u8>, record: &[u8], value: Range<usize>, offset: u64) {
    PackedPayload { kind: LINKED, length: record.len(), offset, rest: &[] }.encode(out);
    put_varint(out, value.start as u64);
    out.extend_from_slice(&record[..value.start]);
    out.extend_from_slice(&record[value.end..]);
}

/// Rebuilds the record at `location` from its stored `payload`, by decompressing it or by reading
/// its value from a hard-linked WAL segment. The caller verifies the result.
pub(super) fn unpack(
    location: &SegmentLocation<'_>,
    payload: &[u8],
) -> Result<Bytes, CheckpointError> {
    let mut record = Vec::new();
    append_unpacked(location, payload, &mut record)?;
    Ok(record.into())
}

/// Rebuilds the record at `location` from its stored `payload`, appends it to `out` and returns it.
/// The caller verifies the result.
pub(super) fn append_unpacked<'a>(
    location: &SegmentLocation<'_>,
    payload: &[u8],
    out: &'a mut Vec<u8>,
) -> Result<&'a [u8], CheckpointError> {
    let segment = location.segment;
    let invalid = || segment.corruption_error(location.offset.into(), "an invalid packed record");
    let packed = PackedPayload::parse(payload).ok_or_else(invalid)?;
    if packed.length != location.length as usize {
        return Err(invalid());
    }

    let begin = out.len();
    out.resize(begin + packed.length, 0);
    let record = &mut out[begin..];

    if packed.kind != LINKED {
        let dictionary = match packed.offset {
            0 => None,
            offset => Some(segment.dictionary(offset)?),
        };
        compress::decompress(packed.rest, dictionary, record).ok_or_else(invalid)?;
        return Ok(record);
    }

    // A linked payload has only the bytes around the value, which is in a hard-linked WAL segment.
    let mut at = 0;
    let start = varint::read_at(packed.rest, &mut at).ok_or_else(invalid)?;
    let start = usize::try_from(start).map_err(|_| invalid())?;
    let (before, after) = packed.rest[at..].split_at_checked(start).ok_or_else(invalid)?;
    let end = packed.length.checked_sub(after.len()).ok_or_else(invalid)?;
    if end < before.len() {
        return Err(invalid());
    }

    record[..before.len()].copy_from_slice(before);
    record[end..].copy_from_slice(after);
    segment.read_value(&mut record[before.len()..end], packed.offset)?;
    Ok(record)
}

/// Returns the error for a record that fails verification. `stored` includes its header.
pub(super) fn mismatch(location: &SegmentLocation<'_>, stored: &[u8]) -> CheckpointError {
    // The value is most of a linked record, so it is the likely place of the corruption.
    if location.packing.is_linked()
        && let Some(linked) = stored.get(RECORD_HEADER_BYTES..).and_then(PackedPayload::parse)
    {
        return location.segment.value_error(linked.offset, "not the expected value");
    }
    location.segment.corruption_error(location.span().0, "not the record that should be here")
}

impl Segment {
    /// Fills `value` from `offset` in the [value file](super::values_path).
    fn read_value(&self, value: &mut [u8], offset: u64) -> Result<(), CheckpointError> {
        // An offset that the operating system rejects would look like a transient error.
        let file = match &self.values {
            Some(file) if offset < 1 << 48 => file,
            Some(_) | None => return Err(self.value_error(offset, "the value is missing")),
        };

        file.read_exact_at(value, offset).map_err(|source| match source.kind() {
            io::ErrorKind::UnexpectedEof => self.value_error(offset, "unexpected end of file"),
            _ => self.record_error(CheckpointError::Io { path: self.values_path(), source }),
        })
    }

    /// Returns a corruption error in the value file, and remembers it if it is the first error.
    fn value_error(&self, offset: u64, what: &'static str) -> CheckpointError {
        self.record_error(CheckpointError::Corrupt { path: self.values_path(), offset, what })
    }

    /// Returns the path of the hard-linked WAL segment that holds this segment's values.
    fn values_path(&self) -> std::path::PathBuf {
        values_path(self.path.parent().unwrap_or(&self.path), self.number)
    }
}
