//! The reference model of an operator run: every history that the cluster has had.
//!
//! A history is a sequence of committed entries with the state after each. The states come from a
//! store that has no files and no options and never restarts. `model` checks separately that the
//! store applies entries correctly.

use std::path::Path;

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::RangeRequest;
use quoin_datadir::data_of;
use quoin_raft::{Entry, Index};
use quoin_store::{DbExport, DbImport, Member, Store, View};
use quoin_vfs::{FileSystem, MemFs};

use crate::check::{CheckResult, Violation, ensure, unexpected};
use crate::workload::Workload;

#[derive(Debug)]
pub(super) struct HistoryTree {
    /// All histories. The last is the current one.
    all: Vec<HistoryBranch>,
    /// The state at the end of the current history.
    store: Store,
}

#[derive(Clone, Debug)]
pub(super) struct HistoryBranch {
    /// The initial snapshot and members, if the history starts with a restore.
    origin: Option<(Bytes, Vec<Member>)>,
    entries: Vec<Entry>,
    /// The initial state, and the state after each entry.
    views: Vec<View>,
}

impl HistoryTree {
    pub(super) fn new() -> Self {
        let store = Store::new();
        let first = HistoryBranch { origin: None, entries: Vec::new(), views: vec![store.view()] };
        Self { all: vec![first], store }
    }

    pub(super) fn all(&self) -> &[HistoryBranch] {
        &self.all
    }

    pub(super) fn current(&self) -> &HistoryBranch {
        &self.all[self.current_number()]
    }

    pub(super) fn current_number(&self) -> usize {
        self.all.len() - 1
    }

    /// Returns the newest state of the current history.
    pub(super) fn latest(&self) -> &View {
        self.current().views.last().expect("a history has an initial state")
    }

    pub(super) fn last_index(&self) -> Index {
        Index(self.store.applied().index)
    }

    pub(super) fn committed_entries(&self) -> u64 {
        self.all.iter().map(|history| history.entries.len() as u64).sum()
    }

    /// Appends a newly committed entry to the current history, or checks an older one against it.
    pub(super) fn commit(&mut self, entry: &Entry) -> CheckResult {
        if entry.index != self.last_index().next() {
            return self.current().check_entry(entry);
        }
        apply(&mut self.store, entry)?;
        let history = self.all.last_mut().expect("there is always a history");
        history.entries.push(entry.clone());
        history.views.push(self.store.view());
        Ok(())
    }

    /// Starts a new current history that branches from `history` after `index`.
    pub(super) fn fork(&mut self, history: usize, index: Index) -> CheckResult {
        let mut fork = self.all[history].clone();
        fork.entries.retain(|entry| entry.index <= index);
        fork.views.truncate(fork.entries.len() + 1);
        self.store = match &fork.origin {
            Some((snapshot, members)) => restored(snapshot, members)?,
            None => Store::new(),
        };
        fork.entries.iter().try_for_each(|entry| apply(&mut self.store, entry))?;
        self.all.push(fork);
        Ok(())
    }

    /// Starts a new current history for a cluster restored from `snapshot`.
    pub(super) fn restore(&mut self, snapshot: Bytes, members: Vec<Member>) -> CheckResult {
        self.store = restored(&snapshot, &members)?;
        let (origin, views) = (Some((snapshot, members)), vec![self.store.view()]);
        self.all.push(HistoryBranch { origin, entries: Vec::new(), views });
        Ok(())
    }
}

impl HistoryBranch {
    pub(super) fn check_entry(&self, entry: &Entry) -> CheckResult {
        let known =
            self.position(entry.index.0).and_then(|it| self.entries.get(it.checked_sub(1)?));
        ensure(known == Some(entry), || {
            format!("its entry {} of term {} is not the committed one", entry.index, entry.term)
        })
    }

    /// Compares a cheap summary of `view` with this history, and returns the expected view.
    pub(super) fn check_summary(&self, view: &View) -> Result<&View, Violation> {
        let index = view.applied().index;
        let Some(expected) = self.state_at(index) else {
            return Err(format!("the history has no state at its index {index}").into());
        };
        let summary = |view: &View| {
            let members: Vec<_> = view.membership().members().map(|it| it.id).collect();
            let revisions = (view.revision(), view.compact_revision());
            (view.applied(), revisions, view.keys(), members, view.state_point().state)
        };
        let (found, wanted) = (summary(view), summary(expected));
        ensure(found == wanted, || {
            format!("it has (entry, revisions, keys, members, hash) {found:?}, expected {wanted:?}")
        })?;
        Ok(expected)
    }

    /// Compares all keys and leases with this history. A member with corrupt files may fail to read
    /// a key, but must not return a wrong value.
    pub(super) fn check_state(&self, view: &View, is_corrupt: bool) -> CheckResult {
        let expected = self.check_summary(view)?;
        for pair in expected.range(&Workload::everything()).map_err(unexpected)?.kvs {
            let request = RangeRequest { key: pair.key.clone(), ..RangeRequest::default() };
            let found = view.range(&request).map(|response| response.kvs);
            let is_lost = is_corrupt && found == Err(Error::Corrupt);
            ensure(is_lost || found.as_deref() == Ok(std::slice::from_ref(&pair)), || {
                format!("it returns {found:?}, expected {pair:?}")
            })?;
        }
        let rest = |view: &View| {
            let leases: Vec<_> = view.leases().map(|lease| (lease.id, lease.ttl_s)).collect();
            let v2 =
                view.v2().get(b"/1", true).map(|listing| listing.descendants).unwrap_or_default();
            (leases, v2, view.hash_kv(0).ok().filter(|_| !is_corrupt))
        };
        let (found, wanted) = (rest(view), rest(expected));
        ensure(found == wanted, || {
            format!("it has (leases, v2 keys, hash) {found:?}, expected {wanted:?}")
        })
    }

    pub(super) fn state_at(&self, index: u64) -> Option<&View> {
        self.views.get(self.position(index)?)
    }

    fn position(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.views[0].applied().index)?).ok()
    }
}

/// Encodes `view` in the format of `snapshot save`.
pub(super) fn snapshot_of(view: &View) -> Result<Bytes, Violation> {
    collect(DbExport::with_v2(view.clone(), &view.conf()).map_err(unexpected)?)
}

/// Encodes `view` as etcd's `member/snap/db`, which has no v2 keys.
pub(crate) fn database_of(view: &View) -> Result<Bytes, Violation> {
    collect(DbExport::new(view.clone(), &view.conf()).map_err(unexpected)?)
}

fn collect(export: DbExport) -> Result<Bytes, Violation> {
    let chunks: Vec<Bytes> = export.collect::<Result<_, _>>().map_err(unexpected)?;
    Ok(chunks.concat().into())
}

/// Returns the initial state of a cluster that is restored from a snapshot.
pub(super) fn restored(snapshot: &[u8], members: &[Member]) -> Result<Store, Violation> {
    let (disk, path) = (MemFs::new(), Path::new("snapshot.db"));
    disk.create(path).and_then(|file| file.write_at(snapshot, 0)).map_err(unexpected)?;
    let import = DbImport::read(&disk, path).map_err(unexpected)?;
    Ok(import
        .into_loaded_with_v2(1)
        .map_err(unexpected)?
        .store
        .into_new_cluster_with_v2(members.to_vec()))
}

fn apply(store: &mut Store, entry: &Entry) -> CheckResult {
    let data = data_of(entry).map_err(unexpected)?;
    store.apply(entry.index.0, entry.term.0, data).map(drop).map_err(unexpected)
}
