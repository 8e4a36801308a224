//! Edits the files of running members, as a cleanup job or an operator would.
//!
//! A moved directory is put back before its member starts again, so the checks of recovery show
//! whether an acknowledged write was lost.
//!
//! Invariant: a member changes nothing at the old path of a directory that was moved away.

use std::io;
use std::path::{Path, PathBuf};

use quoin_node::LogWork;
use quoin_vfs::{FileSystem, MemFs};

use super::{DATA_ROOT, Simulation, TraceEvent, data_dir};
use crate::check::{CheckResult, ensure, unexpected};
use crate::coverage::Mark;
use crate::member::MovedDirectory;
use crate::operator::files::{DirectoryImage, read_file};
use crate::sabotage::Sabotage;

/// Where a moved directory is.
const ASIDE: &str = "/aside";

impl Simulation {
    pub(super) fn edit_files(&mut self, member: usize) -> CheckResult {
        let machine = &self.members[member];
        if machine.process.is_none() || machine.disk.stopped() {
            return Ok(());
        }
        // Only the member's own operations may stop its disk.
        machine.disk.stop_after(u64::MAX);

        match self.faults.between(0, 3) {
            0 => self.delete_temporary_files(member).map_err(unexpected),
            1 => {
                self.members[member].loses_log_tail = true;
                Ok(())
            }
            _ if machine.moved.is_some() => self.put_directory_back(member),
            _ => self.move_directory(member).map_err(unexpected),
        }
    }

    fn delete_temporary_files(&mut self, member: usize) -> io::Result<()> {
        let own = self.members[member].files.clone();
        for dir in [data_dir().wal(), data_dir().store()] {
            for name in own.list(&dir)?.iter().filter(|name| name.ends_with(".tmp")) {
                own.remove(&dir.join(name))?;
                self.coverage.hit(Mark::TemporaryFileDeleted);
                self.note(TraceEvent::FilesEdited { member, edit: "delete a temporary file" });
            }
        }
        Ok(())
    }

    /// Deletes the last WAL segment if that is due, and returns its path. The caller must sync
    /// `batch` at once: no member survives a crash before it has written the segment again.
    pub(super) fn delete_log_tail(&mut self, member: usize, batch: &[LogWork]) -> Option<PathBuf> {
        let machine = &self.members[member];
        let syncs_entries = batch.iter().any(|work| work.must_sync && !work.entries.is_empty());
        if !machine.loses_log_tail || !syncs_entries || machine.disk.stopped() {
            return None;
        }
        machine.disk.stop_after(u64::MAX);

        let wal = data_dir().wal();
        let names = machine.files.list(&wal).ok()?;
        let tail = wal.join(names.iter().rfind(|name| name.ends_with(".wal"))?);
        remove_durably(&machine.files, &tail).ok()?;

        self.members[member].loses_log_tail = self.has_bug(Sabotage::AckToDeletedFile);
        self.coverage.hit(Mark::LogTailDeleted);
        self.note(TraceEvent::FilesEdited { member, edit: "delete the last segment" });
        Some(tail)
    }

    /// With the `AckToDeletedFile` bug, undoes the copy that a sync has made of the deleted `tail`.
    pub(super) fn plant_in_deleted_tail(&self, member: usize, tail: &Path) {
        if self.has_bug(Sabotage::AckToDeletedFile) {
            remove_durably(&self.members[member].files, tail).ok();
        }
    }

    /// Moves one of the member's directories away, and leaves nothing, an empty directory or a copy
    /// in its place.
    fn move_directory(&mut self, member: usize) -> io::Result<()> {
        let root = Path::new(DATA_ROOT);
        let dirs = [root.to_owned(), root.join("member"), data_dir().wal(), data_dir().store()];
        let path = self.faults.pick(&dirs).clone();
        let disk = self.members[member].disk.clone();
        rename_durably(&disk, &path, Path::new(ASIDE))?;

        let edit = match self.faults.between(0, 3) {
            0 => "move a directory",
            1 => {
                disk.create_dir_all(&path)?;
                "replace a directory with an empty one"
            }
            _ => {
                copy_durably(&disk, Path::new(ASIDE), &path)?;
                "replace a directory with a copy"
            }
        };
        disk.sync_dir(parent(&path))?;

        let successor = read_directory(&disk, &path);
        let mark = if successor.is_some() { Mark::DirectoryReplaced } else { Mark::DirectoryMoved };
        self.coverage.hit(mark);
        self.note(TraceEvent::FilesEdited { member, edit });
        self.members[member].moved = Some(MovedDirectory { path, successor });
        Ok(())
    }

    /// Checks the old path of the member's moved directory, if any, and moves the directory back.
    /// A stopped disk has to wait for its crash.
    pub(super) fn put_directory_back(&mut self, member: usize) -> CheckResult {
        let disk = self.members[member].disk.clone();
        let moved = self.members[member].moved.take_if(|_| !disk.stopped());
        let Some(MovedDirectory { path, successor }) = moved else { return Ok(()) };

        ensure(read_directory(&disk, &path) == successor, || {
            format!("member {member} has written to {path:?}, which is no longer its directory")
        })?;

        if successor.is_some() {
            remove_tree(&disk, &path).map_err(unexpected)?;
        }
        self.note(TraceEvent::FilesEdited { member, edit: "move a directory back" });
        rename_durably(&disk, Path::new(ASIDE), &path).map_err(unexpected)
    }
}

fn read_directory(disk: &MemFs, path: &Path) -> Option<DirectoryImage> {
    disk.list(path).is_ok().then(|| DirectoryImage::read(disk, &path.to_string_lossy()))
}

fn copy_durably(disk: &MemFs, from: &Path, to: &Path) -> io::Result<()> {
    let Ok(names) = disk.list(from) else {
        let file = disk.create(to)?;
        file.write_at(&read_file(disk, from)?, 0)?;
        return file.sync_all();
    };

    disk.create_dir_all(to)?;
    names.iter().try_for_each(|name| copy_durably(disk, &from.join(name), &to.join(name)))?;
    disk.sync_dir(to)
}

fn remove_tree(disk: &MemFs, path: &Path) -> io::Result<()> {
    for name in disk.list(path).unwrap_or_default() {
        remove_tree(disk, &path.join(name))?;
    }
    disk.remove(path)
}

fn remove_durably(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    fs.remove(path)?;
    fs.sync_dir(parent(path))
}

fn rename_durably(disk: &MemFs, from: &Path, to: &Path) -> io::Result<()> {
    disk.rename(from, to)?;
    disk.sync_dir(parent(to))?;
    disk.sync_dir(parent(from))
}

fn parent(path: &Path) -> &Path {
    path.parent().expect("the root is never edited")
}
