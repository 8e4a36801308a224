//! `snapshot restore`: creates a new member's data directory from a snapshot file.
//!
//! Invariant: no file is written until the whole snapshot has been read and validated.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_api::etcdserverpb::AlarmType;
use quoin_backup::Timestamp;
use quoin_bbolt::{Db, Origin};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_datadir::DataDir;
use quoin_datadir::plan::salvage_command;
use quoin_log::{info, warn};
use quoin_store::{DbImport, Store};
use quoin_vfs::FileSystem;

use crate::action::{UtlAction, UtlCommand, UtlInvocation};
use crate::cluster::RestoredCluster;
use crate::config_file::{self, CONFIG_FILE};
use crate::files::{Checksum, path_of, side_by_side, verify_checksum};
use crate::handover::Handover;
use crate::new_member::{FIRST_TERM, NewMember};

const HELP: &str = "\
Restores a snapshot to a new member's data directory.

Restore every member of the new cluster from the same file, with the same --initial-cluster and
--initial-cluster-token and its own --name. The members of the old cluster are discarded.

--config-file takes these settings and the directories from the member's configuration file. If
root runs the command, the result belongs to the owner of an existing data directory, or else to
the system account that owns its parent.

The file must match its trailing checksum. A database file copied from a data directory has no
checksum and requires --skip-hash-check. Inside a member's directory, quoin's database is rejected
if the log next to it has newer entries.

If quoin saved the snapshot, v2 keys, users and roles are restored too; etcd's snapshots omit them.
The v2 event history is not restored, so restart v2 watchers.

If clients may have seen revisions newer than the snapshot, use --bump-revision and
--mark-compacted. New revisions then start above any that clients have seen, and all older
revisions count as compacted.
";

pub(super) const REQUIRE_AUTH: Flag =
    Flag::bool("require-auth", "fail if authentication is disabled in the restored data");

static FLAGS: &[Flag] = &[
    CONFIG_FILE,
    REQUIRE_AUTH,
    Flag::text("data-dir", "path of the data directory to create (default: <name>.etcd)"),
    Flag::text("wal-dir", "path of the WAL directory to create (default: inside --data-dir)"),
    Flag::text("initial-cluster", "members of the new cluster, as name=url,name=url")
        .with_default("default=http://localhost:2380"),
    Flag::text("initial-cluster-token", "token that identifies the new cluster")
        .with_default("etcd-cluster"),
    Flag::text("initial-advertise-peer-urls", "peer URLs that the restored member advertises")
        .with_default("http://localhost:2380"),
    Flag::text("name", "name of the member to restore").with_default("default"),
    Flag::bool("skip-hash-check", "accept a snapshot whose checksum is missing or wrong"),
    Flag::int("initial-memory-map-size", "no effect; accepted for etcdutl compatibility"),
    Flag::int("bump-revision", "amount to add to the latest revision (requires --mark-compacted)"),
    Flag::bool("mark-compacted", "mark old revisions as compacted (requires --bump-revision)"),
];

pub(super) const COMMAND: UtlCommand = UtlCommand {
    arguments: "<filename> --data-dir {output dir} [options]",
    short: "Restores a snapshot to a new member's data directory",
    long: HELP,
    flags: FLAGS,
    ..UtlCommand::new("restore", UtlAction::SnapshotRestore)
};

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    let [snapshot] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("snapshot restore requires exactly one argument"));
    };
    let UtlInvocation { flags, fs, .. } = config_file::complete(invocation)?;
    let mut restore = Restore::read(&flags, path_of(snapshot))?;
    restore.has_members_from_file = config_file::supplies_members(&invocation.flags);
    restore.run(&fs).map_err(Exit::failure)
}

/// Fails if authentication is required, and disabled in `store`.
pub(super) fn check_auth(store: &Store, is_required: bool) -> Result<(), String> {
    if store.auth().is_enabled() || !is_required {
        return Ok(());
    }
    Err("authentication is disabled in this data; to serve it to all clients, restore without \
         --require-auth, or with the Helm value auth.enabled=false"
        .to_owned())
}

/// The source, destination and options of a snapshot restore.
struct Restore {
    snapshot: PathBuf,
    member: NewMember,
    skip_hash_check: bool,
    requires_auth: bool,
    has_config_file: bool,
    has_members_from_file: bool,
    /// The amount to add to the revision, or 0 to keep it.
    bump: i64,
}

impl Restore {
    fn read(flags: &FlagValues, snapshot: PathBuf) -> Result<Self, Exit> {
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

        let cluster = RestoredCluster::read(
            &flags.text("initial-cluster"),
            &flags.text("initial-cluster-token"),
            &name,
            &flags.text("initial-advertise-peer-urls"),
        );
        let cluster = cluster.map_err(Exit::failure)?;

        Ok(Self {
            snapshot,
            member: NewMember { data_dir, wal_dir, cluster },
            skip_hash_check: flags.bool("skip-hash-check"),
            requires_auth: flags.bool(REQUIRE_AUTH.name),
            has_config_file: flags.is_set(CONFIG_FILE.name),
            has_members_from_file: false,
            bump,
        })
    }

