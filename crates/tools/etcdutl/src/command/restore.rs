//! `snapshot restore`: the directory of a new member from a snapshot.
//!
//! Invariants:
//! - Nothing is written before the whole snapshot has been read and found right.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_backup::Timestamp;
use quoin_bbolt::{Db, Origin};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, Values};
use quoin_log::{info, warn};
use quoin_store::{DbImport, Store};
use quoin_vfs::FileSystem;

use crate::action::{Action, Command, Invocation};
use crate::cluster::Cluster;
use crate::files::{Checksum, check_sum, path_of};
use crate::new_member::{FIRST_TERM, NewMember};

const HELP: &str = "\
Makes the directory of a new member from a snapshot.

Every member of the new cluster is restored from the same file, with the same --initial-cluster and
--initial-cluster-token and with a --name of its own. The members of the old cluster are forgotten.
The file must match the checksum that stands behind it; a database file that was copied from a
member has none and needs --skip-hash-check.

Keys, users and roles of the v2 API are restored if quoin saved the snapshot. etcd saves none.
The history of v2 events is not, so restart v2 watchers.

Clients that have seen revisions which the snapshot does not have are told apart from others by
--bump-revision and --mark-compacted: revisions go on behind all that they can have seen, and older
ones count as compacted.
";

static FLAGS: &[Flag] = &[
    Flag::text("data-dir", "directory to make (<name>.etcd if not given)"),
    Flag::text("wal-dir", "directory of the log (below the data-dir if not given)"),
    Flag::text("initial-cluster", "members of the new cluster, as name=url,name=url")
        .or("default=http://localhost:2380"),
    Flag::text("initial-cluster-token", "text that makes the new cluster unlike others")
        .or("etcd-cluster"),
    Flag::text("initial-advertise-peer-urls", "where the others reach this member")
        .or("http://localhost:2380"),
    Flag::text("name", "name of this member").or("default"),
    Flag::bool("skip-hash-check", "take a file without a checksum, or with a wrong one"),
    Flag::int("initial-memory-map-size", "accepted and not used"),
    Flag::int("bump-revision", "how far to move the newest revision"),
    Flag::bool("mark-compacted", "compact all before the moved revision (goes with the move)"),
];

pub(super) const COMMAND: Command = Command {
    arguments: "<filename> --data-dir {output dir} [options]",
    short: "Makes the directory of a new member from a snapshot",
    long: HELP,
    flags: FLAGS,
    ..Command::new("restore", Action::SnapshotRestore)
};

pub(super) fn run(invocation: &Invocation) -> Result<(), Exit> {
    let [snapshot] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("snapshot restore requires exactly one argument"));
    };
    let restore = Restore::read(&invocation.flags, path_of(snapshot))?;
    restore.run(&invocation.fs).map_err(Exit::failure)
}

/// What is to be restored, and where.
struct Restore {
    snapshot: PathBuf,
    member: NewMember,
    skip_hash_check: bool,
    /// How far the revision moves; 0 for not at all.
    bump: i64,
}

impl Restore {
    fn read(flags: &Values, snapshot: PathBuf) -> Result<Self, Exit> {
        let bump = flags.int("bump-revision");
        if bump < 0 {
            return Err(Exit::bad_arguments("--bump-revision must not be negative"));
        }
        if flags.bool("mark-compacted") != (bump > 0) {
            let message = "--mark-compacted required if --revision-bump > 0";
            return Err(Exit::bad_arguments(message));
        }
        let name = flags.text("name");
        let data_dir = match flags.text("data-dir") {
            none if none.is_empty() => PathBuf::from(format!("{name}.etcd")),
            data_dir => PathBuf::from(data_dir),
        };
        let wal_dir = match flags.text("wal-dir") {
            none if none.is_empty() => data_dir.join("member").join("wal"),
            wal_dir => PathBuf::from(wal_dir),
        };
        let cluster = Cluster::read(
            &flags.text("initial-cluster"),
            &flags.text("initial-cluster-token"),
            &name,
            &flags.text("initial-advertise-peer-urls"),
        );
        let (cluster, skip_hash_check) =
            (cluster.map_err(Exit::failure)?, flags.bool("skip-hash-check"));
        let member = NewMember { data_dir, wal_dir, cluster };
        Ok(Self { snapshot, member, skip_hash_check, bump })
    }

    fn run(&self, fs: &Arc<dyn FileSystem>) -> Result<(), String> {
        self.member.check_free(fs.as_ref())?;
        self.log("restoring snapshot");
        let store = self.load(fs.as_ref())?;
        info!("read snapshot; later revisions are not restored",
            "revision" => store.revision(), "has-v2-keys" => store.view().v2().is_used());
        let mut store = store.refound_with_v2(self.member.cluster.members.clone());
        if self.bump > 0 {
            let moved = store.skip_revisions(self.bump);
            let revision = moved
                .map_err(|_| format!("--bump-revision {}: there is no such revision", self.bump))?;
            info!("moved the revision and compacted all before", "revision" => revision);
        }
        self.member.write(fs, &mut store)?;
        self.log("restored snapshot");
        Ok(())
    }

    /// Reads the snapshot.
    fn load(&self, fs: &dyn FileSystem) -> Result<Store, String> {
        match Origin::read(fs, &self.snapshot) {
            // Opening it explains the marker. The hash check would suggest --skip-hash-check.
            Ok(Origin::Marker) => drop(Db::open(fs, &self.snapshot).map_err(|it| it.to_string())?),
            Ok(Origin::Copy(stamp)) => {
                warn!("restoring a copy of member/snap/db, which may lack recent writes",
                    "written" => Timestamp::from_unix_ms(stamp.written_ms).to_string());
            }
            // The steps below report a file that cannot be read.
            Ok(Origin::Other) | Err(_) => {}
        }
        let sum = check_sum(fs, &self.snapshot);
        match sum {
            Ok(Checksum::Right) => {}
            _ if self.skip_hash_check => {}
            Ok(Checksum::Missing) => {
                let path = self.snapshot.display();
                return Err(format!(
                    "snapshot missing hash but --skip-hash-check=false: {path} is cut off or was \
                     not saved by a server"
                ));
            }
            Err(error) => return Err(error),
        }
        let import = DbImport::read(fs, &self.snapshot).map_err(|error| error.to_string())?;
        // Index, term and members of the old cluster do not matter, so any will do.
        let loaded = import.into_loaded_with_v2(FIRST_TERM.0).map_err(|reason| {
            format!("the v2 store in {} cannot be read: {reason}", self.snapshot.display())
        });
        Ok(loaded?.store)
    }

    fn log(&self, message: &'static str) {
        let shown = |path: &Path| path.to_string_lossy().into_owned();
        info!(
            message,
            "path" => shown(&self.snapshot),
            "wal-dir" => shown(&self.member.wal_dir),
            "data-dir" => shown(&self.member.data_dir),
        );
    }
}

#[cfg(test)]
pub(super) mod tests;
