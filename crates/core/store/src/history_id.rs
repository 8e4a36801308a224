//! Decides which history a state belongs to.
//!
//! | event | origin | name |
//! |---|---|---|
//! | a founding | 0 | a hash of the first request in the log |
//! | a restore | a digest of the restored state | the same |
//! | a forced start | 1 | random, from [`HistoryChange::Begin`] |
//! | a state from etcd or an older release | unknown, then 1 | from [`HistoryChange::Adopt`] |
//!
//! A request's ID includes the time at which its proposer started. A founding and a restore
//! therefore need no entry of their own, and are named even if etcd leads them.
//!
//! Invariants:
//! - Only a forced start replaces a declared history.
//! - An etcd database holds no history, because etcd would keep it through its own restores.

use quoin_api::encodings::{CLUSTER_SETTING_MEMBER, HISTORY_KEY};
use quoin_api::history::HistoryId;
use quoin_api::raftpb::{ConfChange, ConfChangeType};
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

use crate::auth::Auth;
use crate::kv::FIRST_REVISION;
use crate::membership::first_bytes;
use crate::private_keys::{read_private, write_private};
use crate::store::Store;

/// Names the history. Its entry is an update of member 0, which changes no membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HistoryChange {
    /// Starts a new history with this name.
    Begin(u64),
    /// Gives the history to the members that know none. The proposer has compared their states.
    Adopt {
        /// See [`HistoryId::origin`].
        origin: u64,
        /// See [`HistoryId::name`].
        name: u64,
    },
}

impl HistoryChange {
    /// Returns the change that a membership entry carries, if any.
    pub fn read(change: &ConfChange) -> Option<Self> {
        if change.node_id != CLUSTER_SETTING_MEMBER
            || change.r#type() != ConfChangeType::ConfChangeUpdateNode
        {
            return None;
        }
        read_private(&change.context, HISTORY_KEY)
    }

    /// Encodes the change as the context of the `ConfChange` that carries it through the log.
    pub(crate) fn to_json(self) -> String {
        write_private(HISTORY_KEY, &self)
    }

    /// Returns the history after this change. `Adopt` replaces any history except a declared one.
    pub(crate) fn apply(self, history: HistoryId) -> HistoryId {
        let declared = Some(HistoryId::DECLARED_ORIGIN);
        match self {
            Self::Begin(name) => HistoryId { origin: declared, name: Some(name) },
            // Two leaders may each have proposed a name. The first one in the log wins.
            Self::Adopt { .. } if history.origin == declared => history,
            // A member that replays its whole log has derived a name that its peers never had.
            Self::Adopt { origin, name } => HistoryId { origin: Some(origin), name: Some(name) },
        }
    }
}

impl Store {
    /// Returns the ID of the founding, restore or forced start that this state descends from.
    pub fn history_id(&self) -> HistoryId {
        self.history_id
    }

    /// Sets the history ID of a state that was saved as an etcd database, which stores none.
    pub fn set_history_id(&mut self, history: HistoryId) {
        assert_eq!(self.history_id, HistoryId::UNKNOWN, "only a forced start replaces a history");
        self.history_id = history;
    }

    /// Returns whether the history ID still lacks its name, as after a founding or restore. A hash
    /// of the next request in the log provides it.
    pub fn awaits_history_name(&self) -> bool {
        self.history_id.origin.is_some() && self.history_id.name.is_none()
    }

    /// Returns the history ID as it would be after the encoded `request`.
    ///
    /// A hash of the first request after a founding or restore becomes the name, which separates
    /// clusters that started from the same state.
    pub fn history_id_after(&self, request: &[u8]) -> HistoryId {
        if !self.awaits_history_name() {
            return self.history_id;
        }

        let hash = Sha1::new_with_prefix(self.history_id.to_string()).chain_update(request);
        HistoryId { name: Some(first_bytes(hash)), ..self.history_id }
    }

    /// Starts a new history ID from a digest of this state, as after a restore.
    ///
    /// Reads every record. If one is unreadable, the history is unknown, and writing the state
    /// reports the error.
    pub fn start_history(&mut self) {
        self.history_id = HistoryId { origin: self.digest(), name: None };
    }

