//! Generates the requests that fill a finite disk: incompressible values under many keys.
//!
//! These keys sort before the others, so no range deletion removes them.

use bytes::Bytes;
use quoin_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quoin_store::View;

use super::{ClientRequest, Workload, compare};
use crate::plan::SpacePlan;

/// The share of these requests, in thousandths.
pub(super) const SHARE: u64 = 700;
/// The prefix of the keys that [`Workload::delete_most`] deletes, and the end of their range.
const DELETED: [&str; 2] = ["bulk/deleted/", "bulk/deleted0"];

impl Workload {
    /// Returns a put, or a failing compare, which grows only the log.
    pub(super) fn bulk_request(&mut self) -> ClientRequest {
        let number = self.rng.between(1, self.bulk_keys);
        let prefix = if number.is_multiple_of(4) { "bulk/kept/" } else { DELETED[0] };
        let key = Bytes::from(format!("{prefix}{number}"));

        self.written += 1;
        let mut value = format!("{}.", self.written).into_bytes();
        let words = self.rng.between(1, SpacePlan::VALUE_BYTES / 4);
        value.extend((0..words).flat_map(|_| self.rng.seed().to_le_bytes()));
        let put = PutRequest { key: key.clone(), value: value.into(), ..PutRequest::default() };
        if self.rng.chance(800) {
            return put.into();
        }

        let compare = vec![compare(key, CompareTarget::Version, TargetUnion::Version(-1))];
        let success = vec![RequestOp { request: Some(Operation::RequestPut(put)) }];
        TxnRequest { compare, success, failure: Vec::new() }.into()
    }

    /// Returns a request that deletes three quarters of the keys in every segment, or `None` if
    /// `view` no longer has them.
    pub(crate) fn delete_most(view: &View) -> Option<ClientRequest> {
        let [key, range_end] = DELETED.map(Bytes::from);
        let range = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        if view.range(&range).is_ok_and(|response| response.count == 0) {
            return None;
        }
        let RangeRequest { key, range_end, .. } = range;
        Some(DeleteRangeRequest { key, range_end, prev_kv: false }.into())
    }
}
