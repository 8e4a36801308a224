//! Selects the keys of a range response: filtering, sorting and limiting.
//!
//! The index has the revisions, version and lease of every key that has not changed since the read
//! revision. For other keys, and to sort by value, records are read in batches.
//!
//! Invariants:
//! - A key that is not in the response has its record read only to sort by value, or to get its
//!   version or create revision if the key changed after the read revision.
//! - At most twice the limit plus [`PRUNE_SLACK`] keys are held at once.

use std::cmp::Ordering;

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::encoded_len_varint;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::RangeRequest;
use quoin_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quoin_api::mvccpb::KeyValue;

use super::budget::{BudgetedReadError, ReadBudget};
use super::reader::{KvReader, VisibleKey, read_pairs};
use super::{BATCH_BYTES, BATCH_KEYS};
use crate::history::{HistoryView, RecordPosition};
use crate::revision::Revision;

/// Number of candidates, in addition to twice the limit, to accumulate before sorting and
/// truncating to the limit.
const PRUNE_SLACK: usize = 64;
/// Upper bound on the encoded size of a key's numeric fields in a keys-only response.
const METADATA_BYTES: usize = 48;

/// The sort target and direction of a range request.
#[derive(Clone, Copy)]
pub(super) struct RangeOrder {
    target: SortTarget,
    order: SortOrder,
}

impl RangeOrder {
    /// Parses the request's sort options. A target other than the key sorts ascending if no order
    /// is given.
    pub(super) fn of(request: &RangeRequest) -> Result<Self, Error> {
        let order = SortOrder::try_from(request.sort_order);
        let target = SortTarget::try_from(request.sort_target);
        match (target, order) {
            (Ok(target), Ok(SortOrder::None)) if target != SortTarget::Key => {
                Ok(Self { target, order: SortOrder::Ascend })
            }
            (Ok(target), Ok(order)) => Ok(Self { target, order }),
            (Err(_), _) | (_, Err(_)) => Err(Error::InvalidSortOption),
        }
    }

    pub(super) fn is_descending_by_key(self) -> bool {
        self.target == SortTarget::Key && self.order == SortOrder::Descend
    }

    fn is_ascending_by_key(self) -> bool {
        self.target == SortTarget::Key && self.order != SortOrder::Descend
    }

    fn is_by_value(self) -> bool {
        self.target == SortTarget::Value
    }

    /// Compares two candidates. Ties keep key order; etcd guarantees no order for them.
    fn compare(self, left: &RangeCandidate<'_>, right: &RangeCandidate<'_>) -> Ordering {
        let by_target = match self.target {
            SortTarget::Key => left.position.cmp(&right.position),
            SortTarget::Version | SortTarget::Create | SortTarget::Mod => {
                left.number.cmp(&right.number)
            }
            SortTarget::Value => left.value().cmp(right.value()),
        };

        let ordering = match self.order {
            SortOrder::None | SortOrder::Ascend => by_target,
            SortOrder::Descend => by_target.reverse(),
        };
        ordering.then(left.position.cmp(&right.position))
    }
}

/// A candidate key for the response.
struct RangeCandidate<'a> {
    found: VisibleKey<'a>,
    /// The key's position in the scan, which is in ascending key order.
    position: usize,
    /// The sort key when sorting by version, create revision or mod revision; otherwise 0.
    number: i64,
    /// The key-value pair. Set only when sorting by value.
    pair: Option<KeyValue>,
}

impl RangeCandidate<'_> {
    /// Returns the value to sort by. It is loaded only when the sort target is the value.
    fn value(&self) -> &[u8] {
        self.pair.as_ref().map_or(&[], |pair| &pair.value)
    }
}

/// The keys selected for a response.
#[derive(Debug)]
pub(super) enum SelectedKeys {
    /// Decoded key-value pairs.
    Pairs(Vec<KeyValue>),
    /// Positions of records to return unmodified. Their bytes have not yet been charged to the
    /// budget.
    Located(Vec<RecordPosition>),
}

