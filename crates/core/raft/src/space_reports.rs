//! Connects the driver and the leader to a node's [`SpaceState`](crate::space::SpaceState).

use bytes::Bytes;

use crate::raft::Raft;
use crate::types::{Index, NodeId};

impl Raft {
    /// Sets whether this node lacks disk space.
    pub fn set_lacks_space(&mut self, lacks_space: bool) {
        if self.space.lacks_space == lacks_space {
            return;
        }

        self.space.lacks_space = lacks_space;
        self.report_space(self.role.followed());
    }

    /// Returns a voter that lacks disk space if the responsive voters with space are no
    /// quorum, and otherwise [`NodeId::NONE`].
    #[must_use]
    pub fn full_voter(&self) -> NodeId {
        self.space.full_voter
    }

    /// Returns true if a leader is known that would commit without this node, if it lacked
    /// space. A follower assumes so until its leader reports otherwise.
    pub fn can_spare_own_disk(&mut self) -> bool {
        match self.as_leader() {
            Some(leader) => leader.followers_have_space(),
            None => !self.leader().is_none() && !self.space.quorum_lacks_space(),
        }
    }

    /// Lets the followers that sit out have the entries up to `index`, unless those that they lack
    /// exceed `bytes_max`. Does nothing unless this node is the leader.
    pub fn offer_entries(&mut self, index: Index, bytes_max: u64) {
        if let Some(mut leader) = self.as_leader() {
            leader.offer_entries(index, bytes_max);
        }
    }

    /// Returns true if a write has been in flight for an election timeout.
    #[must_use]
    pub fn is_disk_stalled(&self) -> bool {
        self.writes.is_stalled()
    }

    /// Reports to `leader` whether this node lacks space, without waiting for a heartbeat.
    /// The entries that arrive in one heartbeat interval could fill the rest of the disk.
    pub(crate) fn report_space(&mut self, leader: NodeId) {
        if leader.is_none() {
            return;
        }

        let body = self.heartbeat_response(Bytes::new());
        self.outbox.send(leader, self.ballot.term(), body);
    }
}
