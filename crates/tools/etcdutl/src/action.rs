//! What the commands can do, and what a command and its call look like.
//!
//! Not here: which commands there are (see `command`).

use std::sync::Arc;
use std::time::Duration;

use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Values};
use quoin_cli::{tree, usage};
use quoin_vfs::FileSystem;

/// What a command does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Shows its help, because it only groups commands.
    Group,
    Backup,
    BackupList,
    BackupVerify,
    BboltCheck,
    CheckV2Store,
    Defrag,
    Export,
    HashKv,
    Help,
    Migrate,
    Restore,
    Salvage,
    SnapshotRestore,
    SnapshotStatus,
    Version,
    Completion,
    Manual,
}

/// A command of this program.
pub(crate) type Command = tree::Command<Action>;

/// A command as it was called.
pub(crate) struct Invocation {
    /// The command, after the commands that it belongs to.
    pub(crate) path: Vec<&'static Command>,
    pub(crate) flags: Values,
    pub(crate) arguments: Vec<Argument>,
    pub(crate) fs: Arc<dyn FileSystem>,
}

impl Invocation {
    /// Returns how long the command may wait for a file that is in use.
    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_nanos(u64::try_from(self.flags.int("timeout")).unwrap_or(0))
    }

    /// Fails if a flag that the command cannot do without is missing.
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