impl SelectedKeys {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Pairs(pairs) => pairs.len(),
            Self::Located(located) => located.len(),
        }
    }

    /// Returns the size of the pairs in an encoded response.
    pub(super) fn encoded_bytes(&self) -> usize {
        match self {
            Self::Pairs(pairs) => pairs.iter().map(|pair| pair_bytes(pair.encoded_len())).sum(),
            Self::Located(located) => located.iter().map(|at| pair_bytes(at.bytes)).sum(),
        }
    }

    /// Returns the decoded pairs. Records are charged before any is read, because an over-budget
    /// read restarts on a worker thread and would waste the I/O.
    pub(super) fn read(
        self,
        history: &HistoryView,
        budget: &mut ReadBudget,
    ) -> Result<Vec<KeyValue>, BudgetedReadError> {
        match self {
            Self::Pairs(pairs) => Ok(pairs),
            Self::Located(ref located) => {
                budget.charge_bytes(self.encoded_bytes())?;
                Ok(read_pairs(history, located)?)
            }
        }
    }
}

/// Filters, sorts and limits the keys of a range as they are scanned.
pub(super) struct KeySelector<'a, 'b> {
    reader: KvReader<'a>,
    request: &'a RangeRequest,
    order: RangeOrder,
    limit: Option<usize>,
    budget: &'b mut ReadBudget,
    /// Whether filtering or sorting may require reading records.
    reads: bool,
    /// Keys waiting for the next batched record read, in scan order.
    batch: Vec<VisibleKey<'a>>,
    batch_bytes: usize,
    /// Number of keys checked against the filters; `passed` counts those that matched.
    seen: usize,
    passed: usize,
    kept: Vec<RangeCandidate<'a>>,
    /// Used instead of `kept` when the response has full key-value pairs in ascending key order.
    in_order: Vec<Revision>,
    /// `Some` if only the response size is being estimated. Holds the size of the selected keys
    /// that are not in `kept`.
    measured: Option<usize>,
}

impl<'a, 'b> KeySelector<'a, 'b> {
    /// Creates a selector that filters, sorts and limits the keys of `request` as they are scanned.
    pub(super) fn new(
        reader: KvReader<'a>,
        request: &'a RangeRequest,
        order: RangeOrder,
        budget: &'b mut ReadBudget,
    ) -> Self {
        // If a key changed after the read revision, the index has the revision of its visible
        // change but not its create revision or version. Those must be read from the record.
        let filters_by_creation =
            request.min_create_revision != 0 || request.max_create_revision != 0;
        let reads = filters_by_creation
            || match order.target {
                SortTarget::Version | SortTarget::Create | SortTarget::Value => true,
                SortTarget::Key | SortTarget::Mod => false,
            };

        Self {
            reader,
            request,
            order,
            limit: limit_of(request),
            budget,
            reads,
            batch: Vec::new(),
            batch_bytes: 0,
            seen: 0,
            passed: 0,
            kept: Vec::new(),
            in_order: Vec::new(),
            measured: None,
        }
    }

    /// Creates a selector that only estimates the memory that the selection needs.
    pub(super) fn measuring(
        reader: KvReader<'a>,
        request: &'a RangeRequest,
        order: RangeOrder,
        budget: &'b mut ReadBudget,
    ) -> Self {
        Self { measured: Some(0), ..Self::new(reader, request, order, budget) }
    }

    pub(super) fn order(&self) -> RangeOrder {
        self.order
    }

    /// Charges the budget for a key that is counted but not returned.
    pub(super) fn charge_skipped_key(&mut self) -> Result<(), BudgetedReadError> {
        self.budget.charge_keys(1)
    }

    /// Adds the next scanned key as a candidate. `found` is `None` if the key is not visible at the
    /// read revision.
    pub(super) fn offer(&mut self, found: Option<VisibleKey<'a>>) -> Result<(), BudgetedReadError> {
        // Charge invisible keys too, since they cost as much to scan.
        self.budget.charge_keys(1)?;
        let Some(found) = found else { return Ok(()) };
        if !self.reads {
            self.filter_key(found, None);
            return Ok(());
        }

        // Keys that need no record read also go through the batch, to preserve scan order.
        if self.needs_record(&found) {
            let bytes = self.reader.history.locate(found.revision).bytes;
            self.budget.charge_bytes(pair_bytes(bytes))?;
            self.batch_bytes += bytes;
        }
        self.batch.push(found);

        if self.batch.len() >= BATCH_KEYS || self.batch_bytes >= BATCH_BYTES {
            self.filter_batch()?;
        }
        Ok(())
    }

    /// Returns whether the key's record must be read to filter or sort it: to sort by value (unless
    /// only estimating memory), or because the key changed after the read revision.
    fn needs_record(&self, found: &VisibleKey<'a>) -> bool {
        let sorts_by_value = self.order.is_by_value() && self.measured.is_none();
        sorts_by_value || found.latest().is_none()
    }

