//! Log batches: consecutive committed entries, plus the marks that fall within their range.
//!
//! In version 2, a batch stores the running checksum of the member's WAL before its first entry and
//! after each entry. A manifest stores the checksum at its snapshot's entry. A restore applies an
//! entry only to the state whose checksum precedes it, so it never combines objects from two
//! histories.
//!
//! Payload layout (big-endian). Version 1 lacks the first four rows.
//!
//! | bytes | content |
//! |---|---|
//! | 8 | `LINEAGE2` (too large to be a term, which is the first field of version 1) |
//! | 8 + 4 | term of the entry before the batch (0 if unknown), WAL checksum up to that entry |
//! | 4 | number of entries |
//! | n x 4 | WAL checksum up to each entry |
//! | 8 + 4 | term of the last entry so far (0 if unknown), WAL checksum up to that entry |
//! | 4 | version of the state hashes |
//! | 4 | number of marks |
//! | n x 40 | marks: index, revision, state hash (0 if none), `seen` time, `complete` time |
//! | n x .. | entries: 4-byte length, then the entry in etcd's WAL encoding |

use bytes::{Buf, BufMut, Bytes, TryGetError};
use quoin_raft::{Entry, EntryKind};
use quoin_store::STATE_HASH_VERSION;
use quoin_wal::{TailedEntry, decode_entry, encode_entry};

use crate::clock::Timestamp;
use crate::error::Error;
use crate::marks::{Mark, Marks};

const MALFORMED: &str = "is not a valid log batch";
const VERSION_2_MAGIC: &[u8] = b"LINEAGE2";

/// The payload of a batch object: log entries and their marks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogBatch {
    pub(crate) anchor: Anchor,
    pub(crate) marks: Marks,
    entries: Vec<u8>,
    /// `None` in format version 1.
    links: Option<Links>,
}

/// Running WAL checksums that chain a batch's entries to the preceding entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Links {
    /// The anchor of the entry before the batch.
    start: Anchor,
    /// The running checksum after each entry.
    checksums: Vec<u32>,
}

/// The term and running WAL checksum at the end of a batch. Only a WAL with the same anchor may
/// continue the timeline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Anchor {
    pub(crate) term: u64,
    checksum: u32,
}

impl Anchor {
    pub(crate) fn of(tailed: &TailedEntry) -> Self {
        Self { term: tailed.entry.term.0, checksum: tailed.checksum }
    }

    /// Returns the checksum, or `None` if the WAL did not contain the entry.
    pub(crate) fn known_checksum(self) -> Option<u32> {
        (self.term != 0).then_some(self.checksum)
    }

    fn encode(self, payload: &mut Vec<u8>) {
        payload.put_u64(self.term);
        payload.put_u32(self.checksum);
    }

    fn parse(payload: &mut Bytes) -> Result<Self, TryGetError> {
        let term = payload.try_get_u64()?;
        let checksum = payload.try_get_u32()?;
        Ok(Self { term, checksum })
    }
}

impl Links {
    fn encode(&self, payload: &mut Vec<u8>) {
        payload.put_slice(VERSION_2_MAGIC);
        self.start.encode(payload);
        payload.put_u32(self.checksums.len() as u32);
        for checksum in &self.checksums {
            payload.put_u32(*checksum);
        }
    }

    /// Parses the start of a payload. Returns `None` for format version 1.
    fn parse(payload: &mut Bytes) -> Result<Option<Self>, TryGetError> {
        if !payload.starts_with(VERSION_2_MAGIC) {
            return Ok(None);
        }
        payload.advance(VERSION_2_MAGIC.len());

        let start = Anchor::parse(payload)?;
        let count = payload.try_get_u32()?;
        let checksums = (0..count).map(|_| payload.try_get_u32()).collect::<Result<_, _>>()?;
        Ok(Some(Self { start, checksums }))
    }
}

impl LogBatch {
    /// Creates an empty batch that follows the entry at `anchor`.
    pub(crate) fn after(anchor: Anchor) -> Self {
        let links = Some(Links { start: anchor, checksums: Vec::new() });
        Self { anchor, links, ..Self::default() }
    }