    fn run(&self, fs: &Arc<dyn FileSystem>) -> Result<(), String> {
        let NewMember { data_dir, wal_dir, .. } = &self.member;
        let handover = self.has_config_file.then(|| Handover::plan(data_dir, Some(wal_dir)));

        self.member.write(fs, || self.new_store(fs.as_ref()))?;
        handover.flatten().as_ref().map_or(Ok(()), Handover::apply)?;
        self.log("restored snapshot");
        Ok(())
    }

    /// Returns the snapshot's state as that of the new cluster.
    fn new_store(&self, fs: &dyn FileSystem) -> Result<Store, String> {
        self.log("restoring snapshot");
        let store = self.load(fs)?;
        info!("read snapshot; later revisions are not restored",
            "revision" => store.revision(), "has-v2-keys" => store.view().v2().is_used());
        check_auth(&store, self.requires_auth)?;

        let members = &self.member.cluster.members;
        if self.has_config_file {
            config_file::check_members(store.membership(), members, self.has_members_from_file)?;
        }

        let mut store = store.into_new_cluster_with_v2(members.clone());
        if self.bump > 0 {
            let moved = store.skip_revisions(self.bump);
            let revision = moved.map_err(|_| {
                format!("--bump-revision {}: the resulting revision is out of range", self.bump)
            })?;
            info!("bumped the revision and marked it compacted", "revision" => revision);
        }
        Ok(store)
    }

    /// Verifies the snapshot's checksum and loads its state.
    fn load(&self, fs: &dyn FileSystem) -> Result<Store, String> {
        match Origin::read(fs, &self.snapshot) {
            // Open a placeholder to get the error that explains it. The hash check would
            // misleadingly suggest `--skip-hash-check`.
            Ok(Origin::Placeholder) => {
                drop(Db::open(fs, &self.snapshot).map_err(|it| it.to_string())?)
            }
            Ok(Origin::Copy(stamp)) => {
                info!("restoring a copy of member/snap/db",
                    "written" => Timestamp::from_unix_ms(stamp.written_ms).to_string());
            }
            // The steps below report an unreadable file.
            Ok(Origin::Other) | Err(_) => {}
        }

        let verify = || verify_checksum(fs, &self.snapshot);
        let (sum, import) = side_by_side(verify, || DbImport::read(fs, &self.snapshot))?;
        let is_saved = matches!(sum, Ok(Checksum::Valid));
        match sum {
            Ok(Checksum::Valid) => {}
            _ if self.skip_hash_check => {}
            Ok(Checksum::Missing) => {
                let path = self.snapshot.display();
                return Err(format!(
                    "snapshot missing hash but --skip-hash-check=false: {path} is \
                     truncated or was not saved by a server"
                ));
            }
            Err(error) => return Err(error),
        }
        let import = import.map_err(|error| error.to_string())?;
        self.check_newer_log(fs, import.index(), is_saved)?;

        // The old cluster's index, term and members are discarded, so any term works here.
        let loaded = import.into_loaded_with_v2(FIRST_TERM.0).map_err(|reason| {
            format!("the v2 store in {} cannot be read: {reason}", self.snapshot.display())
        });
        let store = loaded?.store;
        if !store.view().alarms(AlarmType::None).is_empty() {
            warn!("the snapshot has active alarms, which block requests",
                "remedy" => "run `etcdctl --endpoints=URL alarm disarm` on the restored cluster");
        }
        if let Some(witness) = store.view().membership().witness() {
            warn!("the old cluster has a witness, so half of its voters can still accept writes",
                "witness" => witness.url.clone(),
                "remedy" => "unless this is a clone, make sure that no old member starts again");
        }
        Ok(store)
    }

    /// Fails if the snapshot is the database of a quoin whose log continues after entry `index`.
    /// The files do not show whether the operator wants those entries, or has put an older copy
    /// there. For a file that `is_saved` with a checksum, or is etcd's, this only warns.
    fn check_newer_log(
        &self,
        fs: &dyn FileSystem,
        index: u64,
        is_saved: bool,
    ) -> Result<(), String> {
        let resolved = || DataDir::of_database(&self.snapshot.canonicalize().ok()?);
        let Some(dir) = DataDir::of_database(&self.snapshot).or_else(resolved) else {
            return Ok(());
        };
        let entries = quoin_wal::summarize_corrupt_log(fs, &dir.wal()).last.0.saturating_sub(index);
        if entries == 0 {
            return Ok(());
        }

        // Gardener's check erases the stamp.
        let is_stamped = matches!(Origin::read(fs, &self.snapshot), Ok(Origin::Copy(_)));
        let is_quoins = is_stamped || fs.exists(&dir.store()).unwrap_or(false);
        let command = salvage_command(&dir);
        if is_quoins && !is_saved {
            return Err(format!(
                "the log next to {} has newer entries ({entries}), which this restore would lose. \
                 To keep them, stop the member, run `{command}` and restore that file. To discard \
                 them, copy the database to another directory and restore the copy",
                self.snapshot.display()
            ));
        }

        warn!("the log next to this database has newer entries, which are not restored",
            "newer-entries" => entries,
            "remedy" => format!("to keep them, run `{command}` and restore that file"));
        Ok(())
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
