//! Writes the data directory of a member of a restored cluster.
//!
//! ```text
//! <data-dir>/member/store/  a checkpoint with the restored keys and the new cluster's members
//! <data-dir>/member/snap/   the same state as an etcd database, which installers expect
//! <data-dir>/member/wal/    a WAL with one membership entry for each member
//! ```
//!
//! The WAL is written last and appears atomically, so an incomplete directory is not a valid
//! member.
//!
//! See `quoin_datadir::restored` for the file contents.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use quoin_backup::RESTORE_SCRATCH;
use quoin_datadir::choice::withdraw_founding;
use quoin_datadir::etcd_db::EtcdDbError;
#[cfg(test)]
pub(crate) use quoin_datadir::restored::addition;
use quoin_datadir::{DataDir, Marker, RecoverError, etcd_db, restored};
use quoin_gocompat::quote;
use quoin_log::info;
use quoin_raft::{NodeId, Term};
use quoin_store::Store;
use quoin_vfs::FileSystem;
use quoin_wal::{Wal, WalError, WalMetadata, WalOptions};

use crate::cluster::RestoredCluster;
use crate::created::{Created, LOST_AND_FOUND};
use crate::files::{failed, side_by_side};

/// The term of all entries in a restored member's WAL.
pub(crate) const FIRST_TERM: Term = Term(1);
/// The member to write and its destination directories.
pub(crate) struct NewMember {
    pub(crate) data_dir: PathBuf,
    pub(crate) wal_dir: PathBuf,
    pub(crate) cluster: RestoredCluster,
}

impl NewMember {
    fn check_destination_empty(&self, fs: &dyn FileSystem) -> Result<(), String> {
        let exists = |path: &Path| fs.exists(path).map_err(|error| failed("stat", path, &error));
        let (data_dir, wal_dir) = (&self.data_dir, &self.wal_dir);
        let is_empty = |names: Vec<String>| names.iter().all(|name| is_unused(fs, data_dir, name));
        if exists(data_dir)? && !fs.list(data_dir).is_ok_and(is_empty) {
            return Err(format!("data-dir {} not empty or could not be read", quoted(data_dir)));
        }
        check_no_wal(fs, wal_dir)
    }

    /// Writes the member's files, with the store that `load` returns. On failure, removes
    /// everything that it created.
    ///
    /// [`RESTORE_SCRATCH`] exists meanwhile, so that a server bootstraps no empty cluster here if
    /// this process is killed.
    pub(crate) fn write(
        &self,
        shared: &Arc<dyn FileSystem>,
        load: impl FnOnce() -> Result<Store, String>,
    ) -> Result<(), String> {
        let fs = shared.as_ref();
        self.check_destination_empty(fs)?;

        let scratch = self.data_dir.join(RESTORE_SCRATCH);
        let mut created = Created::default();
        let written = created.directory(fs, &scratch).and_then(|()| {
            let mut store = load()?;
            // Check again: reading the snapshot takes a while, and cleanup must remove only files
            // that this restore created.
            self.check_destination_empty(fs)?;
            remove_permission(fs, &self.data_dir)?;
            self.write_files(shared, &mut store)
        });
        written.inspect_err(|_| created.remove(fs))?;

        // Next to a member, the directory has no effect.
        fs.remove(&scratch).ok();
        Ok(())
    }

    /// Like `write`, for a data directory that is already known to have no member.
    pub(crate) fn write_files(
        &self,
        fs: &Arc<dyn FileSystem>,
        store: &mut Store,
    ) -> Result<(), String> {
        let mut created = Created::default();
        self.try_write(fs, store, &mut created).inspect_err(|_| created.remove(fs.as_ref()))
    }

