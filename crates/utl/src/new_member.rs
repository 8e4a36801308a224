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
use quoin_node::{DataDir, etcd_db};
use quoin_raft::{NodeId, Term};
use quoin_store::Store;
use quoin_vfs::FileSystem;
use quoin_wal::{Metadata, Options};

use crate::cluster::Cluster;
use crate::files::{create_dir_durably, failed};

/// All entries of a new log are of this term.
pub(crate) const FIRST_TERM: Term = Term(1);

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
        if exists(data_dir)? && !fs.list(data_dir).is_ok_and(|names| names.is_empty()) {
            return Err(format!("data-dir {} not empty or could not be read", quoted(data_dir)));
        }
        if exists(wal_dir)? {
            return Err(format!("wal-dir {} exists", quoted(wal_dir)));
        }
        Ok(())
    }

    pub(crate) fn write_store(&self, fs: &dyn FileSystem, store: &mut Store) -> Result<(), String> {
        let dir = self.dir();
        create_dir_durably(fs, &dir.snap())?;
        let _lock = etcd_db::lock_new(fs, &dir).map_err(|error| error.to_string())?;
        restored::write_store(fs, &dir, store).map_err(|error| error.to_string())?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        etcd_db::write_new(fs, &dir, &store.view(), now_ms).map_err(|error| error.to_string())
    }

    pub(crate) fn write_log(&self, fs: &Arc<dyn FileSystem>) -> Result<(), String> {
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
        written.map_err(|error| error.to_string())
    }

    fn dir(&self) -> DataDir {
        DataDir::new(&self.data_dir).with_wal(&self.wal_dir)
    }
}
