//! Records: a change of a key as stored bytes.
//!
//! A record is the canonical encoding of an `mvccpb.KeyValue`, byte for byte what etcd stores,
//! because hashes of the store are compared between members and cover these bytes:
//!
//! | tag | field | form |
//! |---|---|---|
//! | 0x0a | key | length, bytes |
//! | 0x10 | create revision | varint |
//! | 0x18 | mod revision | varint |
//! | 0x20 | version | varint |
//! | 0x2a | value | length, bytes |
//! | 0x30 | lease | varint |
//!
//! Fields come in this order and are left out when zero or empty. The record of a deletion has
//! the key only.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::encoded_len_varint;
use quoin_api::mvccpb::KeyValue;
use quoin_api::varint::{self, put_varint};

use crate::revision::Revision;

#[cfg(test)]
mod tests;

const KEY: u8 = 0x0a;
const CREATE: u8 = 0x10;
const MODIFIED: u8 = 0x18;
const VERSION: u8 = 0x20;
const VALUE: u8 = 0x2a;
const LEASE: u8 = 0x30;

/// One change as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) revision: Revision,
    pub(crate) tombstone: bool,
    /// The encoding of the change.
    pub(crate) bytes: Bytes,
}

/// Bytes of a block, in which the records of neighbouring revisions are.
const BLOCK_BYTES: usize = 64 << 10;
/// A longer record has memory of its own.
const SHARED_MAX: usize = BLOCK_BYTES / 8;

/// Encodes new records, many in one block of memory.
///
/// Each record alone would leave a hole of its size among what lives longer, such as the index. A
/// block is given back when all of its records are gone.
#[derive(Debug, Default)]
pub(crate) struct RecordEncoder {
    room: BytesMut,
}

impl RecordEncoder {
    /// Encodes a put. The numbers are the revisions of creation and of the put, the version and the
    /// lease.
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

    /// Encodes a deletion.
    pub(crate) fn tombstone(&mut self, key: &[u8]) -> Bytes {
        self.encode(bytes_len(key.len()), |out| put_bytes(out, KEY, key))
    }

    fn encode(&mut self, length: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
        if length > SHARED_MAX {
            let mut own = BytesMut::with_capacity(length);
            write(&mut own);
            return own.freeze();
        }
        if self.room.capacity() < length {
            self.room = BytesMut::with_capacity(BLOCK_BYTES);
        }
        write(&mut self.room);
        self.room.split().freeze()
    }
}

/// Copies records into one block, so that they keep no other ones in memory.
pub(crate) fn copied<'a>(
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

/// Encodes a put that is given as the pair that readers get.
#[cfg(test)]
pub(crate) fn encode(pair: &KeyValue) -> Bytes {
    let numbers = [pair.create_revision, pair.mod_revision, pair.version, pair.lease];
    RecordEncoder::default().put(&pair.key, numbers, &pair.value)
}

/// Bytes of the record of a put with these numbers, whose key and value have these lengths.
pub(crate) fn length(key_bytes: usize, numbers: [i64; 4], value_bytes: usize) -> usize {
    bytes_len(key_bytes) + bytes_len(value_bytes) + numbers.map(number_len).iter().sum::<usize>()
}

/// Bytes of the value whose field, with its tag and its length, takes `field_bytes`.
pub(crate) fn value_length(field_bytes: usize) -> usize {
    let mut candidates = (2..=6).map(|head_bytes| field_bytes.saturating_sub(head_bytes));
    candidates.find(|bytes| bytes_len(*bytes) == field_bytes).unwrap_or(0)
}

/// Decodes a record without copying: key and value are parts of it. None if it is not canonical.
pub(crate) fn decode(record: &Bytes) -> Option<KeyValue> {
    let mut reader = Reader { record, at: 0 };
    let pair = KeyValue {
        key: reader.bytes(KEY)?,
        create_revision: reader.number(CREATE)?,
        mod_revision: reader.number(MODIFIED)?,
        version: reader.number(VERSION)?,
        value: reader.bytes(VALUE)?,
        lease: reader.number(LEASE)?,
    };
    // Bytes after the last known field would be lost when the pair is encoded again, and then this
    // member would have another hash than the others.
    (reader.at == record.len()).then_some(pair)
}

/// The key of a record, as a part of it.
pub(crate) fn key(record: &Bytes) -> Option<Bytes> {
    Reader { record, at: 0 }.bytes(KEY)
}

/// Whether a change at a main revision can have this record, which decodes to `pair`: a deletion
/// has the key only.
pub(crate) fn is_of(record: &Bytes, pair: &KeyValue, main: i64, tombstone: bool) -> bool {
    if tombstone {
        record.len() == bytes_len(pair.key.len())
    } else {
        is_put_at(record, pair, main)
    }
}

/// Whether a put can have this record at a main revision; there must be a next version. An empty
/// record can be anywhere: the offline tool of etcd writes one where it moves the revision of a
/// restored store to, and hashes cover it. An empty key is no client's, as no server lets it
/// through; but apply would carry it out, and so it can be stored.
fn is_put_at(record: &Bytes, pair: &KeyValue, main: i64) -> bool {
    let fits = pair.mod_revision == main
        && (1..=main).contains(&pair.create_revision)
        && (1..i64::MAX).contains(&pair.version);
    record.is_empty() || fits
}

fn bytes_len(bytes: usize) -> usize {
    if bytes == 0 { 0 } else { 1 + encoded_len_varint(bytes as u64) + bytes }
}

/// A negative number takes ten bytes, as protobuf has it.
fn number_len(number: i64) -> usize {
    if number == 0 { 0 } else { 1 + encoded_len_varint(number as u64) }
}

fn put_bytes(out: &mut BytesMut, tag: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        out.put_u8(tag);
        put_varint(out, bytes.len() as u64);
        out.put_slice(bytes);
    }
}

fn put_number(out: &mut BytesMut, tag: u8, number: i64) {
    if number != 0 {
        out.put_u8(tag);
        put_varint(out, number as u64);
    }
}

/// Reads the fields in their order.
struct Reader<'a> {
    record: &'a Bytes,
    at: usize,
}

impl Reader<'_> {
    /// The field if it comes next, or nothing.
    fn bytes(&mut self, tag: u8) -> Option<Bytes> {
        if !self.take_tag(tag) {
            return Some(Bytes::new());
        }
        let length = usize::try_from(self.varint()?).ok()?;
        let end = self.at.checked_add(length).filter(|end| *end <= self.record.len())?;
        let bytes = self.record.slice(self.at..end);
        self.at = end;
        // The canonical form leaves empty fields out, so one that is written would be lost in the
        // same way.
        (length > 0).then_some(bytes)
    }

    /// The field if it comes next, or zero.
    fn number(&mut self, tag: u8) -> Option<i64> {
        if !self.take_tag(tag) {
            return Some(0);
        }
        // The same for a zero that is written.
        self.varint().filter(|number| *number != 0).map(|number| number as i64)
    }

    fn take_tag(&mut self, tag: u8) -> bool {
        let found = self.record.get(self.at) == Some(&tag);
        self.at += usize::from(found);
        found
    }

    /// A varint in its shortest form.
    fn varint(&mut self) -> Option<u64> {
        let start = self.at;
        let number = varint::read_at(self.record, &mut self.at)?;
        // A last byte of 0 adds nothing: the shorter form is the canonical one.
        (self.at == start + 1 || self.record[self.at - 1] != 0).then_some(number)
    }
}