    fn try_write(
        &self,
        shared: &Arc<dyn FileSystem>,
        store: &mut Store,
        created: &mut Created,
    ) -> Result<(), String> {
        let fs = shared.as_ref();
        let dir = self.dir();
        let member = self.data_dir.join("member");

        created.directory(fs, &member)?;
        // A path with `..` can resolve to an existing member once its parents have been created.
        if !created.paths.contains(&member) {
            return Err(format!("{} exists", member.display()));
        }

        created.directory(fs, &dir.snap())?;
        let lock = etcd_db::lock_new(fs, &dir);
        if !matches!(lock, Err(EtcdDbError::InUse { .. })) {
            created.filled.push(member);
        }
        created.lock = Some(lock.map_err(|error| error.to_string())?);

        // Create the directory first, so that the WAL is written in place and leaves no temporary
        // sibling directory.
        created.directory(fs, &dir.wal())?;
        if !Wal::is_vacant(fs, &dir.wal()).map_err(|error| error.to_string())? {
            return Err(format!("wal-dir {:?} exists", dir.wal()));
        }

        self.write_store(fs, store)?;
        let written = self.write_log(shared);
        if !matches!(
            written,
            Err(RecoverError::Wal(WalError::Exists { .. } | WalError::Locked { .. }))
        ) {
            created.filled.push(dir.wal());
        }
        written.map_err(|error| error.to_string())
    }

    fn write_store(&self, fs: &dyn FileSystem, store: &mut Store) -> Result<(), String> {
        let dir = self.dir();
        let view = store.view();
        let (database, checkpoint) = side_by_side(
            || etcd_db::write_new(fs, &dir, &view, now_ms()),
            || restored::write_store(fs, &dir, store),
        )?;
        checkpoint.map_err(|error| error.to_string())?;
        database.map_err(|error| error.to_string())
    }

    fn write_log(&self, fs: &Arc<dyn FileSystem>) -> Result<(), RecoverError> {
        let RestoredCluster { id, local, members } = &self.cluster;
        for member in members {
            info!(
                "added member",
                "cluster-id" => format!("{id:x}"),
                "local-member-id" => format!("{local:x}"),
                "added-peer-id" => format!("{:x}", member.id),
                "added-peer-peer-urls" => member.peer_urls.clone(),
            );
        }
        let metadata = WalMetadata { node: NodeId(*local), cluster: *id };
        restored::write_log(fs, &self.dir(), &WalOptions::default(), metadata, members)
    }

    fn dir(&self) -> DataDir {
        DataDir::new(&self.data_dir).with_wal(&self.wal_dir)
    }
}

/// Returns whether a restore may proceed despite the entry `name` of a data directory.
pub(crate) fn is_unused(fs: &dyn FileSystem, data_dir: &Path, name: &str) -> bool {
    match name {
        LOST_AND_FOUND => true,
        RESTORE_SCRATCH => fs.list(&data_dir.join(name)).is_ok_and(|names| names.is_empty()),
        "member" => has_only_permission(fs, data_dir),
        _ => false,
    }
}

/// Fails unless `wal_dir` is absent or empty.
pub(crate) fn check_no_wal(fs: &dyn FileSystem, wal_dir: &Path) -> Result<(), String> {
    let exists = fs.exists(wal_dir).map_err(|error| failed("stat", wal_dir, &error))?;
    if exists && !Wal::is_vacant(fs, wal_dir).unwrap_or(false) {
        return Err(format!("wal-dir {} exists", quoted(wal_dir)));
    }
    Ok(())
}

/// Removes an unused permission to found a cluster. A node that was meant to be restored must not
/// found an empty cluster, even if the restore fails.
pub(crate) fn remove_permission(fs: &dyn FileSystem, data_dir: &Path) -> Result<(), String> {
    if !has_only_permission(fs, data_dir) {
        return Ok(());
    }
    let member = data_dir.join("member");
    let removed = withdraw_founding(fs, &DataDir::new(data_dir)).and_then(|()| fs.remove(&member));
    removed.map_err(|error| failed("remove", &member, &error))
}

/// Returns whether `member` holds nothing but the permission to found a cluster.
fn has_only_permission(fs: &dyn FileSystem, data_dir: &Path) -> bool {
    fs.list(&data_dir.join("member")).is_ok_and(|names| names == [Marker::Founding.name()])
}

fn quoted(path: &Path) -> String {
    quote(path.to_string_lossy().as_bytes())
}

/// Returns the Unix time, for the stamp of `member/snap/db`.
pub(crate) fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}
