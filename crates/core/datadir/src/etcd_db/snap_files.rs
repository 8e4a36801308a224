//! The `.snap` files, from which etcd before 3.7 reads the members and the v2 keys.
//!
//! etcd uses the newest file that matches a snapshot record in the log, so every checkpoint and
//! every installed snapshot gets one before the log records it. Without it, etcd falls back to an
//! older file, and refuses to start if the log no longer reaches back that far.

use std::io;

use quoin_store::{SnapFile, View};
use quoin_vfs::FileSystem;

use super::{EtcdDbError, TEMP_PREFIX, create_snap_dir, failed, publish};
use crate::DataDir;

/// Number of `.snap` files to keep, as in etcd.
const SNAP_FILES_MAX: usize = 5;
/// The first etcd version that does not read `.snap` files.
const UNREAD_SINCE: (u64, u64) = (3, 7);

/// Writes the `.snap` file for `view` and keeps all others. Does nothing for an empty store.
///
/// Startup uses this, because the log records no checkpoint until the replay is over. Any number of
/// files can then be newer than that of the log's last snapshot record.
///
/// # Errors
/// Fails on an I/O error.
pub fn add_snap_file(fs: &dyn FileSystem, dir: &DataDir, view: &View) -> Result<(), EtcdDbError> {
    if view.applied().index == 0 { Ok(()) } else { write(fs, dir, &view.snap_file()) }
}

/// Writes the `.snap` file `file` and removes old ones. Does nothing for an empty store.
///
/// # Errors
/// Fails on an I/O error.
pub fn write_snap_file(
    fs: &dyn FileSystem,
    dir: &DataDir,
    file: &SnapFile,
) -> Result<(), EtcdDbError> {
    if file.index == 0 {
        return Ok(());
    }
    write(fs, dir, file)?;

    let snap = dir.snap();
    let names = fs.list(&snap).map_err(failed(&snap))?;
    // Names sort by term and index. Skip newer files, which another thread may have written.
    // The file at index 0 belongs to `guard_version` and must stay.
    let guard = SnapFile::name(0, 0);
    let newest = SnapFile::name(file.index, file.term);
    let is_old = |name: &&String| name.ends_with(".snap") && guard < **name && **name <= newest;
    for name in names.iter().filter(is_old).rev().skip(SNAP_FILES_MAX) {
        match fs.remove(&snap.join(name)) {
            // The checkpoint thread and the log thread both prune.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => other.map_err(failed(&snap))?,
        }
    }
    Ok(())
}

/// Writes a guard file that makes etcd 3.4 refuse to start on a 3.7 cluster, or removes the guard
/// after a downgrade.
///
/// etcd 3.4 reads the cluster version only from a `.snap` file. Before the first checkpoint, it
/// would replay entries that it does not understand. The guard is a `.snap` file at index 0, which
/// matches the initial snapshot record of every WAL and contains the version.
///
/// # Errors
/// Fails on an I/O error.
pub fn guard_version(fs: &dyn FileSystem, dir: &DataDir, view: &View) -> Result<(), EtcdDbError> {
    let version = view.membership().version();
    let is_needed = version.is_some_and(|version| (version.major, version.minor) >= UNREAD_SINCE);
    let path = dir.snap().join(SnapFile::name(0, 0));
    let exists = fs.exists(&path).map_err(failed(&path))?;

    if is_needed && !exists {
        write(fs, dir, &SnapFile { index: 0, term: 0, ..view.snap_file() })?;
    } else if !is_needed && exists {
        fs.remove(&path).map_err(failed(&path))?;
        fs.sync_dir(&dir.snap()).map_err(failed(&path))?;
    }
    Ok(())
}

fn write(fs: &dyn FileSystem, dir: &DataDir, file: &SnapFile) -> Result<(), EtcdDbError> {
    let SnapFile { index, term, .. } = *file;
    let bytes = file.encode();

    create_snap_dir(fs, dir)?;
    let snap = dir.snap();
    let draft = snap.join(format!("{TEMP_PREFIX}.{index:x}"));
    let path = snap.join(SnapFile::name(index, term));
    publish(fs, &draft, &path, &mut None, |file, path| {
        file.write_at(&bytes, 0).map_err(failed(path))
    })?;
    fs.sync_dir(&snap).map_err(failed(&snap))
}
