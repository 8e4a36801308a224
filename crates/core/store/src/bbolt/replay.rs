//! Reconstructs the membership and the v2 store at a log index, for databases that lack them.
//!
//! etcd before 3.6 persists both only in periodic `.snap` files. The state at an index is the
//! latest preceding `.snap` file plus the log entries up to that index.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::raftpb::ConfChange;

use super::v2::SnapFile;
use crate::cluster::ClusterMetadata;
use crate::store::{EntryData, Fatal, Store};

/// Replays log entries onto the membership and the v2 store, ignoring all their other effects.
#[derive(Clone, Debug, Default)]
pub struct ClusterReplay {
    cluster: ClusterMetadata,
}

impl ClusterReplay {
    /// Starts from the state in a `.snap` file. The error describes the malformed part.
    pub fn new(file: &SnapFile) -> Result<Self, String> {
        Ok(Self { cluster: ClusterMetadata::from_v2_json(&file.v2_store)? })
    }

    /// Returns whether clients have used the v2 store.
    pub fn is_v2_used(&self) -> bool {
        self.cluster.v2().is_used()
    }

    /// Applies the effects of `entry` on the membership and the v2 store.
    pub fn apply(&mut self, index: u64, entry: EntryData<'_>) -> Result<(), Fatal> {
        match entry {
            EntryData::Normal(entry) if entry.is_empty() => Ok(()),
            EntryData::Normal(entry) => Store::apply_to_cluster(&mut self.cluster, index, entry),
            EntryData::ConfChange(entry) => self.apply_conf_change(index, entry),
        }
    }

    fn apply_conf_change(&mut self, index: u64, entry: &Bytes) -> Result<(), Fatal> {
        // An undecodable entry may have changed the membership on other members, so fail startup.
        let change = ConfChange::decode(entry.clone())
            .map_err(|error| Fatal::Undecodable { index, reason: error.to_string() })?;
        let outcome = self.cluster.apply_conf_change(&change);
        // Rejection is deterministic, so a rejected change is ignored, as it was originally.
        outcome.map(drop).map_err(|reason| Fatal::ConfChange { index, reason })
    }

    /// Replaces the v2 keys of `store` if these are newer, and keeps its membership. Only a member
    /// that starts a new cluster may do this.
    pub fn update_v2_keys(self, store: &mut Store) {
        if self.is_v2_used() && self.cluster.v2().index() > store.v2().index() {
            store.cluster.replace_v2(self.cluster.v2().clone());
        }
    }

    /// Returns the state after the last applied entry.
    pub(super) fn finish(self) -> ClusterMetadata {
        self.cluster
    }
}