    /// Returns the origin of a history ID that starts at this state: a hash of the state, or a new
    /// cluster's origin if it is empty. Returns `None` if a record is unreadable.
    fn digest(&self) -> Option<u64> {
        let view = self.view();
        let point = view.state_point();
        let is_empty = view.revision() == FIRST_REVISION
            && self.leases().next().is_none()
            && self.auth.revision() == Auth::default().revision()
            && point.v2 == 0;
        if is_empty {
            return HistoryId::FOUNDING.origin;
        }

        let records = view.hash_kv(0).ok()?.hash;
        let parts = [point.state, point.v2, records.into()].map(u64::to_be_bytes);
        Some(first_bytes(Sha1::new_with_prefix(parts.concat())))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message as _;
    use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader};

    use super::*;
    use crate::{EntryData, MemberChange};

    fn put(store: &mut Store, id: u64, value: &'static str) {
        let header = Some(RequestHeader { id, ..RequestHeader::default() });
        let put = Some(PutRequest { key: "k".into(), value: value.into(), ..Default::default() });
        let entry = InternalRaftRequest { header, put, ..Default::default() }.encode_to_vec();
        store.apply(store.applied().index + 1, 2, EntryData::Normal(&entry.into())).unwrap();
    }

    fn change(store: &mut Store, change: HistoryChange) -> HistoryId {
        let entry = MemberChange::History(change).encode(0);
        store.apply(store.applied().index + 1, 2, EntryData::ConfChange(&entry)).unwrap();
        store.history_id()
    }

    fn founded(request_id: u64, value: &'static str) -> Store {
        let mut store = Store::new();
        store.apply(1, 2, EntryData::Normal(&Bytes::new())).unwrap();
        assert_eq!(store.history_id(), HistoryId::FOUNDING);
        put(&mut store, request_id, value);
        store
    }

    fn restored(store: Store) -> Store {
        let mut store = store.into_new_cluster(Vec::new());
        store.start_history();
        store
    }

    #[test]
    fn first_request_names_a_founding() {
        let mut store = founded(1, "v");
        put(&mut store, 2, "later");
        assert!(store.history_id().is_shared_with(founded(1, "v").history_id()));
        assert!(store.history_id().conflicts_with(founded(2, "v").history_id()));
    }

    #[test]
    fn origin_depends_on_the_restored_values_alone() {
        let origin = restored(founded(1, "v")).history_id();
        assert_eq!(origin, restored(founded(2, "v")).history_id());
        assert!(origin.conflicts_with(restored(founded(1, "other")).history_id()));
        assert!(origin.conflicts_with(HistoryId::FOUNDING));
        assert_eq!(restored(Store::new()).history_id(), HistoryId::FOUNDING);
    }

    #[test]
    fn two_restores_of_one_snapshot_get_different_names() {
        let [first, second] = [2, 3].map(|request_id| {
            let mut store = restored(founded(1, "v"));
            put(&mut store, request_id, "v");
            store.history_id()
        });
        assert!(first.conflicts_with(second));
    }

    #[test]
    fn only_a_forced_start_replaces_a_declared_history() {
        let mut store = Store::new().into_new_cluster(Vec::new());
        put(&mut store, 1, "v");
        assert_eq!(store.history_id(), HistoryId::UNKNOWN);

        let adopt = |name| HistoryChange::Adopt { origin: HistoryId::DECLARED_ORIGIN, name };
        assert_eq!(change(&mut store, adopt(1)).to_string(), "1-1");
        assert_eq!(change(&mut store, adopt(2)).to_string(), "1-1");
        assert_eq!(change(&mut store, HistoryChange::Begin(3)).to_string(), "1-3");
        assert_eq!(change(&mut founded(1, "v"), adopt(1)).to_string(), "1-1");
    }

    #[test]
    fn forced_state_from_etcd_conflicts_with_an_unnamed_restore_or_founding() {
        let mut store = Store::new().into_new_cluster(Vec::new());
        let forced = change(&mut store, HistoryChange::Begin(3));
        assert!(forced.conflicts_with(restored(founded(1, "v")).history_id()));
        assert!(forced.conflicts_with(HistoryId::FOUNDING));
    }
}