    /// Appends an entry. A reader of the backup must not learn a login token or a password.
    pub(crate) fn push(&mut self, tailed: &TailedEntry) {
        let mut entry = tailed.entry.clone();
        if entry.kind == EntryKind::Normal {
            entry.data = quoin_store::without_secrets(entry.index.0, &entry.data);
        }

        // Reserve the length prefix and fill it in after encoding.
        let length_at = self.entries.len();
        self.entries.put_u32(0);
        let entry_at = self.entries.len();
        encode_entry(&mut self.entries, &entry);
        let length = (self.entries.len() - entry_at) as u32;
        self.entries[length_at..entry_at].copy_from_slice(&length.to_be_bytes());

        self.anchor = Anchor::of(tailed);
        if let Some(links) = &mut self.links {
            links.checksums.push(tailed.checksum);
        }
    }

    /// Returns the running WAL checksum after the first `count` entries of the batch, if known.
    pub(crate) fn checksum_after(&self, count: usize) -> Option<u32> {
        let links = self.links.as_ref()?;
        match count.checked_sub(1) {
            Some(position) => links.checksums.get(position).copied(),
            None => links.start.known_checksum(),
        }
    }

    pub(crate) fn entry_bytes(&self) -> usize {
        self.entries.len()
    }

    /// Decodes the entries in order, until an invalid length. `name` identifies the object in error
    /// messages.
    pub(crate) fn entries(&self, name: &str) -> impl Iterator<Item = Result<Entry, Error>> {
        let mut rest = self.entries.as_slice();
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }

            let Some(encoded) = split_entry(&mut rest) else {
                rest = &[];
                return Some(Err(Error::corrupt(name, MALFORMED)));
            };
            // Copy the entry, so that a value retained by the store does not pin the whole batch in
            // memory.
            let entry = decode_entry(&Bytes::copy_from_slice(encoded));
            Some(entry.map_err(|_| Error::corrupt(name, MALFORMED)))
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        if let Some(links) = &self.links {
            links.encode(&mut payload);
        }
        self.anchor.encode(&mut payload);

        payload.put_u32(STATE_HASH_VERSION);
        payload.put_u32(self.marks.0.len() as u32);
        for mark in &self.marks.0 {
            payload.put_u64(mark.index);
            payload.put_i64(mark.revision);
            payload.put_u64(mark.state_hash.unwrap_or(0));
            payload.put_u64(mark.seen.0);
            payload.put_u64(mark.complete.0);
        }

        payload.put_slice(&self.entries);
        payload
    }

    pub(crate) fn decode(name: &str, payload: Bytes) -> Result<Self, Error> {
        Self::parse(payload).map_err(|_| Error::corrupt(name, MALFORMED))
    }

    fn parse(mut payload: Bytes) -> Result<Self, TryGetError> {
        let links = Links::parse(&mut payload)?;
        let anchor = Anchor::parse(&mut payload)?;

        let is_hash_comparable = payload.try_get_u32()? == STATE_HASH_VERSION;
        let mark_count = payload.try_get_u32()?;
        let mut marks = Marks::default();
        for _ in 0..mark_count {
            let index = payload.try_get_u64()?;
            let revision = payload.try_get_i64()?;
            let hash = payload.try_get_u64()?;
            let seen = Timestamp(payload.try_get_u64()?);
            let complete = Timestamp(payload.try_get_u64()?);

            let state_hash = (hash != 0 && is_hash_comparable).then_some(hash);
            marks.push(Mark { index, revision, state_hash, seen, complete });
        }

        Ok(Self { anchor, marks, entries: payload.into(), links })
    }
}

/// Splits one length-prefixed entry off the front of `rest`. Returns `None` if it is truncated.
fn split_entry<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = rest.try_get_u32().ok()?;
    let (entry, after) = rest.split_at_checked(length as usize)?;
    *rest = after;
    Some(entry)
}
