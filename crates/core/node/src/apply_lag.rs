//! Notices that a member has fallen behind the cluster, whatever keeps it from applying.

use quoin_raft::{Body, Index};

/// The time for which a committed entry has waited to be applied.
#[derive(Debug, Default)]
pub(crate) struct ApplyLag {
    /// The commit index that the leader has last reported. This member may lack those entries.
    leader_commit: Index,
    /// An index that was known to be committed `ticks` ago.
    mark: Index,
    ticks: u32,
}

impl ApplyLag {
    /// Records the leader's commit index, if `body` has it. A heartbeat has only the part that this
    /// member holds, so during a snapshot transfer only a read index shows the rest.
    pub(crate) fn observe(&mut self, body: &Body) {
        if let Body::Append { commit, .. } | Body::ReadIndexResponse { index: commit, .. } = body {
            self.leader_commit = *commit;
        }
    }

    /// Counts a tick of a member whose own commit index is `commit`.
    pub(crate) fn tick(&mut self, applied: Index, commit: Index) {
        if applied < self.mark {
            self.ticks = self.ticks.saturating_add(1);
        } else {
            self.mark = commit.max(self.leader_commit);
            self.ticks = 0;
        }
    }

    pub(crate) fn has_lasted(&self, ticks: u32) -> bool {
        self.ticks >= ticks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_lags_unless_it_reaches_what_was_committed() {
        let lags = |position: fn(u64) -> [u64; 2]| {
            let mut lag = ApplyLag::default();
            (0..40).map(position).any(|[applied, leader_commit]| {
                let index = Index(leader_commit);
                lag.observe(&Body::ReadIndexResponse { index, context: bytes::Bytes::new() });
                lag.tick(Index(applied), Index(applied));
                lag.has_lasted(10)
            })
        };
        assert!(!lags(|tick| [tick, tick + 3]));
        assert!(lags(|_| [3, 4]));
        assert!(lags(|tick| [tick, tick + 20]), "progress is not enough");
    }
}
