//! Executes range requests with etcd's semantics.
//!
//! The limit applies after filtering and sorting, with one exception kept for etcd compatibility:
//! if the request has a sort target but no sort order, only the first `limit + 1` keys in key order
//! are fetched, and those are sorted ascending.
//!
//! See `select` for filtering, sorting and limiting.

use quoin_api::error::Error;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{RangeRequest, RangeResponse};

use super::budget::{BudgetedReadError, ReadBudget};
use super::pending::{PendingRange, header};
use super::plan::{PlannedResponse, RangeRead, ResponsePlan};
use super::reader::{KeySpan, KvReader, VisibleKey};
use super::select::{KeySelector, RangeOrder, SelectedKeys, limit_of};
use super::{KvError, PendingOp};
use crate::check::{has_key_order, has_revision_filters};

impl<'a> KvReader<'a> {
    /// Executes a range request. Only the revision is set in the response header.
    pub(crate) fn range(&self, request: &'a RangeRequest) -> Result<RangeResponse, KvError> {
        let mut budget = ReadBudget::UNLIMITED;
        self.range_within(request, &mut budget).map_err(BudgetedReadError::unwrap_failure)
    }

    /// Executes a range request. Fails with `BudgetedReadError::OverBudget` if that would exceed
    /// `budget`.
    pub(crate) fn range_within(
        &self,
        request: &'a RangeRequest,
        budget: &mut ReadBudget,
    ) -> Result<RangeResponse, BudgetedReadError> {
        let (outline, keys) = self.select(request, budget)?;
        Ok(RangeResponse { kvs: keys.read(self.history, budget)?, ..outline })
    }

    /// Executes a range request within `budget`. Returns only its plan if the values exceed the
    /// byte budget or there are more than `decoded_max` of them.
    ///
    /// A plan holds the positions of the records, which are then read while the response is sent.
    pub(crate) fn range_or_plan(
        &self,
        request: &'a RangeRequest,
        decoded_max: usize,
        budget: &mut ReadBudget,
    ) -> Result<RangeRead, BudgetedReadError> {
        let (outline, keys) = self.select(request, budget)?;
        let is_unread = matches!(keys, SelectedKeys::Located(_));
        if is_unread && (keys.len() > decoded_max || keys.encoded_bytes() > budget.bytes) {
            let plan = ResponsePlan::of_pairs(Response::ResponseRange(outline), keys);
            return Ok(RangeRead::Planned(PlannedResponse { history: self.history.clone(), plan }));
        }
        Ok(RangeRead::Response(RangeResponse { kvs: keys.read(self.history, budget)?, ..outline }))
    }

    /// Returns the response to a range without its pairs, and the keys that it selects.
    pub(super) fn select(
        &self,
        request: &'a RangeRequest,
        budget: &mut ReadBudget,
    ) -> Result<(RangeResponse, SelectedKeys), BudgetedReadError> {
        let at = self.resolve(request.revision)?;
        let mut response =
            RangeResponse { header: header(self.revision), ..RangeResponse::default() };
        if request.count_only {
            let span = KeySpan::new(&request.key, &request.range_end);
            response.count = counted(self.count_within(span, at, budget)?);
            return Ok((response, SelectedKeys::Pairs(Vec::new())));
        }

        let order = RangeOrder::of(request)?;
        let is_plain_get =
            request.range_end.is_empty() && !request.keys_only && !has_revision_filters(request);
        let picked = if is_plain_get {
            // Fast path: neither the order nor the limit affects a single key.
            let mut located = Vec::new();
            if let Some(slot) = self.index.find(&request.key) {
                budget.charge_keys(1)?;
                if let Some(found) = VisibleKey::at(slot, at) {
                    response.count = 1;
                    located = vec![self.history.locate(found.revision)];
                }
            }
            SelectedKeys::Located(located)
        } else {
            let mut selector = KeySelector::new(*self, request, order, budget);
            response.count = counted(self.offer(request, at, &mut selector)?);
            let (picked, more) = selector.finish()?;
            response.more = more;
            picked
        };
        Ok((response, picked))
    }

    /// Returns the first page of an unsorted, unfiltered range: as many keys as fit in `bytes_max`
    /// bytes, but at least one. Does not set `count`.
    pub(crate) fn page_within(
        &self,
        request: &'a RangeRequest,
        bytes_max: usize,
        budget: &mut ReadBudget,
    ) -> Result<RangeResponse, BudgetedReadError> {
        let at = self.resolve(request.revision)?;
        let limit = limit_of(request).unwrap_or(usize::MAX);
        let mut selector = KeySelector::new(*self, request, RangeOrder::of(request)?, budget);

        let mut keys = 0;
        let mut bytes = 0_usize;
        let mut more = false;
        for scanned in self.scan(KeySpan::new(&request.key, &request.range_end), at) {
            if let Some(found) = &scanned {
                bytes = bytes.saturating_add(selector.bytes_of(found));
                // Always return the first key, however large, or the client could never advance
                // past it.
                more = keys >= limit || (bytes > bytes_max && keys > 0);
                keys += 1;
            }
            if more {
                break;
            }
            selector.offer(scanned)?;
        }

        let (selected, _) = selector.finish()?;
        let kvs = selected.read(self.history, budget)?;
        Ok(RangeResponse { header: header(self.revision), kvs, more, count: 0 })
    }

