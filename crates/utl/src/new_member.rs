//! The files of a member of a restored cluster.
//!
//! ```text
//! <data-dir>/member/store/  a checkpoint: the keys of the snapshot, the members of the new cluster
//! <data-dir>/member/snap/   the same state as an etcd database, which installers look for
//! <data-dir>/member/wal/    a log of as many entries as there are members, each of which adds one
//! ```
//!
//! The log comes last and with one name, so a directory without it is no member's.
//!
//! Not here: the contents of the files (`quoin_node::recover::restored`).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use quoin_gotext::quote;
use quoin_log::info;
use quoin_node::recover::restored;
#[cfg(test)]
pub(crate) use quoin_node::recover::restored::addition;
use quoin_node::{DataDir, RecoverError, etcd_db};
use quoin_raft::{NodeId, Term};
use quoin_store::Store;
use quoin_vfs::FileSystem;
use quoin_wal::{Metadata, Options, Wal, WalError};

use crate::cluster::Cluster;
use crate::files::{create_dir_durably, failed};

/// All entries of a new log are of this term.
pub(crate) const FIRST_TERM: Term = Term(1);
/// What a freshly formatted mount point contains.
const LOST_AND_FOUND: &str = "lost+found";
/// Levels below `member`.
const DEPTH_MAX: usize = 2;

/// Which member is written, and where.
pub(crate) struct NewMember {
    pub(crate) data_dir: PathBuf,
    pub(crate) wal_dir: PathBuf,
    pub(crate) cluster: Cluster,
}

impl NewMember {
    pub(crate) fn check_free(&self, fs: &dyn FileSystem) -> Result<(), String> {
        let quoted = |path: &Path| quote(path.to_string_lossy().as_bytes());
        let exists = |path: &Path| fs.exists(path).map_err(|error| failed("stat", path, &error));
        let (data_dir, wal_dir) = (&self.data_dir, &self.wal_dir);
        let is_empty = |names: Vec<String>| names.iter().all(|name| name == LOST_AND_FOUND);
        if exists(data_dir)? && !fs.list(data_dir).is_ok_and(is_empty) {
            return Err(format!("data-dir {} not empty or could not be read", quoted(data_dir)));
        }
        if exists(wal_dir)? && !Wal::is_vacant(fs, wal_dir).unwrap_or(false) {
            return Err(format!("wal-dir {} exists", quoted(wal_dir)));
        }
        Ok(())
    }

    /// Writes the member. After a failure it removes what it has created.
    pub(crate) fn write(&self, fs: &Arc<dyn FileSystem>, store: &mut Store) -> Result<(), String> {
        // Again, because reading a snapshot takes long and only our own files may be removed.
        self.check_free(fs.as_ref())?;
        self.write_files(fs, store)
    }

    /// The same for a data directory that is known to have no member.
    pub(crate) fn write_files(
        &self,
        fs: &Arc<dyn FileSystem>,
        store: &mut Store,
    ) -> Result<(), String> {
        let dir = self.dir();
        let (member, wal) = (self.data_dir.join("member"), dir.wal());
        let is_missing = |path: &&Path| fs.exists(path).is_ok_and(|exists| !exists);
        let above = [&wal, &member].into_iter().flat_map(|path| path.ancestors());
        let created: Vec<&Path> = above.filter(is_missing).collect();
        // Directories are removed only if they are empty, so this is safe without the lock.
        let remove_created = || created.iter().for_each(|path| drop(fs.remove(path)));
        create_dir_durably(fs.as_ref(), &dir.snap()).inspect_err(|_| remove_created())?;
        let _lock = etcd_db::lock_new(fs.as_ref(), &dir).map_err(|error| error.to_string())?;
        self.write_store(fs.as_ref(), store).inspect_err(|_| {
            remove_contents(fs.as_ref(), &member, DEPTH_MAX);
            remove_created();
        })?;
        // Created here, so that the log is written in place and leaves no draft beside it.
        let mut owns_log = false;
        let written = create_dir_durably(fs.as_ref(), &wal).and_then(|()| {
            owns_log = Wal::is_vacant(fs.as_ref(), &wal).unwrap_or(false);
            self.write_log(fs, &mut owns_log)
        });
        written.inspect_err(|_| {
            // The log first: without it the rest is no member.
            if owns_log {
                remove_contents(fs.as_ref(), &wal, 1);
            }
            remove_contents(fs.as_ref(), &member, DEPTH_MAX);
            remove_created();
        })
    }

    fn write_store(&self, fs: &dyn FileSystem, store: &mut Store) -> Result<(), String> {
        let dir = self.dir();
        restored::write_store(fs, &dir, store).map_err(|error| error.to_string())?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        etcd_db::write_new(fs, &dir, &store.view(), now_ms).map_err(|error| error.to_string())
    }

    /// Clears `owns_log` if another process turns out to use the directory.
    fn write_log(&self, fs: &Arc<dyn FileSystem>, owns_log: &mut bool) -> Result<(), String> {
        let Cluster { id, local, members } = &self.cluster;
        for member in members {
            info!(
                "added member",
                "cluster-id" => format!("{id:x}"),
                "local-member-id" => format!("{local:x}"),
                "added-peer-id" => format!("{:x}", member.id),
                "added-peer-peer-urls" => member.peer_urls.clone(),
            );
        }
        let metadata = Metadata { node: NodeId(*local), cluster: *id };
        let written = restored::write_log(fs, &self.dir(), &Options::default(), metadata, members);
        if let Err(RecoverError::Wal(WalError::Exists { .. } | WalError::Locked { .. })) = written {
            *owns_log = false;
        }
        written.map_err(|error| error.to_string())
    }

    fn dir(&self) -> DataDir {
        DataDir::new(&self.data_dir).with_wal(&self.wal_dir)
    }
}

/// Empties a directory, `depth` levels deep. Errors are ignored, because the caller reports the one
/// that made the restore fail.
fn remove_contents(fs: &dyn FileSystem, dir: &Path, depth: usize) {
    for name in fs.list(dir).unwrap_or_default().iter().filter(|name| *name != LOST_AND_FOUND) {
        if depth > 1 {
            remove_contents(fs, &dir.join(name), depth - 1);
        }
        fs.remove(&dir.join(name)).ok();
    }
}
