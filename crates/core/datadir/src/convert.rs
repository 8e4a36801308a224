//! Conversions between the types of the store and those of Raft.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::raftpb;
use quoin_raft::{ConfState, Entry, EntryKind, Index, NodeId, SnapshotMeta, Term};
use quoin_store::{EntryData, Fatal, LoadedStore, Member, Store};

/// Returns the entry's payload in the form that the store applies. Fails for a joint configuration
/// change.
pub fn data_of(entry: &Entry) -> Result<EntryData<'_>, Fatal> {
    match entry.kind {
        EntryKind::Normal => Ok(EntryData::Normal(&entry.data)),
        EntryKind::ConfChange => Ok(EntryData::ConfChange(&entry.data)),
        EntryKind::ConfChangeV2 => {
            let what = "a joint configuration change, which etcd never proposes".to_owned();
            Err(Fatal::Unsupported { index: entry.index.0, what })
        }
    }
}

pub(crate) fn meta_of(loaded: &LoadedStore) -> SnapshotMeta {
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
    SnapshotMeta {
        index: Index(loaded.index),
        term: Term(loaded.term),
        conf: ConfState { voters: ids(&loaded.conf.voters), learners: ids(&loaded.conf.learners) },
    }
}

pub(crate) fn with_meta(loaded: LoadedStore) -> (Store, SnapshotMeta) {
    let meta = meta_of(&loaded);
    (loaded.store, meta)
}

/// Encodes the `ConfChange` that adds `member` as a voter, for the initial entries of a cluster.
pub(crate) fn addition(member: &Member) -> Bytes {
    let change = raftpb::ConfChange {
        r#type: raftpb::ConfChangeType::ConfChangeAddNode.into(),
        node_id: member.id,
        context: Bytes::from(member.to_json(None)),
        id: 0,
    };
    Bytes::from(change.encode_to_vec())
}
