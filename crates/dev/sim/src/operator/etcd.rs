//! A fake etcd that runs on the data directories of a stopped cluster.
//!
//! Like etcd, it reads and writes only the WAL segments and `member/snap`, and leaves all other
//! files untouched.

use std::sync::Arc;

use bytes::Bytes;
use quoin_raft::{Entry, EntryKind, HardState, Index, NodeId, Term};
use quoin_vfs::{FileSystem, MemFs};
use quoin_wal::Wal;

use super::OperatorRun;
use super::files::{DirectoryImage, belongs_to_etcd, is_wal_segment};
use super::histories::database_of;
use super::machine::Promises;
use crate::check::{CheckResult, Violation, unexpected};
use crate::coverage::Mark;
use crate::simulation::{DATA_ROOT, data_dir};
use crate::workload::LoggedRequest;

impl OperatorRun {
    /// Commits writes on all members in a new term. Returns false, and changes nothing, if etcd
    /// would not start on one of the directories.
    pub(super) fn serve_with_etcd(&mut self) -> Result<bool, Violation> {
        let last = self.histories.last_index();
        let logs = self.machines.values().map(|machine| open_log(&machine.stopped.files, last));
        let Some(logs) = logs.collect::<Option<Vec<_>>>() else { return Ok(false) };

        let terms = self.machines.values().map(|machine| machine.stopped.promises.term.0);
        let term = Term(terms.max().unwrap_or(0) + 1);
        let entries = self.commit_etcd_entries(last, term)?;

        let commit = self.histories.last_index();
        self.coverage.hit(Mark::EtcdServed);
        self.note(&format!("etcd serves up to {commit} in term {term}"));

        let database = database_of(self.histories.latest())?;
        let state = HardState { term, vote: NodeId::NONE, commit };
        for (machine, (disk, mut wal)) in self.machines.values_mut().zip(logs) {
            wal.append(Some(&state), &entries).and_then(|()| wal.sync()).map_err(unexpected)?;
            let stopped = &mut machine.stopped;
            stopped.files.unpack(DirectoryImage::read(&disk, DATA_ROOT).filter(is_wal_segment));
            stopped.files.write(data_dir().snap().join("db"), database.clone());
            let metadata = stopped.promises.metadata;
            stopped.promises = Promises { metadata, term, commit, ..Promises::default() };
        }
        Ok(true)
    }

    /// Draws the entries that etcd appends after `last`, and commits them to the current history.
    fn commit_etcd_entries(&mut self, last: Index, term: Term) -> Result<Vec<Entry>, Violation> {
        let mut entries = Vec::new();
        for offset in 1..=self.rng.between(1, 80) {
            let mut data = if offset == 1 { Bytes::new() } else { self.next_write() };
            // Skip the first v2 write, which etcd applies differently from quoin at the simulated
            // cluster version.
            let affects_cluster = match LoggedRequest::read(&data)? {
                LoggedRequest::V2(_) => true,
                LoggedRequest::V3(request) => {
                    request.cluster_version_set.is_some() || request.downgrade_info_set.is_some()
                }
            };
            if affects_cluster && !self.histories.latest().v2().is_used() {
                data = Bytes::new();
            }

            let entry = Entry { kind: EntryKind::Normal, term, index: last + offset, data };
            self.histories.commit(&entry)?;
            entries.push(entry);
        }
        Ok(entries)
    }

    /// Starts members on directories that hold etcd's files alongside quoin's from an earlier
    /// import. A member that refuses must start once only etcd's files remain.
    pub(super) fn take_over_again(&mut self) -> CheckResult {
        self.coverage.hit(Mark::SecondTakeover);
        for id in self.ids() {
            if let Ok(started) = self.recover(id) {
                self.admit(id, started)?;
                continue;
            }
            let files = &mut self.machine(id).stopped.files;
            *files = files.filter(belongs_to_etcd);
            self.start(id)?;
        }
        self.run_with_corruption()
    }
}

/// Opens a copy of the WAL, if it is intact and its last index is `last`.
fn open_log(files: &DirectoryImage, last: Index) -> Option<(MemFs, Wal)> {
    let disk = files.filter(belongs_to_etcd).mount();
    let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
    let from = quoin_wal::snapshots(&disk, &data_dir().wal()).ok()?.pop()?;
    let options = quoin_wal::WalOptions { segment_bytes: 1 << 20, fill_bytes: 4096 };
    let (wal, _) = Wal::open(fs, &data_dir().wal(), Some(&from), &options).ok()?;
    (wal.last_index() == last).then_some((disk, wal))
}
