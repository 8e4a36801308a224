//! Keeps a member that lacks disk space out of replication, unless the cluster needs it.
//!
//! A follower reports a lack of space in heartbeat responses. While the voters with space are a
//! quorum, the leader sends it no entries, and a leader that lacks space itself transfers
//! leadership. Otherwise the *quorum lacks space*: every member gets entries, so that deletes can
//! commit, and the leader's heartbeats tell all members to reject writes that add data.
//!
//! A follower that sits out still gets the few entries with which it can free space: the one after
//! its report, which lets it release its last WAL segment, and those up to a nearby compaction. If
//! the log has no such entry yet, the leader appends an empty one.
//!
//! Nothing of this is stored, and safety does not depend on it. A new leader learns it from the
//! first responses. etcd ignores both fields: it counts as having space, and as the leader it sends
//! entries to every follower.

use crate::types::NodeId;

/// A node's knowledge of the disk space in its group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SpaceState {
    /// Whether this node lacks space.
    pub(crate) lacks_space: bool,
    /// While the quorum lacks space, a voter that lacks it. The latest leader has decided that.
    pub(crate) full_voter: NodeId,
}

impl SpaceState {
    /// Returns true if the voters that have space are no quorum.
    pub(crate) fn quorum_lacks_space(self) -> bool {
        !self.full_voter.is_none()
    }

    /// Returns true if this node should get no entries.
    pub(crate) fn is_sitting_out(self) -> bool {
        self.sits_out(self.lacks_space)
    }

    /// Returns true if a node should get no entries, given whether it `lacks_space`.
    pub(crate) fn sits_out(self, lacks_space: bool) -> bool {
        lacks_space && !self.quorum_lacks_space()
    }
}