    /// Reads the records that the buffered keys need in one batch, then filters the keys in order.
    fn filter_batch(&mut self) -> Result<(), BudgetedReadError> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;

        let needed = batch.iter().filter(|found| self.needs_record(found));
        let revisions: Vec<Revision> = needed.map(|found| found.revision).collect();
        let mut pairs = self.reader.pairs(&revisions)?.into_iter();
        for found in batch {
            let pair = if self.needs_record(&found) { pairs.next() } else { None };
            self.filter_key(found, pair);
        }
        debug_assert!(pairs.as_slice().is_empty(), "a record is read only for a key that needs it");
        Ok(())
    }

    /// Applies the request's filters to a key, and keeps the key if it may appear in the response.
    ///
    /// `pair` is the key's record, if it had to be read. If `self.measured` is set, the selector
    /// only estimates memory.
    fn filter_key(&mut self, found: VisibleKey<'a>, pair: Option<KeyValue>) {
        let position = self.seen;
        self.seen += 1;

        let modified = found.revision.main;
        let (created, version) = match (&pair, found.latest()) {
            (Some(pair), _) => (pair.create_revision, pair.version),
            (None, Some(latest)) => (latest.created, latest.version),
            // The request neither filters nor sorts by these fields.
            (None, None) => (0, 0),
        };
        if !passes(self.request, modified, created) {
            return;
        }

        // Count before applying the limit, because `more` reports whether the limit excluded any
        // key.
        self.passed += 1;
        let is_in_order = self.order.is_ascending_by_key();
        // Keys arrive in response order, so no key past the limit can displace an earlier one.
        if is_in_order && self.limit.is_some_and(|limit| self.passed > limit) {
            return;
        }

        if is_in_order && !self.request.keys_only && self.measured.is_none() {
            self.in_order.push(found.revision);
            return;
        }

        // A key that no later key can displace is counted at once. So is every value to sort by.
        if let Some(measured) = self.measured
            && (is_in_order || self.limit.is_none() || self.order.is_by_value())
        {
            self.measured = Some(measured.saturating_add(self.planned_bytes_of(&found)));
            return;
        }

        let number = match self.order.target {
            SortTarget::Version => version,
            SortTarget::Create => created,
            SortTarget::Mod => modified,
            SortTarget::Key | SortTarget::Value => 0,
        };
        let pair = if self.order.is_by_value() { pair } else { None };
        self.kept.push(RangeCandidate { found, position, number, pair });
        debug_assert!(
            self.limit.is_none_or(
                |limit| self.kept.len().saturating_sub(PRUNE_SLACK) <= limit.saturating_mul(2)
            ),
            "at most twice the limit plus `PRUNE_SLACK` keys are held"
        );

        // Pruning periodically keeps the amortized sort cost low and memory proportional to the
        // limit, regardless of the range size.
        if let Some(limit) = self.limit
            && self.kept.len() >= limit.saturating_mul(2).saturating_add(PRUNE_SLACK)
        {
            self.sort_and_truncate();
        }
    }

    /// Sorts the candidates and truncates them to the limit.
    fn sort_and_truncate(&mut self) {
        let order = self.order;
        if !order.is_ascending_by_key() {
            // An unstable sort is sufficient, because `position` breaks all ties.
            self.kept.sort_unstable_by(|left, right| order.compare(left, right));
        }
        if let Some(limit) = self.limit {
            self.kept.truncate(limit);
        }
    }

    /// Finishes a selector created by `measuring`. Returns the estimated memory, in bytes, needed
    /// to select the keys of the response.
    pub(super) fn measured(mut self) -> Result<usize, BudgetedReadError> {
        self.filter_batch()?;
        self.sort_and_truncate();
        let kept = self.kept.iter().map(|pick| self.planned_bytes_of(&pick.found));
        Ok(kept.fold(self.measured.unwrap_or(0), usize::saturating_add))
    }

    /// Returns the memory, in bytes, that one key adds while the response is planned.
    ///
    /// Keys-only and value-sorted ranges hold decoded pairs. Others hold only the record's position
    /// and what orders it, because their values are read while the response is sent.
    fn planned_bytes_of(&self, found: &VisibleKey<'a>) -> usize {
        if self.request.keys_only || self.order.is_by_value() {
            self.bytes_of(found)
        } else if self.order.is_ascending_by_key() {
            size_of::<Revision>() + size_of::<RecordPosition>()
        } else {
            size_of::<RangeCandidate<'_>>() + size_of::<RecordPosition>()
        }
    }

    /// Returns the memory, in bytes, that one key adds to a decoded response.
    pub(super) fn bytes_of(&self, found: &VisibleKey<'a>) -> usize {
        let bytes = if self.request.keys_only && !self.order.is_by_value() {
            found.key_bytes() + METADATA_BYTES
        } else {
            self.reader.history.locate(found.revision).bytes
        };
        pair_bytes(bytes) + size_of::<KeyValue>()
    }

    /// Returns the selected keys in response order, and whether the limit excluded any.
    pub(super) fn finish(mut self) -> Result<(SelectedKeys, bool), BudgetedReadError> {
        self.filter_batch()?;
        self.sort_and_truncate();

        let more = self.limit.is_some_and(|limit| self.passed > limit);
        let kept = std::mem::take(&mut self.kept);
        let picked = if self.order.is_by_value() {
            let pairs = kept.into_iter().filter_map(|pick| pick.pair);
            let wanted = |pair| if self.request.keys_only { without_value(&pair) } else { pair };
            SelectedKeys::Pairs(pairs.map(wanted).collect())
        } else if self.request.keys_only {
            SelectedKeys::Pairs(self.keys_only_pairs(&kept)?)
        } else {
            // A range can have millions of keys, so free the candidates before the records are
            // read.
            let revisions = kept.into_iter().map(|pick| pick.found.revision).chain(self.in_order);
            SelectedKeys::Located(self.reader.history.locate_all(revisions))
        };
        debug_assert!(
            self.limit.is_none_or(|limit| picked.len() <= limit),
            "a response has at most `limit` keys"
        );
        Ok((picked, more))
    }

    /// Builds the pairs of a keys-only response.
    fn keys_only_pairs(
        &mut self,
        picks: &[RangeCandidate<'a>],
    ) -> Result<Vec<KeyValue>, BudgetedReadError> {
        let mut pairs = Vec::with_capacity(picks.len());
        let mut missing = Vec::new();
        let mut bytes = 0;
        for (at, pick) in picks.iter().enumerate() {
            self.budget.charge_bytes(pick.found.key_bytes() + METADATA_BYTES)?;
            // The index has only a key's current metadata. For an older revision, the whole record
            // must be read, including its value.
            if pick.found.latest().is_none() {
                let located = self.reader.history.locate(pick.found.revision);
                self.budget.charge_bytes(located.bytes)?;
                bytes += located.bytes;
                missing.push((at, located));
                pairs.push(KeyValue::default());
            } else {
                pairs.push(pick.found.keys_only_pair());
            }

            if missing.len() >= BATCH_KEYS || bytes >= BATCH_BYTES || at + 1 == picks.len() {
                let located: Vec<_> = missing.iter().map(|(_, located)| *located).collect();
                let read = read_pairs(self.reader.history, &located)?;
                for ((at, _), pair) in missing.drain(..).zip(read) {
                    pairs[at] = without_value(&pair);
                }
                bytes = 0;
            }
        }
        Ok(pairs)
    }
}

