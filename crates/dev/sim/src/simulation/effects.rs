//! Checks that applying an entry does not read stored values to build a reply.
//!
//! Otherwise a 130-byte transaction with twelve ranges could make every member read and build
//! gigabytes on its consensus thread, and again on every restart.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::InternalRaftRequest;
use quoin_api::etcdserverpb::compare::CompareTarget;
use quoin_raft::Index;

use super::Simulation;
use crate::check::{CheckResult, ensure};
use crate::coverage::Mark;

impl Simulation {
    /// Checks the number of file reads made while applying the entries after `after`. Only value
    /// comparisons may read, because they determine an entry's effect.
    pub(super) fn check_reads(&mut self, member: usize, after: Index, reads: u64) -> CheckResult {
        if reads == 0 {
            return Ok(());
        }
        let applied = self.process(member).node.status().applied;
        let indexes = (after.0 + 1..=applied.0).map(Index);
        let entries = indexes.filter_map(|index| self.agreement.entry(index));
        let needed: u64 = entries.map(|entry| compared_values(&entry.data)).sum();
        self.coverage.hit(Mark::ApplyRead);
        // A linked value takes one read in its segment and one in the value file.
        let reads_per_value = if self.plan.load.large_values > 0 { 2 } else { 1 };
        // Only small thresholds give a segment a dictionary, whose first use takes two reads.
        let dictionary_reads = if self.plan.is_scaled_down { 2 } else { 0 };
        ensure(reads <= needed * (reads_per_value + dictionary_reads), || {
            format!(
                "member {member} read {reads} times to apply the entries after {after} up to \
                 {applied}, which compare {needed} values"
            )
        })
    }
}

fn compared_values(entry: &Bytes) -> u64 {
    let request = InternalRaftRequest::decode(entry.clone()).unwrap_or_default();
    let compares = request.txn.map(|txn| txn.compare).unwrap_or_default();
    compares.iter().filter(|compare| compare.target() == CompareTarget::Value).count() as u64
}
