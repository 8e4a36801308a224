//! `backup --backup-dir`: copies a member's data directory as the seed of a new cluster, in the
//! layout of the old `etcdctl backup`.
//!
//! ```text
//! <backup-dir>/member/snap/<term>-<index>.snap   the v2 store at the last snapshot, if any
//! <backup-dir>/member/snap/db                    the v3 keys, or an empty database
//! <backup-dir>/member/wal/                       a WAL with new member and cluster IDs
//! ```
//!
//! The source can be an etcd or a quoin data directory. The copy is always in etcd's format.
//!
//! Invariants:
//! - The source is never modified, and nothing is written until it has been read and validated.
//! - The copy has exactly one member, with a new ID, and none of the source's members.
//! - Log indexes are preserved. Omitted entries become no-ops, because the database's consistent
//!   index refers to the original numbering.
//! - The WAL is published last, with an atomic rename, so an incomplete copy is not a valid data
//!   directory.

pub(super) mod check;
mod database;
mod entries;
mod members;
mod snap;
mod source;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_datadir::DataDir;
use quoin_gocompat::quote;
use quoin_log::capnslog_line;
use quoin_store::SnapFile;
use quoin_vfs::{FileSystem, create_locked};
use quoin_wal::{Wal, WalError, WalOptions};

use super::{backup_keys, backup_listing};
use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::files::{
    create_dir_durably, failed, parent_of, path_of, sync_dir, sync_name, write_file,
};
use database::Database;
use members::NewCluster;
use source::CopyContents;

const HELP: &str = "\
With --to, continuously backs up a running etcd: periodic snapshots, plus the log between them.
Run it on the member's host: it reads the WAL in --data-dir and queries the member at --endpoint.
Use `etcdutl restore` to restore such a backup.

With --backup-dir, copies a member's data directory as the seed of a new single-member cluster.

The source can be an etcd or a quoin data directory. The copy has all keys, and needs a stopped
member. With --with-v3=false, it has only the v2 keys, and the member may be running.

The copy omits the members of the old cluster. Start etcd on it with --force-new-cluster, and set
the member's peer URL with `member update` before you add other members.
";

static FLAGS: &[Flag] = &[
    Flag::text("data-dir", "path to the member's data directory (required)"),
    Flag::text("wal-dir", "path to the member's WAL directory (default: inside --data-dir)"),
    Flag::text("backup-dir", "path of the data directory copy to create (required without --to)"),
    Flag::text("backup-wal-dir", "path of the copy's WAL directory (default: inside --backup-dir)"),
    Flag::bool("with-v3", "with --backup-dir: also copy the v3 keys").with_default("true"),
    Flag::text("to", "back up continuously to file:///path or s3://bucket/prefix"),
    Flag::text("key-file", "with --to: file of encryption keys; the first key encrypts"),
    Flag::duration("log-interval", "5s", "with --to: maximum delay before a write is uploaded"),
    Flag::duration("snapshot-interval", "6h0m0s", "with --to: interval between snapshots"),
    Flag::duration("retention", "168h0m0s", "with --to: how long to keep backups (0 keeps all)"),
    Flag::bool("verify", "with --to: run a test restore after each snapshot").with_default("true"),
    Flag::text("scratch-dir", "with --to: directory for temporary files").with_default("/var/tmp"),
    Flag::text("metrics-file", "with --to: file to keep updated with Prometheus metrics"),
    Flag::text("endpoint", "with --to: client URL of the member").with_default("127.0.0.1:2379"),
    Flag::text("cacert", "with --to: CA bundle used to verify the member's certificate"),
    Flag::text("cert", "with --to: TLS client certificate to present to the member"),
    Flag::text("key", "with --to: private key for --cert"),
    Flag::text("user", "with --to: user with the root role, if authentication is enabled"),
    Flag::text("password-file", "with --to: file that contains the password for --user"),
];

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Continuously backs up a running etcd, or copies a member's data directory",
    long: HELP,
    flags: FLAGS,
    subcommands: &[backup_listing::LIST, backup_listing::VERIFY, backup_keys::COMMAND],
    group: group::BACKUP,
    ..UtlCommand::new("backup", UtlAction::Backup)
};

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    invocation.require(&["backup-dir", "data-dir"])?;
    let backup = DataDirCopy::read(&invocation.flags, NewCluster::random());
    backup.run(&invocation.fs).map_err(|message| Exit::line(capnslog_line(&message)))
}

/// The source, destination and options of a data directory copy.
struct DataDirCopy {
    source: DataDir,
    snap: PathBuf,
    wal: PathBuf,
    with_v3: bool,
    /// How long to wait for the database lock.
    timeout: Duration,
    cluster: NewCluster,
}

