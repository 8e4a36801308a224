//! Applying an entry changes the state and makes no reply, so it reads nothing that is stored.
//!
//! A transaction of 130 bytes with twelve ranges once made every member that applied it, and again
//! at each restart, read and build gigabytes on its consensus thread.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::InternalRaftRequest;
use quoin_api::etcdserverpb::compare::CompareTarget;
use quoin_raft::Index;

use super::Simulation;
use crate::check::{Checked, ensure};
use crate::coverage::Mark;

impl Simulation {
    /// Judges how often a member read its files while it applied what comes after an entry. Only a
    /// comparison with a value decides what an entry does and must know what is stored.
    pub(super) fn check_reads(&mut self, member: usize, after: Index, reads: u64) -> Checked {
        if reads == 0 {
            return Ok(());
        }
        let applied = self.process(member).node.status().applied;
        let indexes = (after.0 + 1..=applied.0).map(Index);
        let entries = indexes.filter_map(|index| self.agreement.entry(index));
        let needed: u64 = entries.map(|entry| compared_values(&entry.data)).sum();
        self.coverage.hit(Mark::ApplyRead);
        ensure(reads <= needed, || {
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
