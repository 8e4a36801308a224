//! Finds the values of unflushed records in sealed WAL segments, to avoid writing them twice.
//!
//! A WAL segment that consists mostly of such values is hard-linked into the checkpoint directory,
//! where it becomes a value file. Values are matched by content, so a link is correct regardless of
//! which entry wrote the bytes. Compressible values are copied instead, which takes less space.
//! Linking is an optimization: after any error, the values are copied.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest, TxnRequest};
use quoin_vfs::{File, FileSystem, OpenMode};

use crate::history::segment::is_linkable;
use crate::history::{HistoryView, Records, filled};
use crate::record;
use crate::revision::Revision;

/// The share of a WAL segment that unflushed values must fill. Below 80 %, the next checkpoint
/// would rewrite it.
const FILLED_PERCENT_MIN: u64 = 84;
/// Number of trailing bytes that distinguish values with the same key and length.
const SUFFIX_BYTES: usize = 16;

/// The sealed segments of a member's WAL.
pub trait SealedLog {
    /// Returns the segments that may contain entries of the checkpoint, oldest first.
    fn segments(&self) -> Vec<PathBuf>;

    /// Calls `visit` with the file offset and payload of each readable entry in the segment at
    /// `path`.
    fn visit_payloads(&self, path: &Path, visit: &mut dyn FnMut(u64, &Bytes));
}

/// The position of a record's value, in the record and in a value file.
pub(super) struct ValueLink {
    pub(super) revision: Revision,
    pub(super) value: Range<usize>,
    pub(super) offset: u64,
}

/// A synced value file and the records that refer to it.
pub(super) struct LinkedFile {
    pub(super) file: Box<dyn File>,
    pub(super) length: u64,
    pub(super) links: Vec<ValueLink>,
}

/// The end of a value, its length and its key.
type Fingerprint = ([u8; SUFFIX_BYTES], usize, Bytes);

struct Candidate<'a> {
    revision: Revision,
    record: &'a Bytes,
    value: Range<usize>,
}

/// The unflushed values that are worth linking and have not been found yet.
#[derive(Default)]
pub(super) struct Candidates<'a> {
    by_fingerprint: BTreeMap<Fingerprint, Vec<Candidate<'a>>>,
    bytes: u64,
}

/// Returns a cheap lookup key that matches a put in the WAL to its record: the value's last bytes,
/// its length and the key. Returns `None` if the value is too short.
fn fingerprint(key: Bytes, value: &[u8]) -> Option<Fingerprint> {
    Some((*value.last_chunk()?, value.len(), key))
}

impl<'a> Candidates<'a> {
    /// Collects the large, incompressible values that are not in a segment yet. A checkpoint looks
    /// for them in the WAL, to avoid writing them twice.
    pub(super) fn of(view: &'a HistoryView) -> Self {
        let mut all = Self::default();
        for (chunk, len) in view.chunks() {
            let Records::Unflushed(slots) = &chunk.records else { continue };
            for record in (0..len).map(|slot| filled(slots, slot)) {
                if is_linkable(&record.bytes)
                    && let Some(value) = record::value_span(&record.bytes)
                {
                    all.insert(Candidate {
                        revision: record.revision,
                        record: &record.bytes,
                        value,
                    });
                }
            }
        }
        all
    }

    /// Adds a value to look for in the WAL, unless it is too short for a fingerprint.
    fn insert(&mut self, candidate: Candidate<'a>) {
        let value = &candidate.record[candidate.value.clone()];
        if let Some(key) = record::key(candidate.record).and_then(|key| fingerprint(key, value)) {
            self.bytes += value.len() as u64;
            self.by_fingerprint.entry(key).or_default().push(candidate);
        }
    }

    /// Removes and returns a record with the key and value of `put`, a request in the WAL. Only the
    /// last candidate with its fingerprint is compared; a value that is missed is copied instead.
    fn take(&mut self, put: &PutRequest) -> Option<Candidate<'a>> {
        let similar = self.by_fingerprint.get_mut(&fingerprint(put.key.clone(), &put.value)?)?;
        let found = similar.pop_if(|last| last.record[last.value.clone()] == put.value)?;
        self.bytes -= put.value.len() as u64;
        Some(found)
    }

    /// Hard-links the WAL segment `from` to `to`, if enough of it consists of candidate values.
    /// Returns `None` if not, or after any error; the candidates then remain to be copied.
    pub(super) fn link(
        &mut self,
        fs: &dyn FileSystem,
        log: &dyn SealedLog,
        from: &Path,
        to: &Path,
    ) -> Option<LinkedFile> {
        let is_enough = |bytes: u64, length: u64| bytes * 100 >= length * FILLED_PERCENT_MIN;
        let length = fs.open(from, OpenMode::Read).and_then(|file| file.len()).ok()?;
        if self.bytes == 0 || !is_enough(self.bytes, length) {
            return None;
        }

        // Link first, so that the search reads the file that the segment will refer to.
        fs.link(from, to).ok()?;
        let before = self.bytes;
        let found = self.search(log, to);
        let is_filled = !found.is_empty() && is_enough(before - self.bytes, length);

        let file = if is_filled { open_synced(fs, to) } else { None };
        let Some(file) = file else {
            for (candidate, _) in found {
                self.insert(candidate);
            }
            fs.remove(to).ok();
            return None;
        };

        let links = found.into_iter().map(|(candidate, offset)| ValueLink {
            revision: candidate.revision,
            value: candidate.value,
            offset,
        });
        Some(LinkedFile { file, length, links: links.collect() })
    }

    /// Removes and returns the candidates that are in the WAL segment `path`, with their offsets.
    fn search(&mut self, log: &dyn SealedLog, path: &Path) -> Vec<(Candidate<'a>, u64)> {
        let mut found = Vec::new();
        log.visit_payloads(path, &mut |offset, payload| {
            let Ok(request) = InternalRaftRequest::decode(payload.clone()) else { return };
            let mut visit = |put: &PutRequest| {
                // Decoding does not copy, so the value is a slice of the payload.
                let start = put.value.as_ptr().addr().wrapping_sub(payload.as_ptr().addr());
                if start < payload.len()
                    && let Some(candidate) = self.take(put)
                {
                    found.push((candidate, offset + start as u64));
                }
            };

            if let Some(put) = &request.put {
                visit(put);
            }
            if let Some(txn) = &request.txn {
                visit_puts(txn, &mut visit);
            }
        });
        found
    }
}

/// Opens a newly linked file and syncs it, which makes its link count durable.
fn open_synced(fs: &dyn FileSystem, path: &Path) -> Option<Box<dyn File>> {
    let file = fs.open(path, OpenMode::Read).ok()?;
    file.sync_all().ok()?;
    Some(file)
}

fn visit_puts(txn: &TxnRequest, visit: &mut dyn FnMut(&PutRequest)) {
    for operation in txn.success.iter().chain(&txn.failure) {
        match &operation.request {
            Some(Request::RequestPut(put)) => visit(put),
            Some(Request::RequestTxn(txn)) => visit_puts(txn, visit),
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => {}
        }
    }
}
