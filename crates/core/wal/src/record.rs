//! Encodes and decodes WAL records and their non-entry payloads. The crate docs describe the
//! format.

use std::path::Path;

use quoin_api::encodings::RESTORED_DIGEST_FIELD;
use quoin_raft::{ConfState, Entry, HardState, Index, NodeId, SnapshotMeta, Term};

use crate::WalMetadata;
use crate::entry;
use crate::error::WalError;
use crate::frame::FrameSize;
use crate::wire::{self, DecodeError, WireFields};

/// The offset of the metadata in every segment. The checksum record before it has at most eight
/// bytes, after its length word.
const METADATA_OFFSET: u64 = 16;

/// The type of a WAL record. The discriminants are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WalRecordKind {
    Metadata = 1,
    Entry = 2,
    State = 3,
    Checksum = 4,
    Snapshot = 5,
}

/// A parsed WAL record that borrows its payload.
#[derive(Debug)]
pub(crate) struct WalRecord<'a> {
    pub(crate) kind: WalRecordKind,
    pub(crate) checksum: u32,
    pub(crate) payload: &'a [u8],
    /// The offset of the payload in the record.
    pub(crate) payload_at: usize,
}

/// The place of a record in a log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordLocation<'a> {
    pub(crate) path: &'a Path,
    pub(crate) offset: u64,
    /// The running checksum that the record continues, if that is verified.
    pub(crate) checksum: Option<u32>,
}

impl RecordLocation<'_> {
    pub(crate) fn corrupt(self, reason: &'static str) -> WalError {
        WalError::Corrupt { path: self.path.to_owned(), offset: self.offset, reason }
    }
}

impl<'a> WalRecord<'a> {
    /// Parses the record whose frame starts at `offset` of its segment. The checksum covers only
    /// the payload, so the other fields are validated strictly.
    pub(crate) fn parse(bytes: &'a [u8], offset: u64) -> Result<Self, DecodeError> {
        let mut kind = 0;
        let mut checksum = None;
        let mut payload = None;
        let mut fields = WireFields::new(bytes);
        while let Some((field, value)) = fields.next()? {
            match field {
                1 => kind = value.number()?,
                2 => checksum = Some(value.number()?),
                3 => payload = Some(value.bytes()?),
                _ => return Err(DecodeError("a record has an unknown field")),
            }
        }

        let kind = match kind {
            1 => WalRecordKind::Metadata,
            2 => WalRecordKind::Entry,
            3 => WalRecordKind::State,
            4 => WalRecordKind::Checksum,
            5 => WalRecordKind::Snapshot,
            _ => return Err(DecodeError("a record has an unknown kind")),
        };
        if kind == WalRecordKind::Checksum && payload.is_some() {
            return Err(DecodeError("a checksum record has a payload"));
        }

        // etcd always writes the checksum, even if it is 0, so a record without one is corrupt.
        let checksum = checksum.and_then(|checksum| u32::try_from(checksum).ok());
        let checksum = checksum.ok_or(DecodeError("a record has no checksum"))?;

        let payload = payload.unwrap_or(&bytes[..0]);
        check_position(kind, offset)?;
        check_fields(kind, payload)?;
        let payload_at = payload.as_ptr().addr() - bytes.as_ptr().addr();
        Ok(Self { kind, checksum, payload, payload_at })
    }
}

/// Checks that a segment starts with a checksum and the metadata, and has no other metadata.
///
/// With a corrupt kind, the member ID in the metadata would pass for a term or a snapshot's index.
fn check_position(kind: WalRecordKind, offset: u64) -> Result<(), DecodeError> {
    // Reading could continue from the previous segment's checksum, but this segment would become
    // unreadable once the earlier ones are released.
    if offset == 0 && kind != WalRecordKind::Checksum {
        return Err(DecodeError("the segment does not begin with a checksum"));
    }
    if (kind == WalRecordKind::Metadata) != (offset == METADATA_OFFSET) {
        return Err(DecodeError("the metadata is missing or misplaced"));
    }
    Ok(())
}

/// Rejects a hard state that is labeled as an entry, and the reverse.
///
/// Their kinds differ in one bit, and a hard state has the same fields as an entry without data.
/// The first field distinguishes them: such an entry has type 0, and a vote needs a term above 0.
fn check_fields(kind: WalRecordKind, payload: &[u8]) -> Result<(), DecodeError> {
    let Some([type_or_term, term_or_vote]) = leading_numbers(payload) else {
        return Ok(());
    };
    match kind {
        WalRecordKind::Entry if type_or_term != 0 => {
            Err(DecodeError("a membership change has no data"))
        }
        WalRecordKind::Entry if term_or_vote == 0 => Err(DecodeError("an entry has no term")),
        WalRecordKind::State if type_or_term == 0 && term_or_vote != 0 => {
            Err(DecodeError("a hard state has a vote, but no term"))
        }
        _ => Ok(()),
    }
}

