//! Turns a store into the initial state of a new cluster, for offline restores.

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::history::HistoryId;

use crate::cluster::ClusterMetadata;
use crate::index::KeyChange;
use crate::membership::Member;
use crate::revision::{MAX_REVISION, Revision};
use crate::store::{AppliedEntry, Store};

/// Number of compacted records to collect per step.
const COLLECT_STEP: usize = 4096;

impl Store {
    /// Converts the store into the initial state of a new cluster with `members`. The applied
    /// position becomes one entry per member, at term 1. Keys, leases, alarms and the cluster
    /// version are kept. The old members and removed IDs are dropped.
    #[must_use]
    pub fn into_new_cluster(mut self, members: Vec<Member>) -> Self {
        self.restart_log(members.len());
        self.cluster.restore(members);
        self
    }

    /// Like [`Self::into_new_cluster`], but also keeps the v2 keys, users and roles.
    #[must_use]
    pub fn into_new_cluster_with_v2(mut self, members: Vec<Member>) -> Self {
        self.restart_log(members.len());
        self.cluster.restore_with_v2(members);
        self
    }

    /// Resets the applied position for a new log and drops lease checkpoints. Each checkpoint
    /// refers to a term of the old log. Once the new log reached that term, the next leader would
    /// trust the checkpoint despite later renewals.
    fn restart_log(&mut self, members: usize) {
        // The new log starts with one entry per member, at term 1.
        self.applied = AppliedEntry { index: members as u64, term: 1 };
        self.history_id = HistoryId::UNKNOWN;

        let checkpointed = self.leases().filter(|lease| lease.remaining_ttl_s != 0);
        for id in checkpointed.map(|lease| lease.id).collect::<Vec<_>>() {
            self.leases.checkpoint(id, 0);
        }
    }

    /// Drops the v2 keys, users and roles.
    pub fn clear_v2(&mut self) {
        self.cluster = ClusterMetadata::from_membership(self.membership().clone());
    }

    /// Advances the revision by `count` and compacts everything before it, so that clients that saw
    /// lost revisions get an error. Returns the new revision.
    ///
    /// Like etcd's restore tool, writes an empty record for the empty key at that revision. No
    /// request can read it, but all members must have the same hash, whichever tool restored them.
    ///
    /// # Errors
    /// Fails if `count` is not positive or the revision would exceed `i64::MAX - 1`.
    pub fn skip_revisions(&mut self, count: i64) -> Result<i64, Error> {
        let revision = self.kv.revision.checked_add(count).ok_or(Error::FutureRevision)?;
        if count <= 0 || revision > MAX_REVISION {
            return Err(Error::FutureRevision);
        }

        self.kv.revision = revision;
        let main = Revision::first_of(revision);
        // etcd loads this row as a put of a key with no create revision, so do the same.
        self.kv.index.upsert(b"", |state| {
            let old = state.latest.hash_input();
            state.restore(KeyChange { revision: main, tombstone: false }, 0, 0, 0);
            self.kv.sums.replace(old, state.latest.hash_input());
        });
        self.kv.history.append(main, false, Bytes::new());

        // Without the compaction, a client that remembers a lost revision could get different
        // changes under the same revision number.
        self.kv.compact(revision)?;
        while self.collect(COLLECT_STEP) {}
        Ok(revision)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use prost::Message as _;
    use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest};
    use quoin_vfs::{FileSystem, MemFs};

    use super::*;
    use crate::{Checkpoint, DbExport, DbImport, EntryData};

    fn store() -> Store {
        let mut store = Store::new();
        for index in 1..=4 {
            let (key, value) = ("k".into(), "v".into());
            let put = Some(PutRequest { key, value, ..PutRequest::default() });
            let request = InternalRaftRequest { put, ..InternalRaftRequest::default() };
            let entry = Bytes::from(request.encode_to_vec());
            store.apply(index, 7, EntryData::Normal(&entry)).unwrap();
        }
        store
    }

    fn member(id: u64) -> Member {
        Member { id, peer_urls: vec![format!("http://h:{id}")], ..Member::default() }
    }

    #[test]
    fn restore_keeps_keys_and_replaces_members() {
        let store = store().into_new_cluster(vec![member(1), member(2)]);
        assert_eq!(store.applied(), AppliedEntry { index: 2, term: 1 });
        assert_eq!(store.membership().members().count(), 2);
        assert_eq!((store.view().revision(), store.view().keys()), (5, 1));
    }

    #[test]
    fn lease_checkpoints_of_the_old_log_are_dropped() {
        for into_new_cluster in [Store::into_new_cluster, Store::into_new_cluster_with_v2] {
            let mut store = store();
            store.leases.restore(1, 600, -590);
            let store = into_new_cluster(store, vec![member(1)]);
            let leases: Vec<_> = store.leases().map(|it| (it.ttl_s, it.remaining_ttl_s)).collect();
            assert_eq!(leases, [(600, 0)]);
        }
    }

    #[test]
    fn bumped_revision_survives_checkpoint_and_export() {
        let mut store = store().into_new_cluster(vec![member(1)]);
        assert_eq!(store.skip_revisions(1000), Ok(1005));
        assert_eq!(store.skip_revisions(0), Err(Error::FutureRevision));
        assert_eq!(store.skip_revisions(i64::MAX), Err(Error::FutureRevision));
        let view = store.view();
        assert_eq!((view.revision(), view.compact_revision()), (1005, 1005));
        let expected = view.hash_kv(0).unwrap();

        let fs = MemFs::new();
        let dir = Path::new("d");
        fs.create_dir_all(dir).unwrap();
        store.checkpoint(view.conf()).write(&fs, dir).unwrap();
        let loaded = Checkpoint::load_newest(&fs, dir).unwrap().unwrap();
        assert_eq!(loaded.store.view().hash_kv(0), Ok(expected));

        let conf = view.conf();
        let chunks: Vec<Bytes> = DbExport::new(view, &conf).unwrap().map(Result::unwrap).collect();
        let path = Path::new("db");
        fs.create(path).unwrap().write_at(&chunks.concat(), 0).unwrap();
        let import = DbImport::read(&fs, path).unwrap();
        let membership = import.membership().clone();
        let loaded = import.into_loaded_with_members(1, membership);
        assert_eq!(loaded.store.view().hash_kv(0), Ok(expected));
    }
}
