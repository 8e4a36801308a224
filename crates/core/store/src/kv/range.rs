//! Executes range requests with etcd's semantics.
//!
//! The limit applies after filtering and sorting, with one exception kept for etcd compatibility:
//! if the request has a sort target but no sort order, only the first `limit + 1` keys in key order
//! are fetched, and those are sorted ascending.
//!
//! See `pick` for filtering, sorting and limiting.

use quoin_api::error::Error;
use quoin_api::etcdserverpb::{RangeRequest, RangeResponse};

use super::bound::{BudgetedReadError, ReadBudget};
use super::chosen::{RangeRead, SelectedRange};
use super::pending::{PendingRange, header};
use super::pick::{Order, Picked, Picks, limit_of, pair_bytes};
use super::reader::{Found, Reader, Span};
use super::{KvError, Pending};
use crate::check::{has_key_order, has_revision_filters};
use crate::history::RecordPosition;

impl<'a> Reader<'a> {
    /// Executes a range request. Only the revision is set in the response header.
    pub(crate) fn range(&self, request: &'a RangeRequest) -> Result<RangeResponse, KvError> {
        let mut bound = ReadBudget::UNLIMITED;
        self.range_within(request, &mut bound).map_err(BudgetedReadError::unwrap_failure)
    }

    /// Executes a range request. Fails with `Halt::OverBound` if that would exceed `bound`.
    pub(crate) fn range_within(
        &self,
        request: &'a RangeRequest,
        bound: &mut ReadBudget,
    ) -> Result<RangeResponse, BudgetedReadError> {
        match self.range_or_chosen(request, usize::MAX, bound)? {
            RangeRead::Response(response) => Ok(response),
            RangeRead::Selected(_) => Err(BudgetedReadError::OverBudget),
        }
    }

    /// Executes a range request within `bound`. Returns only the selected keys, with values unread,
    /// if the values exceed the byte budget or there are more than `decoded_max` pairs.
    pub(crate) fn range_or_chosen(
        &self,
        request: &'a RangeRequest,
        decoded_max: usize,
        bound: &mut ReadBudget,
    ) -> Result<RangeRead, BudgetedReadError> {
        let at = self.resolve(request.revision)?;
        let mut response =
            RangeResponse { header: header(self.revision), ..RangeResponse::default() };
        if request.count_only {
            let span = Span::new(&request.key, &request.range_end);
            response.count = counted(self.count_within(span, at, bound)?);
            return Ok(RangeRead::Response(response));
        }
        let mut picks = Picks::new(*self, request, Order::of(request)?, bound);
        response.count = counted(self.offer(request, at, &mut picks)?);
        let (picked, more) = picks.finish()?;
        response.more = more;
        response.kvs = match picked {
            Picked::Pairs(pairs) => pairs,
            Picked::Located(located) => {
                let bytes = located_bytes(&located);
                if located.len() > decoded_max || bound.charge_bytes(bytes).is_err() {
                    let history = self.history.clone();
                    return Ok(RangeRead::Selected(SelectedRange {
                        history,
                        located,
                        bytes,
                        response,
                    }));
                }
                self.located_pairs(&located)?
            }
        };
        Ok(RangeRead::Response(response))
    }

    /// Returns the first page of an unsorted, unfiltered range: as many keys as fit in `bytes_max`
    /// bytes, but at least one. Does not set `count`.
    pub(crate) fn page_within(
        &self,
        request: &'a RangeRequest,
        bytes_max: usize,
        bound: &mut ReadBudget,
    ) -> Result<RangeResponse, BudgetedReadError> {
        let at = self.resolve(request.revision)?;
        let limit = limit_of(request).unwrap_or(usize::MAX);
        let mut picks = Picks::new(*self, request, Order::of(request)?, bound);
        let (mut keys, mut bytes, mut more) = (0, 0_usize, false);
        for looked in self.looked(Span::new(&request.key, &request.range_end), at) {
            if let Some(found) = &looked {
                bytes = bytes.saturating_add(picks.bytes_of(found));
                // Always return the first key, however large, or the client could never advance
                // past it.
                more = keys >= limit || (bytes > bytes_max && keys > 0);
                keys += 1;
            }
            if more {
                break;
            }
            picks.offer(looked)?;
        }
        let kvs = match picks.finish()?.0 {
            Picked::Pairs(pairs) => pairs,
            Picked::Located(located) => {
                bound.charge_bytes(located_bytes(&located))?;
                self.located_pairs(&located)?
            }
        };
        Ok(RangeResponse { header: header(self.revision), kvs, more, count: 0 })
    }