/// Returns fields 1 and 2 of a payload that could be either a hard state or an entry without data.
/// Returns `None` if it is malformed or has a field beyond 3.
fn leading_numbers(payload: &[u8]) -> Option<[u64; 2]> {
    let mut numbers = [0; 2];
    let mut fields = WireFields::new(payload);
    while let Some((field, value)) = fields.next().ok()? {
        match field {
            1 => numbers[0] = value.number().ok()?,
            2 => numbers[1] = value.number().ok()?,
            3 => {}
            _ => return None,
        }
    }
    Some(numbers)
}

/// Encodes framed records into a buffer and maintains the running checksum.
#[derive(Debug)]
pub(crate) struct WalRecordEncoder {
    pub(crate) buffer: Vec<u8>,
    checksum: u32,
    scratch: Vec<u8>,
}

impl WalRecordEncoder {
    /// Creates an encoder that continues from the running checksum `checksum`.
    pub(crate) fn new(checksum: u32) -> Self {
        Self { buffer: Vec::new(), checksum, scratch: Vec::new() }
    }

    /// Returns the running checksum.
    pub(crate) fn checksum(&self) -> u32 {
        self.checksum
    }

    /// Appends the record that starts a segment and carries over the running checksum.
    pub(crate) fn put_checksum(&mut self) {
        self.put_record(WalRecordKind::Checksum, None);
    }

    pub(crate) fn put_metadata(&mut self, payload: &[u8]) {
        self.scratch.clear();
        self.put_record(WalRecordKind::Metadata, Some(payload));
    }

    pub(crate) fn put_entry(&mut self, entry: &Entry) {
        self.scratch.clear();
        entry::put_head(&mut self.scratch, entry);
        self.put_record(WalRecordKind::Entry, Some(&entry.data));
    }

    /// Appends a hard state record. Its whole payload is encoded in `scratch`.
    pub(crate) fn put_state(&mut self, state: &HardState) {
        self.scratch.clear();
        wire::put_field(&mut self.scratch, 1, state.term.0);
        wire::put_field(&mut self.scratch, 2, state.vote.0);
        wire::put_field(&mut self.scratch, 3, state.commit.0);
        self.put_record(WalRecordKind::State, Some(&[]));
    }

    /// Appends a snapshot record. Its whole payload is encoded in `scratch`.
    pub(crate) fn put_snapshot(&mut self, snapshot: &SnapshotMeta) {
        self.scratch.clear();
        put_snapshot_payload(&mut self.scratch, snapshot);
        self.put_record(WalRecordKind::Snapshot, Some(&[]));
    }

    /// Appends a snapshot record with the `digest` of a restored state as an extra field, so that
    /// logs restored from different states have different running checksums.
    pub(crate) fn put_restored(&mut self, snapshot: &SnapshotMeta, digest: u32) {
        self.scratch.clear();
        put_snapshot_payload(&mut self.scratch, snapshot);
        wire::put_field(&mut self.scratch, RESTORED_DIGEST_FIELD, digest.into());
        self.put_record(WalRecordKind::Snapshot, Some(&[]));
    }

    /// Appends a record whose payload is `scratch` followed by `payload`. `None` means no payload
    /// at all.
    fn put_record(&mut self, kind: WalRecordKind, payload: Option<&[u8]>) {
        // The two-part payload avoids copying entry data twice. A checksum record has no payload
        // and repeats the running checksum, which chains consecutive segments.
        if let Some(payload) = payload {
            self.checksum = crc32c::crc32c_append(self.checksum, &self.scratch);
            self.checksum = crc32c::crc32c_append(self.checksum, payload);
        }

        let payload_len = payload.map(|payload| self.scratch.len() + payload.len());
        // Each field has a one-byte tag, and the kind takes one more byte.
        let mut len = 2 + 1 + wire::varint_len(self.checksum.into());
        if let Some(payload_len) = payload_len {
            len += 1 + wire::varint_len(payload_len as u64) + payload_len;
        }
        let size = FrameSize::of_record(len as u64);

        let buffer = &mut self.buffer;
        buffer.extend_from_slice(&size.to_word().to_le_bytes());
        let body = buffer.len();
        wire::put_field(buffer, 1, kind as u64);
        wire::put_field(buffer, 2, self.checksum.into());
        if let (Some(payload), Some(payload_len)) = (payload, payload_len) {
            wire::put_bytes_head(buffer, 3, payload_len);
            buffer.extend_from_slice(&self.scratch);
            buffer.extend_from_slice(payload);
        }

        // A wrong length would make all later records unreadable, so it must never reach the disk.
        assert_eq!(buffer.len() - body, len, "the frame length matches the record");
        buffer.resize(body + size.body() as usize, 0);
    }
}