    /// Estimates the memory, in bytes, needed to plan a range response, including values held only
    /// for sorting. Uses the stored record lengths.
    pub(crate) fn range_bytes(&self, request: &'a RangeRequest) -> Result<usize, KvError> {
        let at = self.resolve(request.revision)?;
        if request.count_only {
            return Ok(0);
        }

        let order = RangeOrder::of(request)?;
        let mut budget = ReadBudget::UNLIMITED;
        let mut selector = KeySelector::measuring(*self, request, order, &mut budget);
        self.offer(request, at, &mut selector).map_err(BudgetedReadError::unwrap_failure)?;
        selector.measured().map_err(BudgetedReadError::unwrap_failure)
    }

    /// Returns the validation error that [`Self::range`] would return, without scanning any keys.
    pub(crate) fn check_range(&self, request: &RangeRequest) -> Result<(), Error> {
        self.resolve(request.revision)?;
        if !request.count_only {
            RangeOrder::of(request)?;
        }
        Ok(())
    }

    /// Captures the current index so that an already validated range can be executed later against
    /// this state.
    pub(crate) fn pending_range(&self, request: &RangeRequest) -> PendingOp {
        PendingOp::Range(Box::new(PendingRange {
            index: self.index.clone(),
            revision: self.revision,
            request: request.clone(),
        }))
    }

    /// Feeds the keys that the response may need, as of main revision `at`, to `selector` in
    /// ascending order. Returns the number of keys in the range, ignoring the limit and filters.
    fn offer(
        &self,
        request: &'a RangeRequest,
        at: i64,
        selector: &mut KeySelector<'a, '_>,
    ) -> Result<usize, BudgetedReadError> {
        let span = KeySpan::new(&request.key, &request.range_end);
        // Fetch one key past the limit in order to compute `more`. A filter may reject any number.
        let keys_max = if has_revision_filters(request) {
            None
        } else {
            limit_of(request).map(|limit| limit.saturating_add(1))
        };

        if let Some(keys_max) = keys_max
            && let KeySpan::Range(from, end) = span
            && at == self.revision
            && selector.order().is_descending_by_key()
        {
            // Visit only the last keys of the range. The tree's subtree counts allow skipping the
            // rest.
            let total = self.index.count_range(from, end).live;
            let before = self.index.rank(from).live + total.saturating_sub(keys_max);
            for slot in self.index.live_from(before, end).take(total.min(keys_max)) {
                selector.offer(VisibleKey::at(slot, at))?;
            }
            return Ok(total);
        }

        // With any other sort order, the last key of the range could come first in the response, so
        // scan all keys.
        let keys_max = match keys_max {
            Some(keys_max) if has_key_order(request) => keys_max,
            Some(_) | None => usize::MAX,
        };
        let mut keys = self.scan(span, at);
        let mut total = 0;
        while total < keys_max {
            let Some(scanned) = keys.next() else { return Ok(total) };
            if scanned.is_some() {
                total += 1;
            }
            selector.offer(scanned)?;
        }

        match span {
            // The tree's subtree counts give the total without a scan.
            KeySpan::Range(from, end) if at == self.revision => {
                Ok(self.index.count_range(from, end).live)
            }
            KeySpan::Key(_) | KeySpan::Range(..) => {
                // Subtree counts are valid only at the current revision. For an older revision,
                // scan each key and charge it to the budget.
                for scanned in keys {
                    selector.charge_skipped_key()?;
                    if scanned.is_some() {
                        total += 1;
                    }
                }
                Ok(total)
            }
        }
    }

    /// Counts the keys in `span` that exist at main revision `at`.
    fn count_within(
        &self,
        span: KeySpan<'a>,
        at: i64,
        budget: &mut ReadBudget,
    ) -> Result<usize, BudgetedReadError> {
        // The index counts the live keys of each subtree, but only for the current revision.
        if let KeySpan::Range(from, end) = span
            && at == self.revision
        {
            return Ok(self.index.count_range(from, end).live);
        }

        let mut total = 0;
        for scanned in self.scan(span, at) {
            budget.charge_keys(1)?;
            if scanned.is_some() {
                total += 1;
            }
        }
        Ok(total)
    }
}

fn counted(count: usize) -> i64 {
    i64::try_from(count).expect("the key count fits in an i64")
}
