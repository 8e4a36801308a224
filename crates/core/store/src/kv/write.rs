//! A write transaction on the key space. All of its changes share one main revision.
//!
//! See `pending` for how responses are built.

use quoin_api::error::Error;
use quoin_api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};

use super::pending::PendingDelete;
use super::{KeySpan, Kv, KvError, KvReader, PendingOp};
use crate::lease::Leases;
use crate::revision::{Revision, next_main};
use crate::tally::OperationCounts;

/// Bytes read per unit of replay work. Reading this much costs about the same as changing one key.
const BYTES_PER_WORK: usize = 1024;

/// An in-progress write request on the key space.
pub(crate) struct WriteTxn<'a> {
    kv: &'a mut Kv,
    leases: &'a mut Leases,
    changes: u32,
    operations: OperationCounts,
}

impl<'a> WriteTxn<'a> {
    pub(crate) fn begin(kv: &'a mut Kv, leases: &'a mut Leases) -> Self {
        Self { kv, leases, changes: 0, operations: OperationCounts::default() }
    }

    /// Completes the request and returns the store's revision, which advances if any key changed.
    pub(crate) fn finish(self) -> i64 {
        self.kv.tally.note_operations(self.operations);
        self.kv.work += u64::from(self.changes);
        // A request that changed nothing must not consume a revision. Every member has to follow
        // this rule, or all later revisions would diverge.
        self.kv.revision = self.revision();
        self.kv.revision
    }

    /// Adds `ranges` reads to this request's metrics.
    pub(crate) fn note_ranges(&mut self, ranges: u64) {
        self.operations.ranges += ranges;
    }

    /// Records the reads made by a transaction's comparisons, which metrics count as a separate
    /// request.
    pub(crate) fn note_compared(&mut self, ranges: u64) {
        self.kv.tally.note_operations(OperationCounts { ranges, ..OperationCounts::default() });
    }

    /// Adds the keys and bytes that this request read to the estimated cost of replaying the log,
    /// which triggers checkpoints.
    pub(crate) fn note_work(&mut self, keys: usize, bytes: usize) {
        self.kv.work += (keys + bytes / BYTES_PER_WORK) as u64;
    }