/// Returns the request's limit, or `None` if it is unlimited.
pub(super) fn limit_of(request: &RangeRequest) -> Option<usize> {
    // etcd treats a negative limit, like 0, as unlimited.
    let limit = usize::try_from(request.limit).ok()?;
    if limit == 0 { None } else { Some(limit) }
}

/// Returns whether a key matches the request's mod revision and create revision filters.
fn passes(request: &RangeRequest, modified: i64, created: i64) -> bool {
    // 0 means no bound, because protobuf does not distinguish 0 from an unset field.
    let passes = |min: i64, number: i64, max: i64| {
        (max == 0 || number <= max) && (min == 0 || number >= min)
    };
    passes(request.min_mod_revision, modified, request.max_mod_revision)
        && passes(request.min_create_revision, created, request.max_create_revision)
}

/// Returns `pair` without its value. Copies the key, because a slice would keep the whole record in
/// memory.
fn without_value(pair: &KeyValue) -> KeyValue {
    let key = Bytes::copy_from_slice(&pair.key);
    KeyValue { key, value: Bytes::new(), ..*pair }
}

/// Returns the encoded size of a record in a response: field tag, length prefix and the record
/// itself.
pub(super) fn pair_bytes(record_bytes: usize) -> usize {
    1 + encoded_len_varint(record_bytes as u64) + record_bytes
}
