//! Immutable views of the store, for readers.
//!
//! A view consists of a few pointers. It is unaffected by later writes and keeps the data that it
//! references alive. Responses share the stored bytes instead of copying them.

use std::sync::Arc;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{AlarmMember, RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quoin_api::history::HistoryId;
use quoin_api::mvccpb::KeyValue;

use crate::AppliedEntry;
use crate::alarm::Alarms;
use crate::auth::{Auth, PermissionChecker, RequestUser};
use crate::file_error::CheckpointError;
use crate::history::HistoryView;
use crate::index::KeyIndex;
use crate::kv::{
    self, BudgetedReadError, KeySpan, KvError, KvReader, PlannedResponse, RangeRead, ReadBudget,
    RecordSource,
};
use crate::lease::{Lease, Leases};
use crate::membership::Membership;
use crate::record::{self, Record};
use crate::revision::Revision;
use crate::state_hash::{self, KeySums, NonKeyState, StatePoint};
use crate::v2::V2View;

mod browse;
mod hash;
mod retained;
mod usage;

pub use browse::{KeyStatus, RangeSummary};
pub use hash::{CompactionHash, HashKv};
pub(crate) use retained::KeptRevisions;
pub use usage::RangeUsage;

/// An immutable view of the store after one log entry. Cloning copies only pointers.
#[derive(Clone)]
pub struct View {
    pub(crate) index: KeyIndex,
    pub(crate) history: HistoryView,
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    pub(crate) size: usize,
    pub(crate) has_garbage: bool,
    pub(crate) leases: Leases,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) v2: V2View,
    pub(crate) applied: AppliedEntry,
    pub(crate) history_id: HistoryId,
    pub(crate) sums: KeySums,
    pub(crate) installed_at: u64,
}

/// A put or deletion of a key, as read from the history.
#[derive(Clone, Debug, PartialEq)]
pub struct HistoryEvent {
    /// The revision of the change.
    pub revision: Revision,
    /// Whether the key was deleted.
    pub is_delete: bool,
    /// The stored key-value pair. For a deletion, only the key and the mod revision are set.
    pub pair: KeyValue,
}

impl View {
    /// Returns the view of the v2 API store.
    pub fn v2(&self) -> &V2View {
        &self.v2
    }

    /// Returns the current revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the revision of the last compaction, or -1 if there was none.
    pub fn compact_revision(&self) -> i64 {
        self.compacted
    }

    /// Returns the last applied entry.
    pub fn applied(&self) -> AppliedEntry {
        self.applied
    }

    /// Returns whether this member reached this state from the one at `index` only by applying
    /// entries. A snapshot from the leader may have another record for the same revision.
    pub fn continues(&self, index: u64) -> bool {
        (self.installed_at..=self.applied.index).contains(&index)
    }

    /// Returns the ID of the founding, restore or forced start that this state descends from. It is
    /// unknown before the first entry, because an empty state can join any history.
    pub fn history_id(&self) -> HistoryId {
        if self.applied.index == 0 { HistoryId::UNKNOWN } else { self.history_id }
    }

    /// Returns the state hash, which is equal on all members at the same applied index.
    pub fn state_point(&self) -> StatePoint {
        let rest = NonKeyState {
            revision: self.revision,
            leases: self.leases.sum(),
            alarms: &self.alarms,
            auth: &self.auth,
            membership: &self.membership,
            v2: self.v2.hash(),
        };
        state_hash::point(self.applied.index, self.sums, &rest)
    }

    /// Returns the data size in bytes: all records not yet garbage collected, the v2 store and the
    /// leases.
    pub fn size(&self) -> usize {
        self.size + self.lease_bytes()
    }

    /// Returns the part of [`Self::size`] that the leases account for.
    pub fn lease_bytes(&self) -> usize {
        /// As in etcd's quota check.
        const LEASE_BYTES: usize = 64;
        self.leases.len() * LEASE_BYTES
    }

    /// Returns the size in bytes of the cache of flushed records, which
    /// [`Store::set_memory_budget`](crate::Store::set_memory_budget) limits.
    pub fn cached_bytes(&self) -> usize {
        self.history.cached_bytes()
    }

    /// Returns whether garbage collection after a compaction is still in progress.
    pub fn has_garbage(&self) -> bool {
        self.has_garbage
    }

    /// Returns whether any member's NOSPACE alarm is active.
    pub fn has_no_space_alarm(&self) -> bool {
        self.alarms.no_space()
    }

