//! The actions that commands perform, and the parsed invocation passed to them.
//!
//! See `command` for the command tree.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, FlagValues};
use quoin_cli::{tree, usage};
use quoin_datadir::DataDir;
use quoin_vfs::{AnchoredFs, FileSystem};

use crate::files::path_of;

/// The operation that a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UtlAction {
    /// Prints help, because the command only groups subcommands.
    Group,
    Backup,
    BackupKeys,
    BackupList,
    BackupVerify,
    BboltCheck,
    CheckV2Store,
    ClusterInit,
    ClusterFound,
    ClusterKeep,
    Defrag,
    Export,
    HashKv,
    Help,
    Inspect,
    Migrate,
    Recover,
    Restore,
    Salvage,
    SnapshotRestore,
    SnapshotStatus,
    TlsCa,
    TlsIssue,
    TlsRenew,
    TlsShow,
    Trial,
    Version,
    Completion,
    Manual,
}

/// An `etcdutl` command definition.
pub(crate) type UtlCommand = tree::Command<UtlAction>;

/// A parsed command line, with the file system to operate on.
pub(crate) struct UtlInvocation {
    /// The path from the root command to the invoked command.
    pub(crate) path: Vec<&'static UtlCommand>,
    pub(crate) flags: FlagValues,
    pub(crate) arguments: Vec<Argument>,
    pub(crate) fs: Arc<dyn FileSystem>,
}

impl UtlInvocation {
    /// Creates an invocation whose new files belong to the owner of its `--data-dir`.
    pub(crate) fn new(
        path: Vec<&'static UtlCommand>,
        flags: FlagValues,
        arguments: Vec<Argument>,
    ) -> Self {
        let data_dir = flags.defines("data-dir").then(|| flags.text("data-dir"));
        let fs = Arc::new(AnchoredFs::for_tool(Path::new(&data_dir.unwrap_or_default())));
        Self { path, flags, arguments, fs }
    }

    /// Returns the member in `--data-dir` and `--wal-dir`.
    pub(crate) fn data_dir(&self) -> DataDir {
        let dir = DataDir::new(&path_of(self.flags.text("data-dir").as_bytes()));
        match self.flags.text("wal-dir").as_str() {
            "" => dir,
            wal => dir.with_wal(&path_of(wal.as_bytes())),
        }
    }

    /// Returns how long the command may wait for a file lock.
    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_nanos(u64::try_from(self.flags.int("timeout")).unwrap_or(0))
    }

    /// Fails with a usage error if any of the named flags is not set.
    pub(crate) fn require(&self, names: &[&str]) -> Result<(), Exit> {
        let missing = names.iter().filter(|name| !self.flags.is_set(name));
        let missing: Vec<String> = missing.map(|name| format!("{name:?}")).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let message = format!("required flag(s) {} not set", missing.join(", "));
        Err(Exit::usage(&message, &usage::usage(&self.path)))
    }
}

/// The headings that group the commands in the top-level help.
pub(crate) mod group {
    pub(crate) const SETUP: &str = "Setup commands";
    pub(crate) const BACKUP: &str = "Backup and restore commands";
    pub(crate) const RECOVERY: &str = "Inspection and recovery commands";
    pub(crate) const MIGRATION: &str = "Migration commands";
    pub(crate) const DATABASE: &str = "Database file commands";
    pub(crate) const UTILITY: &str = "Utility commands";
}