pub(crate) fn encode_metadata(metadata: &WalMetadata) -> Vec<u8> {
    let mut payload = Vec::new();
    wire::put_field(&mut payload, 1, metadata.node.0);
    wire::put_field(&mut payload, 2, metadata.cluster);
    payload
}

pub(crate) fn decode_metadata(payload: &[u8]) -> Result<WalMetadata, DecodeError> {
    let mut metadata = WalMetadata::default();
    let mut fields = WireFields::new(payload);
    while let Some((field, value)) = fields.next()? {
        match field {
            1 => metadata.node = NodeId(value.number()?),
            2 => metadata.cluster = value.number()?,
            _ => {}
        }
    }
    Ok(metadata)
}

/// Decodes a hard state strictly. The checksum does not cover a record's kind, so a missing term or
/// an unknown field indicates another record type with a corrupt kind.
pub(crate) fn decode_state(payload: &[u8]) -> Result<HardState, DecodeError> {
    let mut state = HardState::default();
    let mut term = None;
    let mut fields = WireFields::new(payload);
    while let Some((field, value)) = fields.next()? {
        match field {
            1 => term = Some(Term(value.number()?)),
            2 => state.vote = NodeId(value.number()?),
            3 => state.commit = Index(value.number()?),
            _ => return Err(DecodeError("a hard state has an unknown field")),
        }
    }

    state.term = term.ok_or(DecodeError("a hard state has no term"))?;
    Ok(state)
}

fn put_snapshot_payload(buffer: &mut Vec<u8>, snapshot: &SnapshotMeta) {
    wire::put_field(buffer, 1, snapshot.index.0);
    wire::put_field(buffer, 2, snapshot.term.0);
    // etcd omits the `ConfState` from a new log's empty snapshot, and requires it in all others.
    if snapshot.index == Index::ZERO {
        return;
    }

    let nodes = || {
        let voters = snapshot.conf.voters.iter().map(|node| (1, node.0));
        voters.chain(snapshot.conf.learners.iter().map(|node| (2, node.0)))
    };
    wire::put_bytes_head(buffer, 3, nodes().map(|(_, node)| 1 + wire::varint_len(node)).sum());
    for (field, node) in nodes() {
        wire::put_field(buffer, field, node);
    }
}

pub(crate) fn decode_snapshot(payload: &[u8]) -> Result<SnapshotMeta, DecodeError> {
    let mut snapshot = SnapshotMeta::default();
    let mut fields = WireFields::new(payload);
    while let Some((field, value)) = fields.next()? {
        match field {
            1 => snapshot.index = Index(value.number()?),
            2 => snapshot.term = Term(value.number()?),
            3 => snapshot.conf = decode_conf(value.bytes()?)?,
            _ => {}
        }
    }
    Ok(snapshot)
}

fn decode_conf(message: &[u8]) -> Result<ConfState, DecodeError> {
    let mut conf = ConfState::default();
    let mut fields = WireFields::new(message);
    while let Some((field, value)) = fields.next()? {
        let nodes = match field {
            1 => &mut conf.voters,
            2 => &mut conf.learners,
            // These are joint consensus fields. etcd changes one member at a time and never writes
            // them.
            3 | 4 => return Err(DecodeError("a snapshot has a joint configuration")),
            _ => continue,
        };

        match value {
            // etcd writes repeated fields unpacked, but protobuf decoders must also accept packed
            // ones.
            wire::WalFieldValue::Bytes(mut packed) => {
                while !packed.is_empty() {
                    nodes.push(NodeId(wire::take_varint(&mut packed)?));
                }
            }
            wire::WalFieldValue::Number(_) | wire::WalFieldValue::Fixed => {
                nodes.push(NodeId(value.number()?))
            }
        }
    }

    conf.voters.sort_unstable();
    conf.learners.sort_unstable();
    Ok(conf)
}