impl DataDirCopy {
    fn read(flags: &FlagValues, cluster: NewCluster) -> Self {
        let path = |name| path_of(flags.text(name).as_bytes());
        let given = |name| {
            let path: PathBuf = path(name).components().collect();
            Some(path).filter(|path| !path.as_os_str().is_empty())
        };
        let mut source = DataDir::new(&path("data-dir"));
        if let Some(wal) = given("wal-dir") {
            source = source.with_wal(&wal);
        }
        let member = path("backup-dir").join("member");
        let wal = given("backup-wal-dir").unwrap_or_else(|| member.join("wal"));
        let timeout = Duration::from_nanos(u64::try_from(flags.int("timeout")).unwrap_or(0));
        let with_v3 = flags.bool("with-v3");
        Self { source, snap: member.join("snap"), wal, with_v3, timeout, cluster }
    }

    fn run(&self, fs: &Arc<dyn FileSystem>) -> Result<(), String> {
        self.check_destination_empty(fs.as_ref())?;
        let contents = CopyContents::read(fs, &self.source, self)?;
        create_dir_durably(fs.as_ref(), &self.snap)?;
        let database = self.snap.join("db");
        let locked = create_locked(fs.as_ref(), &database);
        let (_, _lock) = locked.map_err(|error| failed("lock", &database, &error))?;
        if let Some(snap) = &contents.snap {
            let path = self.snap.join(SnapFile::name(snap.index, snap.term));
            write_file(fs.as_ref(), &path, [Ok(snap.encode())])?;
        }
        self.write_database(fs.as_ref(), &contents)?;
        // Make the snapshot files durable before publishing the WAL, whose presence marks the
        // directory as a valid member.
        sync_dir(fs.as_ref(), &self.snap)?;
        self.write_log(fs, &contents)
    }

    /// Fails with etcd's error message if the destination already has a snapshot or WAL.
    fn check_destination_empty(&self, fs: &dyn FileSystem) -> Result<(), String> {
        let exists = |path: &Path| fs.exists(path).map_err(|error| failed("stat", path, &error));
        if exists(&self.snap)? {
            let names = fs.list(&self.snap).map_err(|error| failed("open", &self.snap, &error))?;
            if !names.is_empty() {
                let names: Vec<String> = names.iter().map(|name| quote(name.as_bytes())).collect();
                let (path, names) = (self.snap.display(), names.join(" "));
                return Err(format!(
                    "failed creating backup snapshot dir {path}: expected \"{path}\" to be \
                     empty, got [{names}]"
                ));
            }
        }
        if exists(&self.wal)? { Err("file already exists".to_owned()) } else { Ok(()) }
    }

    fn write_database(&self, fs: &dyn FileSystem, contents: &CopyContents) -> Result<(), String> {
        let path = self.snap.join("db");
        match &contents.database {
            Database::Empty => {
                let (index, term) = contents.commit();
                write_file(fs, &path, database::empty(index, term, &self.cluster)?)
            }
            Database::File { path: source, .. } => {
                database::copy(fs, source, &self.cluster, |chunks| write_file(fs, &path, chunks))
            }
            Database::State(view) => {
                write_file(fs, &path, database::from_view(view, &self.cluster)?)
            }
        }
    }

    fn write_log(&self, fs: &Arc<dyn FileSystem>, contents: &CopyContents) -> Result<(), String> {
        let parent = parent_of(&self.wal);
        create_dir_durably(fs.as_ref(), &parent)?;
        let mut temp_path = self.wal.clone().into_os_string();
        temp_path.push(".unfinished");
        let temp_path = PathBuf::from(temp_path);
        self.fill_log(fs, &temp_path, contents)?;
        fs.rename(&temp_path, &self.wal).map_err(|error| failed("rename", &temp_path, &error))?;
        sync_name(fs.as_ref(), &self.wal)
    }

    /// Creates a log at `path`, and copies the entries into it one at a time.
    fn fill_log(
        &self,
        fs: &Arc<dyn FileSystem>,
        path: &Path,
        contents: &CopyContents,
    ) -> Result<(), String> {
        let text = |error: WalError| error.to_string();
        let cluster = &self.cluster;
        let created =
            Wal::create(Arc::clone(fs), path, &cluster.metadata(), &WalOptions::default());
        let mut wal = created.map_err(text)?;
        if let Some(snap) = &contents.snap {
            wal.append_snapshot(&snap::meta(snap)).map_err(text)?;
        }

        let has_snapshot = contents.snap.is_some();
        let source = &contents.entries;
        for translated in entries::translate(&**fs, source, has_snapshot, self.with_v3, cluster) {
            wal.append(None, &[translated?.entry]).map_err(text)?;
        }
        wal.append(Some(&contents.hard_state), &[]).map_err(text)?;
        wal.sync().map_err(text)
    }
}
