//! `backup`: a copy of a member that begins a cluster of its own, in the form that `etcdctl backup`
//! had.
//!
//! ```text
//! <backup-dir>/member/snap/<term>-<index>.snap   the v2 store at the last snapshot, if any
//! <backup-dir>/member/snap/db                    the keys of the v3 API, or none
//! <backup-dir>/member/wal/                       a log of another member of another cluster
//! ```
//!
//! The source is what an etcd left or what a member of ours left; the copy is in etcd's form.
//!
//! Invariants:
//! - Nothing is written before the source has been read and found right, and the source is only
//!   read.
//! - Of the members of the source nothing is left: the copy knows one member, which is new.
//! - Indexes stay. What is left out of the log becomes an entry that does nothing, because the
//!   database counts on the index of every entry after it.
//! - The log comes last and with one name, so a directory without it is no member's.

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
use quoin_cli::flags::{Flag, Values};
use quoin_gocompat::quote;
use quoin_log::old_line;
use quoin_node::DataDir;
use quoin_store::SnapFile;
use quoin_vfs::FileSystem;
use quoin_wal::{Options, Wal, WalError};

use super::backup_from;
use crate::action::{Action, Command, Invocation};
use crate::files::{create_dir_durably, failed, parent_of, path_of, sync_dir, write_file};
use database::Database;
use members::NewCluster;
use source::Contents;

const HELP: &str = "\
With --to, backs up a running etcd continuously: snapshots on a schedule, and its log in between.
Run it on the machine of the member: it reads the log in --data-dir and asks the member at
--endpoint. `etcdutl restore` restores such a backup.

With --backup-dir, makes a directory from that of a member, on which a new cluster of one member
begins.

The source may be the directory of an etcd or of a member of this release. Keys of the
v2 API are kept, those of the v3 API only with --with-v3; without it the member may be running.
The members of the old cluster are forgotten: start an etcd on the copy with
--force-new-cluster, and give the member its URL with `member update` before others are added.
";

static FLAGS: &[Flag] = &[
    Flag::text("data-dir", "directory of the member (required)"),
    Flag::text("wal-dir", "directory of its log (below the data-dir if not given)"),
    Flag::text("backup-dir", "directory to make (required without --to)"),
    Flag::text("backup-wal-dir", "directory of the new log (below the backup-dir if not given)"),
    Flag::bool("with-v3", "keep the keys of the v3 API"),
    Flag::text("to", "back up continuously to file:///path or s3://bucket/prefix"),
    Flag::text("key-file", "with --to: file whose first key encrypts the backup"),
    Flag::duration("log-interval", "5s", "with --to: longest time before a write is shipped"),
    Flag::duration("snapshot-interval", "6h0m0s", "with --to: time between two snapshots"),
    Flag::duration("retention", "168h0m0s", "with --to: how far back to keep (0 keeps all)"),
    Flag::bool("verify", "with --to: follow each snapshot with a test restore").or("true"),
    Flag::text("scratch-dir", "with --to: directory for temporary files").or("/var/tmp"),
    Flag::text("metrics-file", "with --to: file that is kept up to date with the metrics"),
    Flag::text("endpoint", "with --to: client URL of the member").or("127.0.0.1:2379"),
    Flag::text("cacert", "with --to: authorities that may sign the member's certificate"),
    Flag::text("cert", "with --to: certificate to show to the member"),
    Flag::text("key", "with --to: key of that certificate"),
    Flag::text("user", "with --to: user with the role root, if the cluster has users"),
    Flag::text("password-file", "with --to: file with the password of that user"),
];

pub(super) const COMMAND: Command = Command {
    short: "Backs up a running etcd continuously, or copies the directory of a member",
    long: HELP,
    flags: FLAGS,
    subcommands: &[backup_from::LIST, backup_from::VERIFY],
    ..Command::new("backup", Action::Backup)
};

pub(super) fn run(invocation: &Invocation) -> Result<(), Exit> {
    invocation.require(&["backup-dir", "data-dir"])?;
    let backup = Backup::read(&invocation.flags, NewCluster::random());
    backup.run(&invocation.fs).map_err(|message| Exit::line(old_line(&message)))
}

/// What is to be copied, and to where.
struct Backup {
    source: DataDir,
    snap: PathBuf,
    wal: PathBuf,
    with_v3: bool,
    /// How long to wait for a database that is in use.
    timeout: Duration,
    cluster: NewCluster,
}

impl Backup {
    fn read(flags: &Values, cluster: NewCluster) -> Self {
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
        self.check_free(fs.as_ref())?;
        let contents = Contents::read(fs, &self.source, self)?;
        create_dir_durably(fs.as_ref(), &self.snap)?;
        let database = self.snap.join("db");
        let _lock = fs.lock(&database).map_err(|error| failed("lock", &database, &error))?;
        if let Some(snap) = &contents.snap {
            let path = self.snap.join(SnapFile::name(snap.index, snap.term));
            write_file(fs.as_ref(), &path, [Ok(snap.encode())])?;
        }
        self.write_database(fs.as_ref(), &contents)?;
        // The names must be durable before the log has its own: from then on the directory counts
        // as that of a member.
        sync_dir(fs.as_ref(), &self.snap)?;
        self.write_log(fs, &contents)
    }

    /// Fails in etcd's words if something is in the way.
    fn check_free(&self, fs: &dyn FileSystem) -> Result<(), String> {
        let exists = |path: &Path| fs.exists(path).map_err(|error| failed("stat", path, &error));
        if exists(&self.snap)? {
            let names = fs.list(&self.snap).map_err(|error| failed("open", &self.snap, &error))?;
            if !names.is_empty() {
                let names: Vec<String> = names.iter().map(|name| quote(name.as_bytes())).collect();
                let (path, names) = (self.snap.display(), names.join(" "));
                return Err(format!(
                    "failed creating backup snapshot dir {path}: expected \"{path}\" to be empty, got \
                     [{names}]"
                ));
            }
        }
        if exists(&self.wal)? { Err("file already exists".to_owned()) } else { Ok(()) }
    }

    fn write_database(&self, fs: &dyn FileSystem, contents: &Contents) -> Result<(), String> {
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
                write_file(fs, &path, database::of_state(view, &self.cluster)?)
            }
        }
    }

    fn write_log(&self, fs: &Arc<dyn FileSystem>, contents: &Contents) -> Result<(), String> {
        let parent = parent_of(&self.wal);
        create_dir_durably(fs.as_ref(), &parent)?;
        let mut draft = self.wal.clone().into_os_string();
        draft.push(".unfinished");
        let draft = PathBuf::from(draft);
        let write = || -> Result<(), WalError> {
            let (metadata, options) = (self.cluster.metadata(), Options::default());
            let mut wal = Wal::create(Arc::clone(fs), &draft, &metadata, &options)?;
            if let Some(snap) = &contents.snap {
                wal.append_snapshot(&snap::meta(snap))?;
            }
            wal.append(Some(&contents.hard_state), &contents.entries)?;
            wal.sync()
        };
        write().map_err(|error| error.to_string())?;
        fs.rename(&draft, &self.wal).map_err(|error| failed("rename", &draft, &error))?;
        sync_dir(fs.as_ref(), &parent)
    }
}