    /// Estimates the memory, in bytes, needed to build a range response, including values held only
    /// for sorting. Uses the stored record lengths.
    pub(crate) fn range_bytes(&self, request: &'a RangeRequest) -> Result<usize, KvError> {
        let at = self.resolve(request.revision)?;
        if request.count_only {
            return Ok(0);
        }
        let (order, mut bound) = (Order::of(request)?, ReadBudget::UNLIMITED);
        let mut picks = Picks::measuring(*self, request, order, &mut bound);
        self.offer(request, at, &mut picks).map_err(BudgetedReadError::unwrap_failure)?;
        picks.measured().map_err(BudgetedReadError::unwrap_failure)
    }

    /// Returns the validation error that [`Self::range`] would return, without scanning any keys.
    pub(crate) fn check_range(&self, request: &RangeRequest) -> Result<(), Error> {
        self.resolve(request.revision)?;
        if !request.count_only {
            Order::of(request)?;
        }
        Ok(())
    }

    /// Captures the current index so that an already validated range can be executed later against
    /// this state.
    pub(crate) fn pending_range(&self, request: &RangeRequest) -> Pending {
        let (index, revision, request) = (self.index.clone(), self.revision, request.clone());
        Pending::Range(Box::new(PendingRange { index, revision, request }))
    }

    /// Feeds the candidate keys to `picks` in ascending order. Returns the total number of keys in
    /// the range.
    fn offer(
        &self,
        request: &'a RangeRequest,
        at: i64,
        picks: &mut Picks<'a, '_>,
    ) -> Result<usize, BudgetedReadError> {
        let span = Span::new(&request.key, &request.range_end);
        // Fetch one key past the limit in order to compute `more`.
        let first = limit_of(request).map(|limit| limit.saturating_add(1));
        let cut = first.filter(|_| !has_revision_filters(request));
        if let (Some(cut), Span::Range(from, end)) = (cut, span)
            && at == self.revision
            && picks.order().is_descending_by_key()
        {
            // Visit only the last keys of the range. The tree's subtree counts allow skipping the
            // rest.
            let total = self.index.count_range(from, end).live;
            let before = self.index.rank(from).live + total.saturating_sub(cut);
            for slot in self.index.live_from(before, end).take(total.min(cut)) {
                picks.offer(Found::at(slot, at))?;
            }
            return Ok(total);
        }
        // With any other sort order, the last key of the range could come first in the response, so
        // scan all keys.
        let cut = cut.filter(|_| has_key_order(request)).unwrap_or(usize::MAX);
        let (mut keys, mut total) = (self.looked(span, at), 0);
        while total < cut {
            let Some(looked) = keys.next() else { return Ok(total) };
            total += usize::from(looked.is_some());
            picks.offer(looked)?;
        }
        match span {
            // The tree's subtree counts give the total without a scan.
            Span::Range(from, end) if at == self.revision => {
                Ok(self.index.count_range(from, end).live)
            }
            Span::Key(_) | Span::Range(..) => {
                // Subtree counts are valid only at the current revision. For an older revision,
                // scan each key and charge it to the budget.
                for looked in keys {
                    picks.pass_over()?;
                    total += usize::from(looked.is_some());
                }
                Ok(total)
            }
        }
    }

    /// Counts the keys in `span` that exist at main revision `at`.
    fn count_within(
        &self,
        span: Span<'a>,
        at: i64,
        bound: &mut ReadBudget,
    ) -> Result<usize, BudgetedReadError> {
        if let Span::Range(from, end) = span
            && at == self.revision
        {
            return Ok(self.index.count_range(from, end).live);
        }
        let mut total = 0;
        for looked in self.looked(span, at) {
            bound.charge_keys(1)?;
            total += usize::from(looked.is_some());
        }
        Ok(total)
    }
}

/// Returns the encoded size of the records in a response. Callers charge this before reading any
/// record, because an over-budget read restarts on a worker thread and would waste the I/O.
fn located_bytes(located: &[RecordPosition]) -> usize {
    located.iter().map(|at| pair_bytes(at.bytes)).sum()
}

fn counted(count: usize) -> i64 {
    i64::try_from(count).expect("the key count fits in an i64")
}
