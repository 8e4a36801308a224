//! Decides whether a transfer may continue after the records of an interrupted one.
//!
//! Each attempt sends the leader's current state, so the receiver combines the start of one state
//! with the rest of a later one. The result equals the later state if:
//!
//! - Both come from the same history, which an equal [`TransferOrigin`] proves.
//! - No compaction in between went past the last received record. Such a compaction may have
//!   dropped a tombstone that the receiver has not seen, and the deleted key would reappear. The
//!   receiver repeats any other compaction itself.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::VERSION;
use crate::revision::Revision;

/// Identifies the history that a transfer comes from. A process never replaces its state while it
/// leads a term. The term alone is not enough, because a restored cluster reuses terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferOrigin {
    /// A random number that the sender draws once per process.
    pub process: u64,
    /// The term in which the sender is the leader.
    pub term: u64,
}

/// Describes the records that a receiver has from an interrupted transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResumePoint {
    /// The history that the records belong to.
    pub origin: TransferOrigin,
    /// Applied index of the state that the last attempt sent.
    pub index: u64,
    /// Compact revision of that state.
    pub compacted: i64,
    /// Revision of the last received record.
    pub last: Revision,
}

/// A receiver's statement that it accepts a state transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransferOffer {
    /// The records that need not be sent again, if any.
    pub resume: Option<ResumePoint>,
}

/// The payload of the start frame: the state that a stream describes, and where its records begin.
#[derive(Clone, Copy, Debug)]
pub(super) struct StreamStart {
    pub(super) origin: TransferOrigin,
    pub(super) index: u64,
    pub(super) revision: i64,
    pub(super) compacted: i64,
    /// The stream omits the records up to and including this revision.
    pub(super) after: Option<Revision>,
}

impl ResumePoint {
    /// Returns whether the state that `start` describes may continue these records.
    ///
    /// A new compaction past the last received record may have dropped a tombstone that the
    /// receiver has not seen, and the deleted key would reappear.
    pub(super) fn is_valid_for(&self, start: &StreamStart) -> bool {
        let is_later = self.origin == start.origin
            && self.index <= start.index
            && self.last.main <= start.revision;
        is_later && (start.compacted == self.compacted || start.compacted <= self.last.main)
    }
}

impl TransferOffer {
    /// Encodes the offer for the sender.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u32_le(VERSION);
        if let Some(ResumePoint { origin, index, compacted, last }) = self.resume {
            put_origin(&mut out, origin);
            out.put_u64_le(index);
            out.put_i64_le(compacted);
            put_revision(&mut out, last);
        }
        out.freeze()
    }

    /// Decodes an offer. Returns `None` if it is malformed or for another version, in which case
    /// the sender uses etcd's format.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.try_get_u32_le().ok()? != VERSION {
            return None;
        }
        if bytes.is_empty() {
            return Some(Self { resume: None });
        }

        let point = ResumePoint {
            origin: read_origin(&mut bytes)?,
            index: bytes.try_get_u64_le().ok()?,
            compacted: bytes.try_get_i64_le().ok()?,
            last: read_revision(&mut bytes)?,
        };
        if bytes.is_empty() { Some(Self { resume: Some(point) }) } else { None }
    }
}

impl StreamStart {
    pub(super) fn put(&self, out: &mut impl BufMut) {
        out.put_u32_le(VERSION);
        put_origin(out, self.origin);
        out.put_u64_le(self.index);
        out.put_i64_le(self.revision);
        out.put_i64_le(self.compacted);
        put_revision(out, self.after.unwrap_or_default());
    }

    /// Decodes the payload. Returns `None` if it is malformed or has another version.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.try_get_u32_le().ok()? != VERSION {
            return None;
        }

        let origin = read_origin(&mut bytes)?;
        let index = bytes.try_get_u64_le().ok()?;
        let revision = bytes.try_get_i64_le().ok()?;
        let compacted = bytes.try_get_i64_le().ok()?;
        let position = read_revision(&mut bytes)?;
        if !bytes.is_empty() {
            return None;
        }

        let after = if position == Revision::default() { None } else { Some(position) };
        Some(Self { origin, index, revision, compacted, after })
    }
}

fn put_origin(out: &mut impl BufMut, origin: TransferOrigin) {
    out.put_u64_le(origin.process);
    out.put_u64_le(origin.term);
}

fn read_origin(bytes: &mut impl Buf) -> Option<TransferOrigin> {
    let process = bytes.try_get_u64_le().ok()?;
    Some(TransferOrigin { process, term: bytes.try_get_u64_le().ok()? })
}

pub(super) fn put_revision(out: &mut impl BufMut, revision: Revision) {
    out.put_i64_le(revision.main);
    out.put_u32_le(revision.sub);
}

pub(super) fn read_revision(bytes: &mut impl Buf) -> Option<Revision> {
    Some(Revision { main: bytes.try_get_i64_le().ok()?, sub: bytes.try_get_u32_le().ok()? })
}