    /// Returns a reader that sees this request's changes so far.
    pub(crate) fn reader(&self) -> KvReader<'_> {
        KvReader { revision: self.revision(), ..self.kv.reader() }
    }

    /// Returns the revision for the response header of an operation at this point in the request.
    pub(crate) fn revision(&self) -> i64 {
        if self.changes > 0 { next_main(self.kv.revision) } else { self.kv.revision }
    }

    /// Validates a put: its lease must exist, and so must the key if `ignore_value` or
    /// `ignore_lease` is set.
    pub(crate) fn check_put(&self, request: &PutRequest) -> Result<(), Error> {
        if request.lease != 0 && !self.leases.contains(request.lease) {
            return Err(Error::LeaseNotFound);
        }

        let needs_key = request.ignore_value || request.ignore_lease;
        if needs_key && !self.kv.index.find(&request.key).is_some_and(|slot| slot.is_live()) {
            return Err(Error::KeyNotFound);
        }
        Ok(())
    }

    /// Validates a range inside a write transaction and, if `needs_response` is set, captures the
    /// state for its response. The range sees the request's earlier changes.
    pub(crate) fn range(
        &mut self,
        request: &RangeRequest,
        needs_response: bool,
    ) -> Result<PendingOp, KvError> {
        self.note_ranges(1);

        // etcd 3.4 proposes and applies a transaction with an unknown sort order. Only building the
        // response may fail for that, or the later operations would be skipped.
        self.reader().resolve(request.revision)?;
        Ok(if needs_response { self.reader().pending_range(request) } else { PendingOp::Nothing })
    }

    /// Executes a put, which must already have been validated.
    pub(crate) fn put(
        &mut self,
        request: &PutRequest,
        needs_response: bool,
    ) -> Result<PendingOp, KvError> {
        debug_assert!(
            request.lease == 0 || self.leases.contains(request.lease),
            "a validated put names an existing lease"
        );

        // A plain put does not need the previous key-value pair: the index has the create revision
        // and version.
        let mut before = None;
        if request.prev_kv || request.ignore_value || request.ignore_lease {
            self.note_ranges(1);
            before =
                self.reader().live(KeySpan::Key(&request.key)).next().map(|slot| slot.latest());
        }

        // Copy the existing value into the new record. Every revision stores its full key-value
        // pair, which the KV hash covers.
        let mut kept_value = None;
        if request.ignore_value
            && let Some(before) = &before
        {
            let value = self.reader().pair(before.modified)?.value;
            self.note_work(0, value.len());
            kept_value = Some(value);
        }

        let lease = if request.ignore_lease {
            before.map_or(0, |before| before.lease)
        } else {
            request.lease
        };
        self.put_pair(&request.key, kept_value.as_ref().unwrap_or(&request.value), lease);

        if !needs_response {
            return Ok(PendingOp::Nothing);
        }
        let previous = if request.prev_kv { before.map(|before| before.modified) } else { None };
        Ok(PendingOp::Put { revision: self.revision(), previous })
    }

    /// Deletes the keys in the request's range, in ascending order.
    pub(crate) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        needs_response: bool,
    ) -> PendingOp {
        let span = KeySpan::new(&request.key, &request.range_end);
        if request.prev_kv {
            self.note_ranges(1);
        }
        self.operations.deletes += 1;

        let needs_prev_kvs = needs_response && request.prev_kv;
        // Capture the index before the keys are deleted. Cloning it copies only a pointer.
        let before =
            if needs_prev_kvs { Some((self.kv.index.clone(), request.clone())) } else { None };

        // Collect the keys first, because deleting modifies the index. Ascending order gives the
        // deletions the same sub revisions on every member.
        let keys = self.reader().keys(span);
        for key in &keys {
            self.delete(key);
        }

        if !needs_response {
            return PendingOp::Nothing;
        }
        let deleted = i64::try_from(keys.len()).expect("the key count fits in an i64");
        PendingOp::Delete(Box::new(PendingDelete { revision: self.revision(), deleted, before }))
    }

    /// Deletes `key` if it exists.
    pub(crate) fn delete_key(&mut self, key: &[u8]) {
        self.operations.deletes += 1;
        if self.kv.index.find(key).is_some_and(|slot| slot.is_live()) {
            self.delete(key);
        }
    }

    /// Writes `key` at the next sub revision, and updates the state hash (`sums`) and the key's
    /// lease attachment. A `lease` of 0 means none.
    fn put_pair(&mut self, key: &[u8], value: &[u8], lease: i64) {
        self.operations.puts += 1;
        self.operations.put_bytes += (key.len() + value.len()) as u64;

        let revision = self.next_revision();
        // Update the index first, because it computes the create revision and version for the
        // record.
        let (old, latest) = self.kv.index.put(key, revision, lease);
        self.kv.sums.replace(old.hash_input(), latest.hash_input());

        let numbers = [latest.created, revision.main, latest.version, lease];
        let record = self.kv.records.put(key, numbers, value);
        self.kv.history.append(revision, false, record);

        // Skip the lease update in the common case that a client rewrites a key under the same
        // lease.
        if old.lease != lease {
            if old.lease != 0 {
                self.leases.detach(old.lease, key);
            }
            if lease != 0 {
                self.leases.attach(lease, key);
            }
        }
    }

    /// Writes a tombstone for a live key at the next sub revision, updates the state hash (`sums`)
    /// and detaches the key from its lease.
    fn delete(&mut self, key: &[u8]) {
        let revision = self.next_revision();
        let (old, latest) = self.kv.index.upsert(key, |state| {
            let old = state.latest;
            state.delete(revision);
            (old, state.latest)
        });
        debug_assert!(old.is_live(), "only a live key is deleted");
        self.kv.sums.replace(old.hash_input(), latest.hash_input());

        let record = self.kv.records.tombstone(key);
        self.kv.history.append(revision, true, record);

        // The lease may no longer exist, because a revoke removes the lease before deleting its
        // keys.
        if old.lease != 0 {
            self.leases.detach(old.lease, key);
        }
    }

    fn next_revision(&mut self) -> Revision {
        let revision = Revision { main: next_main(self.kv.revision), sub: self.changes };
        self.changes = self.changes.checked_add(1).expect("a request has fewer than 2^32 changes");
        revision
    }
}
