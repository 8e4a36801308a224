//! The single member of the cluster that starts from a data directory copy.
//!
//! etcd's `--force-new-cluster` keeps the member whose ID is in the WAL and removes all others. The
//! copy therefore contains that member from the start, with the peer URL that etcd would assign.

use std::hash::{BuildHasher, Hasher, RandomState};

use bytes::Bytes;
use prost::Message as _;
use quoin_api::raftpb;
use quoin_raft::NodeId;
use quoin_store::{Member, StoredConfState};
use quoin_wal::WalMetadata;

/// The peer URL that etcd assigns to such a member until the operator updates it.
const PEER_URL: &str = "http://localhost:2380";

/// The member ID and cluster ID of the copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewCluster {
    pub(super) node: u64,
    pub(super) cluster: u64,
}

impl NewCluster {
    /// Generates random member and cluster IDs.
    pub(super) fn random() -> Self {
        // Avoid zero, which means "no member".
        let number = || RandomState::new().build_hasher().finish().max(1);
        Self { node: number(), cluster: number() }
    }

    pub(super) fn metadata(&self) -> WalMetadata {
        WalMetadata { node: NodeId(self.node), cluster: self.cluster }
    }

    pub(super) fn member(&self) -> Member {
        Member { id: self.node, peer_urls: vec![PEER_URL.to_owned()], ..Member::default() }
    }

    pub(super) fn conf(&self) -> StoredConfState {
        StoredConfState { voters: vec![self.node], learners: Vec::new() }
    }

    /// Returns the encoded `ConfChange` that adds the new member.
    pub(super) fn addition(&self) -> Bytes {
        let change = raftpb::ConfChange {
            r#type: raftpb::ConfChangeType::ConfChangeAddNode.into(),
            node_id: self.node,
            context: Bytes::from(self.member().to_json(None)),
            id: 0,
        };
        Bytes::from(change.encode_to_vec())
    }
}
