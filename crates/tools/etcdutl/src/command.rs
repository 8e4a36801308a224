//! The command tree and dispatch. Each submodule defines a command's name, flags, help and
//! implementation.

mod about;
mod backup;
mod backup_choice;
mod backup_keys;
mod backup_listing;
mod backup_sidecar;
mod bbolt;
mod cluster_history;
mod cluster_init;
mod defrag;
mod export;
mod hashkv;
mod inspect;
mod migrate;
mod recover;
mod restore;
mod restore_point_in_time;
mod salvage;
mod status;
mod tls;
mod trial;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::progress::{Measure, ProgressGuard};
use quoin_cli::{completion, output, program, usage};

use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};

/// The root command. The order of the subcommands is the order of "did you mean" suggestions.
pub(crate) static ROOT: UtlCommand = UtlCommand {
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
    headings: &[
        group::SETUP,
        group::BACKUP,
        group::RECOVERY,
        group::MIGRATION,
        group::DATABASE,
        group::UTILITY,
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
        restore_point_in_time::COMMAND,
        inspect::COMMAND,
        salvage::COMMAND,
        recover::COMMAND,
        cluster_init::COMMAND,
        tls::COMMAND,
        trial::COMMAND,
        HELP,
        about::MANUAL,
    ],
    ..UtlCommand::new("etcdutl", UtlAction::Group)
};

const SNAPSHOT: UtlCommand = UtlCommand {
    short: "Inspects and restores snapshot files",
    subcommands: &[status::COMMAND, restore::COMMAND],
    group: group::BACKUP,
    ..UtlCommand::new("snapshot", UtlAction::Group)
};

const HELP: UtlCommand = UtlCommand {
    arguments: "[command]",
    short: "Shows the help for a command",
    group: group::UTILITY,
    ..UtlCommand::new("help", UtlAction::Help)
};

/// Dispatches an invocation to its command.
pub(crate) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    let action = invocation.path.last().map_or(UtlAction::Group, |command| command.action);
    let _progress = ProgressGuard::start("working", Measure::Time);
    match action {
        UtlAction::Group => output::print(&usage::help(&invocation.path)),
        UtlAction::Backup if invocation.flags.is_set("to") => backup_sidecar::run(invocation),
        UtlAction::Backup => backup::run(invocation),
        UtlAction::BackupKeys => backup_keys::run(invocation),
        UtlAction::BackupList => backup_listing::list(invocation),
        UtlAction::BackupVerify => backup_listing::verify(invocation),
        UtlAction::BboltCheck => bbolt::run(invocation),
        UtlAction::CheckV2Store => backup::check::run(invocation),
        UtlAction::ClusterFound => cluster_history::found(invocation),
        UtlAction::ClusterKeep => cluster_history::keep(invocation),
        UtlAction::ClusterInit => cluster_init::run(invocation),
        UtlAction::Defrag => defrag::run(invocation),
        UtlAction::Export => export::run(invocation),
        UtlAction::HashKv => hashkv::run(invocation),
        UtlAction::Help => program::help(&ROOT, &invocation.arguments),
        UtlAction::Inspect => inspect::run(invocation),
        UtlAction::Migrate => migrate::run(invocation),
        UtlAction::Recover => recover::run(invocation),
        UtlAction::Restore => restore_point_in_time::run(invocation),
        UtlAction::Salvage => salvage::run(invocation),
        UtlAction::SnapshotRestore => restore::run(invocation),
        UtlAction::SnapshotStatus => status::run(invocation),
        UtlAction::TlsCa => tls::ca::run(invocation),
        UtlAction::TlsIssue => tls::issue::run(invocation),
        UtlAction::TlsRenew => tls::renew::run(invocation),
        UtlAction::TlsShow => tls::show::run(invocation),
        UtlAction::Trial => trial::run(invocation),
        UtlAction::Version => about::version(),
        UtlAction::Completion => completion::run(&invocation.path, &invocation.arguments),
        UtlAction::Manual => about::manual(&ROOT),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_usage_lists_every_command_under_a_heading() {
        let text = usage::usage(&[&ROOT]);
        assert!(text.starts_with("Usage:\n  etcdutl [command]\n\nSetup commands\n  cluster "));
        for command in ROOT.subcommands {
            assert!(ROOT.headings.contains(&command.group), "{}", command.name);
            assert!(text.contains(&format!("\n  {} ", command.name)), "{}", command.name);
        }
    }
}
