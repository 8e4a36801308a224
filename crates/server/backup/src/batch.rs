//! A batch: consecutive committed entries, and the marks that fall among them.
//!
//! Since version 2, a batch has the running checksum of the member's log before its first entry and
//! after each one. A manifest has that of its own entry. A restore applies an entry only to the
//! state whose checksum precedes it, so it never joins objects of two histories.
//!
//! The payload, with big-endian numbers. Version 1 lacks the first four rows.
//!
//! | bytes | content |
//! |---|---|
//! | 8 | `LINEAGE2`, which no term reaches |
//! | 8 + 4 | term of the entry before the batch (0 if unknown), checksum of the log up to it |
//! | 4 | number of entries |
//! | n x 4 | checksum of the log up to each entry |
//! | 8 + 4 | term of the last entry so far (0 if unknown), checksum of the member's log up to it |
//! | 4 | version of the state hashes |
//! | 4 | number of marks |
//! | n x 40 | marks: index, revision, state hash (0 if none), time seen, time complete |
//! | n x .. | entries: length 4, then the entry as in etcd's log |

use bytes::{Buf, BufMut, Bytes, TryGetError};
use quoin_raft::Entry;
use quoin_store::STATE_HASH_VERSION;
use quoin_wal::{TailedEntry, decode_entry, encode_entry};

use crate::clock::Timestamp;
use crate::error::Error;
use crate::marks::{Mark, Marks};

const MALFORMED: &str = "is not a batch of the log";
const LINEAGE_MAGIC: &[u8] = b"LINEAGE2";

/// The content of a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Batch {
    pub(crate) anchor: Anchor,
    pub(crate) marks: Marks,
    entries: Vec<u8>,
    /// None in version 1.
    links: Option<Links>,
}

/// The checksums that tie the entries of a batch to those before them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Links {
    start: Anchor,
    checksums: Vec<u32>,
}

/// Identifies the member's log at the end of a batch, so that only that log can continue it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Anchor {
    pub(crate) term: u64,
    checksum: u32,
}

impl Anchor {
    pub(crate) fn of(tailed: &TailedEntry) -> Self {
        Self { term: tailed.entry.term.0, checksum: tailed.checksum }
    }

    pub(crate) fn known_checksum(self) -> Option<u32> {
        (self.term != 0).then_some(self.checksum)
    }

    fn encode(self, payload: &mut Vec<u8>) {
        payload.put_u64(self.term);
        payload.put_u32(self.checksum);
    }

    fn parse(payload: &mut Bytes) -> Result<Self, TryGetError> {
        Ok(Self { term: payload.try_get_u64()?, checksum: payload.try_get_u32()? })
    }
}

impl Batch {
    pub(crate) fn after(anchor: Anchor) -> Self {
        let links = Some(Links { start: anchor, checksums: Vec::new() });
        Self { anchor, links, ..Self::default() }
    }

    pub(crate) fn push(&mut self, tailed: &TailedEntry) {
        let length_at = self.entries.len();
        self.entries.put_u32(0);
        let entry_at = self.entries.len();
        encode_entry(&mut self.entries, &tailed.entry);
        let length = (self.entries.len() - entry_at) as u32;
        self.entries[length_at..entry_at].copy_from_slice(&length.to_be_bytes());
        self.anchor = Anchor::of(tailed);
        if let Some(links) = &mut self.links {
            links.checksums.push(tailed.checksum);
        }
    }

    /// The checksum of the member's log after the first `count` entries of the batch, if known.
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

    /// The entries in order, up to the first error. `name` is for errors.
    pub(crate) fn entries(&self, name: &str) -> impl Iterator<Item = Result<Entry, Error>> {
        let mut rest = self.entries.as_slice();
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let length = rest.try_get_u32().map_or(usize::MAX, |length| length as usize);
            let split = rest.split_at_checked(length);
            rest = split.map_or(&[], |(_, rest)| rest);
            // Copied, so that what the store keeps of one entry does not pin the whole batch.
            let entry = split.and_then(|(it, _)| decode_entry(&Bytes::copy_from_slice(it)).ok());
            Some(entry.ok_or_else(|| Error::damaged(name, MALFORMED)))
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        if let Some(Links { start, checksums }) = &self.links {
            payload.put_slice(LINEAGE_MAGIC);
            start.encode(&mut payload);
            payload.put_u32(checksums.len() as u32);
            checksums.iter().for_each(|checksum| payload.put_u32(*checksum));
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
        Self::parse(payload).map_err(|_| Error::damaged(name, MALFORMED))
    }

    fn parse(mut payload: Bytes) -> Result<Self, TryGetError> {
        let mut links = None;
        if payload.starts_with(LINEAGE_MAGIC) {
            payload.advance(LINEAGE_MAGIC.len());
            let (start, count) = (Anchor::parse(&mut payload)?, payload.try_get_u32()?);
            let checksums = (0..count).map(|_| payload.try_get_u32()).collect::<Result<_, _>>()?;
            links = Some(Links { start, checksums });
        }
        let anchor = Anchor::parse(&mut payload)?;
        let is_comparable = payload.try_get_u32()? == STATE_HASH_VERSION;
        let mut marks = Marks::default();
        for _ in 0..payload.try_get_u32()? {
            marks.push(Mark {
                index: payload.try_get_u64()?,
                revision: payload.try_get_i64()?,
                state_hash: Some(payload.try_get_u64()?).filter(|it| *it != 0 && is_comparable),
                seen: Timestamp(payload.try_get_u64()?),
                complete: Timestamp(payload.try_get_u64()?),
            });
        }
        Ok(Self { anchor, marks, entries: payload.into(), links })
    }
}
