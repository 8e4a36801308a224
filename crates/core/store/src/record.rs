//! Encodes and decodes records, the stored form of a key change.
//!
//! A record is the canonical protobuf encoding of an `mvccpb.KeyValue`. It must match etcd's
//! encoding byte for byte, because the KV hash that members compare covers these bytes:
//!
//! | tag | field | encoding |
//! |---|---|---|
//! | 0x0a | key | length, bytes |
//! | 0x10 | create revision | varint |
//! | 0x18 | mod revision | varint |
//! | 0x20 | version | varint |
//! | 0x2a | value | length, bytes |
//! | 0x30 | lease | varint |
//!
//! Fields appear in this order and are omitted when zero or empty. A tombstone record contains only
//! the key.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::encoded_len_varint;
use quoin_api::mvccpb::KeyValue;
use quoin_api::varint::{self, put_varint};

use crate::revision::{MAX_VERSION, Revision};

#[cfg(test)]
mod tests;

const KEY: u8 = 0x0a;
const CREATE: u8 = 0x10;
const MODIFIED: u8 = 0x18;
const VERSION: u8 = 0x20;
const VALUE: u8 = 0x2a;
const LEASE: u8 = 0x30;

/// A stored put or deletion of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) revision: Revision,
    pub(crate) tombstone: bool,
    /// The encoded `mvccpb.KeyValue`.
    pub(crate) bytes: Bytes,
}

/// Size in bytes of a memory block shared by consecutive records.
const BLOCK_BYTES: usize = 64 << 10;
/// Maximum size in bytes of a record in a shared block. Larger records get their own allocation.
pub(crate) const SHARED_MAX: usize = BLOCK_BYTES / 8;
/// Values are copied in pieces of this size, for which glibc does not use `rep movsb`. On AMD
/// Zen 3, that instruction is 20 times slower if the destination's page offset is 1 to 31 bytes
/// above the source's, as is usual for a value in its record and in its entry.
const COPY_BYTES: usize = 2048;

/// Encodes new records into shared memory blocks.
///
/// Allocating each record separately would fragment the heap between longer-lived data such as the
/// index. A block is freed when all of its records are dropped.
#[derive(Debug, Default)]
pub(crate) struct RecordEncoder {
    block: BytesMut,
}

impl RecordEncoder {
    /// Encodes the record of a put. `numbers` holds the create revision, mod revision, version and
    /// lease ID.
    pub(crate) fn put(&mut self, key: &[u8], numbers: [i64; 4], value: &[u8]) -> Bytes {
        let [create_revision, mod_revision, version, lease] = numbers;
        self.encode(length(key.len(), numbers, value.len()), |out| {
            put_bytes(out, KEY, key);
            put_number(out, CREATE, create_revision);
            put_number(out, MODIFIED, mod_revision);
            put_number(out, VERSION, version);
            put_bytes(out, VALUE, value);
            put_number(out, LEASE, lease);
        })
    }

    /// Encodes the record of a deletion.
    pub(crate) fn tombstone(&mut self, key: &[u8]) -> Bytes {
        self.encode(bytes_len(key.len()), |out| put_bytes(out, KEY, key))
    }

    /// Returns the `length` bytes that `write` produces. Small records share a block, so that they
    /// do not fragment the heap.
    fn encode(&mut self, length: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
        if length > SHARED_MAX {
            let mut own = BytesMut::with_capacity(length);
            write(&mut own);
            return own.freeze();
        }

        if self.block.capacity() < length {
            self.block = BytesMut::with_capacity(BLOCK_BYTES);
        }

        write(&mut self.block);
        debug_assert_eq!(self.block.len(), length, "a record has its computed length");
        self.block.split().freeze()
    }
}

/// Copies small records into one new block, so that they no longer keep their original shared
/// blocks allocated.
pub(crate) fn copy_to_new_block<'a>(
    records: impl Iterator<Item = &'a Record> + Clone,
) -> impl Iterator<Item = Record> {
    let is_shared = |record: &Record| record.bytes.len() <= SHARED_MAX;
    let shared = records.clone().filter(|record| is_shared(record));
    let mut block = BytesMut::with_capacity(shared.map(|record| record.bytes.len()).sum());

    records.cloned().map(move |record| {
        if !is_shared(&record) {
            return record;
        }

        block.put_slice(&record.bytes);
        Record { bytes: block.split().freeze(), ..record }
    })
}

/// Encodes a `KeyValue` as the record of a put.
#[cfg(test)]
pub(crate) fn encode(pair: &KeyValue) -> Bytes {
    let numbers = [pair.create_revision, pair.mod_revision, pair.version, pair.lease];
    RecordEncoder::default().put(&pair.key, numbers, &pair.value)
}

/// Returns the encoded size of a put record, given its key length, numeric fields and value length.
pub(crate) fn length(key_bytes: usize, numbers: [i64; 4], value_bytes: usize) -> usize {
    bytes_len(key_bytes) + bytes_len(value_bytes) + numbers.map(number_len).iter().sum::<usize>()
}

/// Returns the length of a value, given the encoded size of its field including the tag and length
/// prefix.
pub(crate) fn value_length(field_bytes: usize) -> usize {
    // The tag and the length prefix take 2 to 6 bytes. An empty value has no field.
    let mut candidates = (2..=6).map(|head_bytes| field_bytes.saturating_sub(head_bytes));
    candidates.find(|bytes| bytes_len(*bytes) == field_bytes).unwrap_or(0)
}

