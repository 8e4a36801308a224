//! A snapshot that a follower needs, before its message is complete.

use quoin_raft::{Body, Message, NodeId, RaftSnapshot, SnapshotMeta, Term};
use quoin_store::Checkpoint;

/// The state to send to a follower.
#[derive(Debug)]
pub struct SnapshotToSend {
    /// The follower.
    pub to: NodeId,
    /// The most bytes of later entries that the leader retains for the follower.
    pub retained_bytes: usize,
    pub(crate) from: NodeId,
    pub(crate) term: Term,
    pub(crate) meta: SnapshotMeta,
    pub(crate) checkpoint: Checkpoint,
}

impl SnapshotToSend {
    /// Returns the snapshot message and the state that follows it.
    ///
    /// The message contains the v2 store, including the membership: etcd before 3.8 expects it, and
    /// etcd 3.5 treats it as authoritative. A large v2 store takes longer to encode than an
    /// election timeout, so do not call this on the consensus thread.
    #[must_use]
    pub fn encode(self) -> (Message, Checkpoint) {
        let Self { to, from, term, meta, checkpoint, .. } = self;
        let body = Body::Snapshot(RaftSnapshot { meta, data: checkpoint.snap_file().v2_store });
        (Message { from, to, term, body }, checkpoint)
    }
}
