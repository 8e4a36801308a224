//! Checks that interrupted imports leave nothing that keeps the next one from fitting.

use std::error::Error;
use std::sync::Arc;

use quoin_datadir::etcd_db::write_snap_file;
use quoin_datadir::{OtherMembers, RecoverError};
use quoin_raft::{HardState, Index, SnapshotMeta, Term};
use quoin_store::AppliedEntry;
use quoin_vfs::{CrashMode, FileSystem, MemFs};
use quoin_wal::Wal;

use super::{DATA_ROOT, Simulation, data_dir};
use crate::check::{CheckResult, Violation};
use crate::coverage::Mark;
use crate::operator::files::{DirectoryImage, belongs_to_etcd, is_wal_segment};
use crate::operator::histories::database_of;
use crate::plan::SpacePlan;
use crate::sabotage::Sabotage;
use crate::store_files;

/// The number of imports that crash before one may finish.
const INTERRUPTIONS: u64 = 3;

impl Simulation {
    /// Turns a copy of the leader's directory into etcd's, and imports it on a disk that has space
    /// for one import.
    pub(super) fn check_interrupted_import(&mut self) -> CheckResult {
        let Some(member) = self.leader() else { return Ok(()) };
        let files = self.etcd_directory(member).map_err(|error| format!("no copy: {error}"))?;

        let unlimited = files.mount();
        let ops_before = unlimited.ops();
        self.import(member, &unlimited).map_err(|error| format!("an import fails: {error}"))?;
        let ops = unlimited.ops() - ops_before;

        let mut disk = files.mount();
        disk.set_capacity(unlimited.used_bytes() + SpacePlan::SEGMENT_BYTES);
        for attempt in 0..INTERRUPTIONS {
            disk.stop_after(disk.ops() + self.faults.between(0, ops));
            if self.import(member, &disk).is_err() {
                self.coverage.hit(Mark::ImportInterrupted);
            }
            disk = disk.crash(CrashMode::KeepAll);
            if self.has_bug(Sabotage::ImportLeftoversKept) {
                pin_segments(&disk, attempt)?;
            }
        }
        let imported = self.import(member, &disk);
        Ok(imported.map_err(|error| format!("an import fails after an interruption: {error}"))?)
    }

    /// Returns the files that an etcd would have, right after a snapshot of the member's state.
    fn etcd_directory(&mut self, member: usize) -> Result<DirectoryImage, Box<dyn Error>> {
        let view = self.process(member).view.clone();
        let dir = data_dir();
        let all = DirectoryImage::read(&self.members[member].disk, DATA_ROOT);
        let mut files = all.filter(is_wal_segment);
        files.write(dir.database(), database_of(&view).map_err(|violation| violation.message)?);

        let disk = files.mount();
        write_snap_file(&disk, &dir, &view.snap_file())?;
        let from = quoin_wal::snapshots(&disk, &dir.wal())?.pop();
        let options = self.wal_options(member);
        let (mut wal, replay) =
            Wal::open(Arc::new(disk.clone()), &dir.wal(), from.as_ref(), &options)?;
        let AppliedEntry { index, term } = view.applied();
        let conf = self.process(member).node.raft().conf().clone();
        wal.append_snapshot(&SnapshotMeta { index: Index(index), term: Term(term), conf })?;
        wal.append(Some(&HardState { commit: Index(index), ..replay.hard_state }), &[])?;
        wal.sync()?;

        Ok(DirectoryImage::read(&disk, DATA_ROOT).filter(belongs_to_etcd))
    }

    fn import(&self, member: usize, disk: &MemFs) -> Result<(), RecoverError> {
        let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
        let options = self.wal_options(member);
        let bootstrap = self.bootstrap(member);
        quoin_datadir::open(&fs, &data_dir(), &options, &bootstrap, OtherMembers::Kept, 0).map(drop)
    }
}

/// Gives each segment a second name, so that removing it frees nothing.
fn pin_segments(disk: &MemFs, attempt: u64) -> Result<(), Violation> {
    for (number, path) in store_files::list(disk, "segment-").iter().enumerate() {
        let pin = format!("{DATA_ROOT}/pinned-{attempt}-{number}");
        disk.link(path, pin.as_ref()).map_err(|error| error.to_string())?;
    }
    Ok(())
}
