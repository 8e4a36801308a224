//! Checks for snapshot loops: a follower that has installed a snapshot must catch up without
//! needing another. A snapshot that never arrived may be sent again.

use quoin_node::MemoryBudget;
use quoin_raft::NodeId;

use super::Simulation;
use crate::check::{CheckResult, ensure};
use crate::coverage::Mark;

impl Simulation {
    /// Checks that leader `from` is not sending `to` another snapshot after one that it already
    /// installed in this term.
    pub(super) fn check_snapshot_sent(
        &mut self,
        from: usize,
        to: NodeId,
        index: u64,
    ) -> CheckResult {
        let process = self.process(from);
        let status = process.node.raft().status();
        let matched = status.progress.get(&to).map_or(0, |peer| peer.match_index.0);
        let before = process.snapshots_sent.insert(to, (status.term, index));
        let before = before.filter(|(term, _)| *term == status.term);
        // The follower may acknowledge entries beyond the snapshot in the turn that requested it.
        // It then does not need the snapshot, so this is not a loop.
        let is_needed = matched < index;
        // A memory limit overrides what a follower needs.
        if process.node.options().memory != MemoryBudget::UNLIMITED {
            return Ok(());
        }
        ensure(before.is_none_or(|(_, before)| matched < before || !is_needed), || {
            format!(
                "member {from} sends {to} a snapshot at {index}, although it reached \
                 {matched} after snapshot {before:?}"
            )
        })
    }

    /// Stops tracking the snapshots sent to followers that have caught up.
    pub(super) fn forget_caught_up(&mut self, member: usize) {
        let catchup = self.plan.limits.catchup_entries;
        let process = self.process(member);
        if process.snapshots_sent.is_empty() {
            return;
        }
        let status = process.node.raft().status();
        let applied = process.node.status().applied.0;
        let before = process.snapshots_sent.len();
        process.snapshots_sent.retain(|node, (term, index)| {
            let matched = status.progress.get(node).map_or(0, |peer| peer.match_index.0);
            *term == status.term && (matched < *index || matched + catchup < applied)
        });
        let caught_up = before - process.snapshots_sent.len();
        (0..caught_up).for_each(|_| self.coverage.hit(Mark::CaughtUp));
    }
}
