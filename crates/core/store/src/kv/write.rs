//! One request that changes the key space: everything in it happens at one main revision.
//!
//! Not here: replies, of which only what they need is kept, where they are wanted (`pending`).

use quoin_api::error::Error;
use quoin_api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};

use super::pending::PendingDelete;
use super::{Failure, Kv, Pending, Reader, Span};
use crate::lease::Leases;
use crate::revision::Revision;
use crate::tally::Operations;

/// Reading this many bytes costs about as much as changing one key.
const BYTES_PER_WORK: usize = 1024;

/// A request in progress.
pub(crate) struct Write<'a> {
    kv: &'a mut Kv,
    leases: &'a mut Leases,
    changes: u32,
    operations: Operations,
}

impl<'a> Write<'a> {
    pub(crate) fn begin(kv: &'a mut Kv, leases: &'a mut Leases) -> Self {
        Self { kv, leases, changes: 0, operations: Operations::default() }
    }

    /// Ends the request: its changes become the newest revision.
    pub(crate) fn finish(self) -> i64 {
        self.kv.tally.note_operations(self.operations);
        self.kv.work += u64::from(self.changes);
        // A request that changed nothing takes no revision. If one member counted it, all later
        // revisions would differ there.
        self.kv.revision += i64::from(self.changes > 0);
        self.kv.revision
    }

    /// Counts reads of this request.
    pub(crate) fn note_ranges(&mut self, ranges: u64) {
        self.operations.ranges += ranges;
    }

    /// Notes reads that came before this request's first operation, as a request of their own.
    pub(crate) fn note_compared(&mut self, ranges: u64) {
        self.kv.tally.note_operations(Operations { ranges, ..Operations::default() });
    }

    /// Counts keys and bytes that this request has read as replay work.
    pub(crate) fn note_work(&mut self, keys: usize, bytes: usize) {
        self.kv.work += (keys + bytes / BYTES_PER_WORK) as u64;
    }

    /// The state as this request has changed it so far.
    pub(crate) fn reader(&self) -> Reader<'_> {
        Reader { revision: self.revision(), ..self.kv.reader() }
    }

    /// The revision in the header of a response inside this request.
    pub(crate) fn revision(&self) -> i64 {
        self.kv.revision + i64::from(self.changes > 0)
    }

    /// Whether a put may be carried out: the lease it names exists, and so does the key if the put
    /// wants to keep something of it.
    pub(crate) fn check_put(&self, request: &PutRequest) -> Result<(), Error> {
        if request.lease != 0 && !self.leases.contains(request.lease) {
            return Err(Error::LeaseNotFound);
        }
        // Only a request that keeps something needs the key to exist. Others create it.
        let keeps = request.ignore_value || request.ignore_lease;
        if keeps && !self.kv.index.find(&request.key).is_some_and(|slot| slot.is_live()) {
            return Err(Error::KeyNotFound);
        }
        Ok(())
    }

    /// Takes part of a range, which reads what this request has changed so far.
    pub(crate) fn range(
        &mut self,
        request: &RangeRequest,
        is_wanted: bool,
    ) -> Result<Pending, Failure> {
        self.note_ranges(1);
        self.reader().check_range(request)?;
        Ok(if is_wanted { self.reader().pending_range(request) } else { Pending::Nothing })
    }

    /// Carries out a put that was checked.
    pub(crate) fn put(
        &mut self,
        request: &PutRequest,
        is_wanted: bool,
    ) -> Result<Pending, Failure> {
        let reads = request.prev_kv || request.ignore_value || request.ignore_lease;
        self.note_ranges(u64::from(reads));
        // A plain put needs nothing of the former pair: the index alone knows creation and version.
        let before = match reads {
            true => self.reader().live(Span::Key(&request.key)).next().map(|slot| slot.latest()),
            false => None,
        };
        // The value is copied into the new record. Each revision has its whole pair in the history,
        // and the hash of the store covers it there.
        let kept = match before.as_ref().filter(|_| request.ignore_value) {
            Some(before) => Some(self.reader().pair(before.modified)?.value),
            None => None,
        };
        self.note_work(0, kept.as_ref().map_or(0, |value| value.len()));
        let lease = match request.ignore_lease {
            true => before.as_ref().map_or(0, |before| before.lease),
            false => request.lease,
        };
        self.put_pair(&request.key, kept.as_ref().unwrap_or(&request.value), lease);
        if !is_wanted {
            return Ok(Pending::Nothing);
        }
        let previous = before.filter(|_| request.prev_kv).map(|before| before.modified);
        Ok(Pending::Put { revision: self.revision(), previous })
    }

    /// Deletes the keys that a request names, in ascending order.
    pub(crate) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        is_wanted: bool,
    ) -> Pending {
        let span = Span::new(&request.key, &request.range_end);
        self.note_ranges(u64::from(request.prev_kv));
        self.operations.deletes += 1;
        let is_previous_wanted = is_wanted && request.prev_kv;
        // Taken before the first deletion, while the index still has the keys. It costs a pointer.
        let before = is_previous_wanted.then(|| (self.kv.index.clone(), request.clone()));
        // All names first, because deleting changes the index that is walked. They ascend, which
        // gives the deletions the same sub revisions on every member.
        let keys = self.reader().keys(span);
        keys.iter().for_each(|key| self.delete(key));
        if !is_wanted {
            return Pending::Nothing;
        }
        let deleted = i64::try_from(keys.len()).expect("there are fewer keys than bytes");
        Pending::Delete(Box::new(PendingDelete { revision: self.revision(), deleted, before }))
    }

    /// Deletes one key if it is live.
    pub(crate) fn delete_key(&mut self, key: &[u8]) {
        self.operations.deletes += 1;
        if self.kv.index.find(key).is_some_and(|slot| slot.is_live()) {
            self.delete(key);
        }
    }

    fn put_pair(&mut self, key: &[u8], value: &[u8], lease: i64) {
        self.operations.puts += 1;
        self.operations.put_bytes += (key.len() + value.len()) as u64;
        let revision = self.next_revision();
        // The index comes before the history, since it knows the creation and the version that the
        // record must have.
        let (old, latest) = self.kv.index.put(key, revision, lease);
        self.kv.sums.replace(old.compared(), latest.compared());
        let numbers = [latest.created, revision.main, latest.version, lease];
        let record = self.kv.records.put(key, numbers, value);
        self.kv.history.append(revision, false, record);
        // A put that stays on its lease leaves the tree of the lease alone, which is the usual case
        // of a client that renews what it says.
        if old.lease != lease {
            if old.lease != 0 {
                self.leases.detach(old.lease, key);
            }
            if lease != 0 {
                self.leases.attach(lease, key);
            }
        }
    }

    fn delete(&mut self, key: &[u8]) {
        let revision = self.next_revision();
        let (old, latest) = self.kv.index.upsert(key, |state| {
            let old = state.latest;
            state.delete(revision);
            (old, state.latest)
        });
        self.kv.sums.replace(old.compared(), latest.compared());
        let record = self.kv.records.tombstone(key);
        self.kv.history.append(revision, true, record);
        // The lease may be gone by now, because revoking removes it before its keys.
        if old.lease != 0 {
            self.leases.detach(old.lease, key);
        }
    }

    fn next_revision(&mut self) -> Revision {
        let revision = Revision { main: self.kv.revision + 1, sub: self.changes };
        self.changes = self.changes.checked_add(1).expect("a request has fewer changes than 2^32");
        revision
    }
}