/// Decodes a record without copying the key or value. Returns `None` if the encoding is not
/// canonical.
pub(crate) fn decode(record: &Bytes) -> Option<KeyValue> {
    let (key, [create_revision, mod_revision, version, lease], value) = fields(record)?;
    let key = record.slice(key);
    let value = record.slice(value);
    Some(KeyValue { key, create_revision, mod_revision, version, value, lease })
}

/// Returns whether [`decode`] accepts `record`.
pub(crate) fn is_canonical(record: &[u8]) -> bool {
    fields(record).is_some()
}

/// Returns the position of the key, the numbers as in [`RecordEncoder::put`], and the position of
/// the value.
fn fields(record: &[u8]) -> Option<(Range<usize>, [i64; 4], Range<usize>)> {
    let mut reader = RecordDecoder { record, at: 0 };
    let key = reader.bytes(KEY)?;
    let created = reader.number(CREATE)?;
    let modified = reader.number(MODIFIED)?;
    let version = reader.number(VERSION)?;
    let value = reader.bytes(VALUE)?;
    let lease = reader.number(LEASE)?;

    // Reject trailing bytes: re-encoding would drop them, and this member's hash would then differ
    // from the others'.
    if reader.at != record.len() {
        return None;
    }
    Some((key, [created, modified, version, lease], value))
}

/// Returns the key of a record as a zero-copy slice.
pub(crate) fn key(record: &Bytes) -> Option<Bytes> {
    RecordDecoder { record, at: 0 }.bytes(KEY).map(|key| record.slice(key))
}

/// Returns the position of the value in a canonical record.
pub(crate) fn value_span(record: &[u8]) -> Option<Range<usize>> {
    fields(record).map(|(_, _, value)| value)
}

/// Returns whether `record`, which decodes to `pair`, is valid for a change at main revision
/// `main`. A tombstone must contain only the key.
pub(crate) fn is_valid_for(record: &Bytes, pair: &KeyValue, main: i64, tombstone: bool) -> bool {
    if tombstone {
        record.len() == bytes_len(pair.key.len())
    } else {
        is_put_at(record, pair, main)
    }
}

/// Returns whether `record` is a valid put at main revision `main`.
///
/// An empty record is valid at any revision: `etcdutl` writes one when it bumps the revision of a
/// restored store, and hashes cover it. An empty key is also accepted, because apply would store it
/// even though servers reject it from clients.
fn is_put_at(record: &Bytes, pair: &KeyValue, main: i64) -> bool {
    let fits = pair.mod_revision == main
        && (1..=main).contains(&pair.create_revision)
        && (1..=MAX_VERSION).contains(&pair.version);
    record.is_empty() || fits
}

/// Returns the encoded size of a protobuf field with `bytes` of content. An empty field is omitted.
fn bytes_len(bytes: usize) -> usize {
    if bytes == 0 { 0 } else { 1 + encoded_len_varint(bytes as u64) + bytes }
}

/// Returns the encoded size of an integer field. As in protobuf, a negative value takes ten bytes
/// plus the tag.
fn number_len(number: i64) -> usize {
    if number == 0 { 0 } else { 1 + encoded_len_varint(number as u64) }
}

fn put_bytes(out: &mut BytesMut, tag: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        out.put_u8(tag);
        put_varint(out, bytes.len() as u64);
        // Short copies avoid glibc's `rep movsb`, which can be very slow on AMD Zen 3.
        for piece in bytes.chunks(COPY_BYTES) {
            out.put_slice(piece);
        }
    }
}

fn put_number(out: &mut BytesMut, tag: u8, number: i64) {
    if number != 0 {
        out.put_u8(tag);
        put_varint(out, number as u64);
    }
}

/// Decodes the fields of a record in canonical order.
struct RecordDecoder<'a> {
    record: &'a [u8],
    at: usize,
}

impl RecordDecoder<'_> {
    /// Returns the position of the bytes field `tag` if it is next, or else an empty range. Returns
    /// `None` if the field is malformed or not canonical.
    fn bytes(&mut self, tag: u8) -> Option<Range<usize>> {
        if !self.take_tag(tag) {
            return Some(self.at..self.at);
        }

        let length = usize::try_from(self.varint()?).ok()?;
        let end = self.at.checked_add(length).filter(|end| *end <= self.record.len())?;
        let bytes = self.at..end;
        self.at = end;

        // The canonical encoding omits empty fields, so reject an explicitly encoded one.
        if length == 0 { None } else { Some(bytes) }
    }

    /// Reads the integer field `tag` if it is next, or else returns 0. Returns `None` if the field
    /// is malformed or not canonical.
    fn number(&mut self, tag: u8) -> Option<i64> {
        if !self.take_tag(tag) {
            return Some(0);
        }

        // The canonical encoding omits zero fields, so reject an explicitly encoded one.
        let number = self.varint()?;
        if number == 0 { None } else { Some(number as i64) }
    }

    fn take_tag(&mut self, tag: u8) -> bool {
        let found = self.record.get(self.at) == Some(&tag);
        if found {
            self.at += 1;
        }
        found
    }

    /// Reads a varint. Returns `None` unless it uses the shortest encoding.
    fn varint(&mut self) -> Option<u64> {
        let start = self.at;
        let number = varint::read_at(self.record, &mut self.at)?;
        // A trailing zero byte means that the encoding is not the shortest.
        let is_shortest = self.at == start + 1 || self.record[self.at - 1] != 0;
        if is_shortest { Some(number) } else { None }
    }
}
