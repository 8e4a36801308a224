//! The command tree and dispatch. Each submodule defines a command's name, flags, help and
//! implementation.

mod about;
mod backup;
mod backup_from;
mod backup_to;
mod bbolt;
mod defrag;
mod export;
mod hashkv;
mod migrate;
mod restore;
mod restore_from;
mod salvage;
mod status;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::progress::{Measure, ProgressGuard};
use quoin_cli::{completion, output, program, usage};

use crate::action::{Action, Command, Invocation};

/// The root command. The order of the subcommands is the order of "did you mean" suggestions.
pub(crate) static ROOT: Command = Command {
    short: concat!(
        "Offline tools for etcd snapshots, backups and data directories (quoin ",
        env!("CARGO_PKG_VERSION"),
        ")."
    ),
    shared_flags: &[
        Flag::duration("timeout", "10s", "maximum time to wait for a file lock"),
        Flag::text("write-out", "output format: simple, fields, json or table")
            .letter('w')
            .with_default("simple"),
    ],
    subcommands: &[
        backup::COMMAND,
        bbolt::COMMAND,
        backup::check::COMMAND,
        defrag::COMMAND,
        SNAPSHOT,
        hashkv::COMMAND,
        about::VERSION,
        about::COMPLETION,
        migrate::COMMAND,
        export::COMMAND,
        restore_from::COMMAND,
        salvage::COMMAND,
        HELP,
        about::MANUAL,
    ],
    ..Command::new("etcdutl", Action::Group)
};

const SNAPSHOT: Command = Command {
    short: "Inspects and restores snapshot files",
    subcommands: &[status::COMMAND, restore::COMMAND],
    ..Command::new("snapshot", Action::Group)
};

const HELP: Command = Command {
    arguments: "[command]",
    short: "Shows the help for a command",
    ..Command::new("help", Action::Help)
};

/// Dispatches an invocation to its command.
pub(crate) fn run(invocation: &Invocation) -> Result<(), Exit> {
    let action = invocation.path.last().map_or(Action::Group, |command| command.action);
    let _progress = ProgressGuard::start("working", Measure::Time);
    match action {
        Action::Group => output::print(&usage::help(&invocation.path)),
        Action::Backup if invocation.flags.is_set("to") => backup_to::run(invocation),
        Action::Backup => backup::run(invocation),
        Action::BackupList => backup_from::list(invocation),
        Action::BackupVerify => backup_from::verify(invocation),
        Action::BboltCheck => bbolt::run(invocation),
        Action::CheckV2Store => backup::check::run(invocation),
        Action::Defrag => defrag::run(invocation),
        Action::Export => export::run(invocation),
        Action::HashKv => hashkv::run(invocation),
        Action::Help => program::help(&ROOT, &invocation.arguments),
        Action::Migrate => migrate::run(invocation),
        Action::Restore => restore_from::run(invocation),
        Action::Salvage => salvage::run(invocation),
        Action::SnapshotRestore => restore::run(invocation),
        Action::SnapshotStatus => status::run(invocation),
        Action::Version => about::version(),
        Action::Completion => completion::run(&invocation.path, &invocation.arguments),
        Action::Manual => about::manual(&ROOT),
    }
}