    /// Returns the number of live keys.
    pub fn keys(&self) -> usize {
        self.index.count().live
    }

    /// Executes a validated range request. Only the revision is set in the response header.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.reader().range(request).map_err(KvError::into_error)
    }

    /// Executes a range request, or returns `None` if that would exceed `budget`.
    pub fn range_within(
        &self,
        request: &RangeRequest,
        budget: &mut ReadBudget,
    ) -> Result<Option<RangeResponse>, Error> {
        none_if_over_budget(self.reader().range_within(request, budget))
    }

    /// Executes a range request, or returns `None` if selecting its keys would exceed `budget`.
    /// Returns only the selected keys if their values exceed the byte budget, or if there are so
    /// many that the records are better sent without decoding.
    pub fn range_or_plan(
        &self,
        request: &RangeRequest,
        budget: &mut ReadBudget,
    ) -> Result<Option<RangeRead>, Error> {
        const DECODED_MAX: usize = 64;
        none_if_over_budget(self.reader().range_or_plan(request, DECODED_MAX, budget))
    }

    /// Selects the keys of a range of any size, without reading their values.
    pub fn plan_range(&self, request: &RangeRequest) -> Result<PlannedResponse, Error> {
        let planned = self.reader().pending_range(request).planned(&self.stored())?;
        Ok(planned.expect("a range has a response"))
    }

    /// Evaluates a read-only transaction of any size and selects its keys, whose values are read
    /// while the response is sent. Also returns the number of comparisons and ranges, for metrics.
    pub fn plan_txn(&self, request: &TxnRequest) -> Result<(PlannedResponse, u64), Error> {
        let mut budget = ReadBudget::UNLIMITED;
        let compared = none_if_over_budget(kv::plan_readonly(self.reader(), request, &mut budget))?;
        let (pending, ranges) = compared.expect("an unlimited budget cannot be exceeded");
        let planned = pending.planned(&self.stored())?;
        Ok((planned.expect("a transaction has a response"), ranges))
    }

    /// Returns the first page of an unsorted, unfiltered range: as many keys as fit in `bytes_max`
    /// bytes, but at least one. Does not set `count`. Returns `None` if the read would exceed
    /// `budget`.
    pub fn range_page_within(
        &self,
        request: &RangeRequest,
        bytes_max: usize,
        budget: &mut ReadBudget,
    ) -> Result<Option<RangeResponse>, Error> {
        none_if_over_budget(self.reader().page_within(request, bytes_max, budget))
    }

    /// Estimates the memory, in bytes, needed to plan a range response. Uses the index and record
    /// lengths, and takes time proportional to the number of keys.
    pub fn range_bytes(&self, request: &RangeRequest) -> Result<usize, Error> {
        self.reader().range_bytes(request).map_err(KvError::into_error)
    }

    /// Executes a read-only transaction (see [`is_txn_readonly`](crate::is_txn_readonly)) and
    /// rejects one that writes. Only the revision is set in the response header.
    pub fn txn_readonly(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        let mut budget = ReadBudget::UNLIMITED;
        // With an unlimited budget, the response is always `Some`.
        let response = self.txn_within(request, &mut budget)?;
        Ok(response.map(|(response, _)| response).unwrap_or_default())
    }

    /// Executes a read-only transaction, or returns `None` if it would exceed `budget`. Returns the
    /// response and, for metrics, the number of comparisons and ranges.
    pub fn txn_within(
        &self,
        request: &TxnRequest,
        budget: &mut ReadBudget,
    ) -> Result<Option<(TxnResponse, u64)>, Error> {
        // Comparisons and ranges share one budget. Otherwise a transaction could read twice as much
        // as a range.
        let planned = none_if_over_budget(kv::plan_readonly(self.reader(), request, budget))?;
        let Some((pending, ranges)) = planned else { return Ok(None) };

        let response = none_if_over_budget(pending.response(&self.stored(), budget))?;
        Ok(match response {
            Some(Some(Response::ResponseTxn(response))) => Some((response, ranges)),
            Some(_) | None => None,
        })
    }

    /// Estimates the memory, in bytes, needed to plan the response to a read-only transaction.
    pub fn txn_bytes(&self, request: &TxnRequest) -> Result<usize, Error> {
        let mut budget = ReadBudget::UNLIMITED;
        let planned = none_if_over_budget(kv::plan_readonly(self.reader(), request, &mut budget))?;
        let Some((pending, _)) = planned else { return Ok(0) };
        pending.bytes(&self.stored()).map_err(KvError::into_error)
    }

    /// Returns the key-value pair of `key` at main revision `at`, which must not precede the
    /// compacted revision. An error means that the stored record is unreadable or corrupt.
    pub fn value_at(&self, key: &[u8], at: i64) -> Result<Option<KeyValue>, Error> {
        let reader = self.reader();
        let Some(found) = reader.found(KeySpan::Key(key), at).next() else { return Ok(None) };
        let pair = reader.pair(found.revision).map_err(|_| Error::Corrupt)?;
        Ok(Some(pair))
    }

    /// Returns the events from main revision `from` on, or an error if `from` is compacted. An
    /// error item means that a stored record is unreadable or corrupt.
    pub fn events_from(
        &self,
        from: i64,
    ) -> Result<impl Iterator<Item = Result<HistoryEvent, Error>> + '_, Error> {
        self.events_at(Revision::first_of(from))
    }

    /// Returns the events from `from` on, which may be in the middle of a main revision.
    pub(crate) fn events_at(
        &self,
        from: Revision,
    ) -> Result<impl Iterator<Item = Result<HistoryEvent, Error>> + '_, Error> {
        // All events at the compacted revision, including deletions, are still available, so a
        // watch may start exactly there.
        if from.main < self.compacted {
            return Err(Error::Compacted);
        }

        Ok(self.history.iter_from(from).map(event_of))
    }

    /// Returns the events at `revisions`, none of which may precede the compacted revision.
    pub(crate) fn listed_events<'a>(
        &'a self,
        revisions: &'a [Revision],
    ) -> impl Iterator<Item = Result<HistoryEvent, Error>> + 'a {
        assert!(
            revisions.first().is_none_or(|first| first.main >= self.compacted),
            "a compacted event is never skipped"
        );
        self.history.iter_listed(revisions).map(event_of)
    }

    /// Returns the lease with the given ID, if it exists.
    pub fn lease(&self, id: i64) -> Option<Lease> {
        self.leases.get(id)
    }

    /// Returns all leases in ascending ID order.
    pub fn leases(&self) -> impl Iterator<Item = Lease> + '_ {
        self.leases.iter_from(i64::MIN)
    }

    /// Returns the number of leases.
    pub fn lease_count(&self) -> usize {
        self.leases.len()
    }

    /// Returns the active alarms of one type, or all alarms if `kind` is `AlarmType::None`.
    pub fn alarms(&self, kind: quoin_api::etcdserverpb::AlarmType) -> Vec<AlarmMember> {
        self.alarms.of_kind(kind as i32)
    }

    /// Returns the users, roles and permissions.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Returns a permission checker for `user` in this view.
    pub fn access<'a>(&'a self, user: &'a RequestUser) -> PermissionChecker<'a> {
        PermissionChecker::new(&self.auth, &self.leases, user)
    }

    /// Returns the cluster membership.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns the history from which a deferred response reads its records.
    fn stored(&self) -> RecordSource {
        RecordSource { history: self.history.clone(), compacted: self.compacted }
    }

    pub(crate) fn reader(&self) -> KvReader<'_> {
        KvReader {
            index: &self.index,
            history: &self.history,
            revision: self.revision,
            compacted: self.compacted,
        }
    }
}

/// Decodes a record of the history.
fn event_of(record: Result<Record, CheckpointError>) -> Result<HistoryEvent, Error> {
    let record = record.map_err(|_| Error::Corrupt)?;
    let mut pair = record::decode(&record.bytes).ok_or(Error::Corrupt)?;
    // As in etcd, a tombstone record contains only the key, so set the event's mod revision here.
    if record.tombstone {
        pair.mod_revision = record.revision.main;
    }
    Ok(HistoryEvent { revision: record.revision, is_delete: record.tombstone, pair })
}

/// Maps an exceeded read budget to `Ok(None)`, and other failures to client errors.
fn none_if_over_budget<T>(read: Result<T, BudgetedReadError>) -> Result<Option<T>, Error> {
    match read {
        Ok(read) => Ok(Some(read)),
        Err(BudgetedReadError::OverBudget) => Ok(None),
        Err(BudgetedReadError::Failed(failure)) => Err(failure.into_error()),
    }
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("applied", &self.applied).finish_non_exhaustive()
    }
}
