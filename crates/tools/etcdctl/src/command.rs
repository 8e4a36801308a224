//! The command table and dispatcher. Each submodule defines a command's flags, help and
//! implementation.
//!
//! See the `quoin-cli` crate for command-line parsing, and `printer` for output formats.

mod alarm;
mod auth;
mod batch;
mod check;
mod child;
mod clients;
mod compaction;
mod complete;
mod confirm;
mod console;
mod context;
mod defrag;
pub(crate) mod del;
mod diagnose;
mod diff;
mod downgrade;
mod du;
mod edit;
mod endpoint;
mod export;
#[cfg(test)]
mod fake;
mod find;
pub(crate) mod get;
mod history;
mod history_id;
mod import;
pub(crate) mod key;
mod lease;
mod limit;
mod list;
mod lock;
mod make_mirror;
pub(crate) mod member;
mod metric;
mod move_leader;
mod offline;
mod options;
pub(crate) mod put;
mod restore;
mod role;
mod scan;
mod snapshot;
mod status;
mod survey;
mod throttle;
mod top;
mod transaction;
mod undo;
mod user;
mod version;
mod watch;
mod witness;

#[cfg(test)]
mod tests;

use crate::key_spaces::{self, KeyUse};
use crate::runtime::{self, Work};
use crate::v2;
use quoin_api::etcdserverpb::downgrade_request::DowngradeAction;
use quoin_cli::exit::Exit;
use quoin_cli::flags::Argument;
use quoin_cli::{completion, flags, manual, output, program, tree, usage};

use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::globals;

/// The root command. "Did you mean" suggestions list the subcommands in this order.
pub(crate) static ROOT: CtlCommand = CtlCommand {
    short: concat!("A command-line client for etcd (quoin ", env!("CARGO_PKG_VERSION"), ")."),
    shared_flags: globals::FLAGS,
    headings: &[
        group::KEY_VALUE,
        group::INSPECTION,
        group::CLUSTER,
        group::CONCURRENCY,
        group::AUTHENTICATION,
        group::UTILITY,
    ],
    footer: "Use \"etcdctl options\" for a list of global command-line options (applies to all \
             commands).\n",
    external: Some(&tree::ExternalCommands {
        heading: "v2 API commands (run ETCDCTL_API=2 etcdctl --help for the full list)",
        commands: v2::V2_ONLY_COMMANDS,
    }),
    subcommands: &[
        get::COMMAND,
        put::COMMAND,
        del::COMMAND,
        transaction::COMMAND,
        compaction::COMMAND,
        list::LS,
        list::TREE,
        find::COMMAND,
        du::COMMAND,
        history::COMMAND,
        diff::COMMAND,
        undo::COMMAND,
        restore::COMMAND,
        export::COMMAND,
        import::COMMAND,
        edit::COMMAND,
        status::COMMAND,
        top::COMMAND,
        clients::COMMAND,
        diagnose::COMMAND,
        console::COMMAND,
        alarm::COMMAND,
        limit::COMMAND,
        defrag::COMMAND,
        endpoint::COMMAND,
        move_leader::COMMAND,
        watch::COMMAND,
        version::COMMAND,
        lease::COMMAND,
        member::COMMAND,
        witness::COMMAND,
        snapshot::COMMAND,
        make_mirror::COMMAND,
        lock::LOCK,
        lock::ELECT,
        auth::COMMAND,
        user::COMMAND,
        role::COMMAND,
        check::COMMAND,
        context::COMMAND,
        COMPLETION,
        complete::COMMAND,
        downgrade::COMMAND,
        options::COMMAND,
        HELP,
        MANUAL,
    ],
    ..CtlCommand::new("etcdctl", CtlAction::Group)
};

const COMPLETION: CtlCommand = CtlCommand {
    arguments: completion::SHELLS,
    short: "Generates a shell completion script",
    group: group::UTILITY,
    ..CtlCommand::new("completion", CtlAction::Completion)
};

const HELP: CtlCommand = CtlCommand {
    arguments: "[command]",
    short: "Shows the help for a command",
    group: group::UTILITY,
    ..CtlCommand::new("help", CtlAction::Help)
};

const MANUAL: CtlCommand = CtlCommand {
    short: "Prints the man page (view it with: etcdctl manual | man -l -)",
    group: group::UTILITY,
    exact_match_only: true,
    ..CtlCommand::new("manual", CtlAction::Manual)
};

/// Runs the invoked command, and then warns of v2 keys that it has ignored.
pub(crate) fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let result = dispatch(invocation);
    // A write that failed hides no key.
    if let Some((keys, usage)) = key_spaces::selected_by(invocation)
        && !result.as_ref().is_err_and(|exit| usage != KeyUse::Read || v2::cause::is_generic(exit))
    {
        warn_of_v2(keys, usage)?;
    }
    result
}

fn warn_of_v2(keys: key::KeySelection, usage: KeyUse) -> Result<(), Exit> {
    block_on(Box::pin(async {
        key_spaces::warn_of_v2(keys, usage).await;
        Ok(())
    }))
}

#[expect(clippy::too_many_lines, reason = "one table of all commands")]
fn dispatch(invocation: &CtlInvocation) -> Result<(), Exit> {
    let work: Work<'_, Result<(), Exit>> = match invocation.action() {
        CtlAction::Group => return output::print(&usage::help(&invocation.path)),
        CtlAction::Get => Box::pin(get::run(invocation)),
        CtlAction::Put => Box::pin(put::run(invocation)),
        CtlAction::Del => Box::pin(del::run(invocation)),
        CtlAction::Txn => Box::pin(transaction::run(invocation)),
        CtlAction::Compaction => Box::pin(compaction::run(invocation)),
        CtlAction::Ls => return ls(invocation),
        CtlAction::Tree => Box::pin(list::tree(invocation)),
        CtlAction::Find => Box::pin(find::run(invocation)),
        CtlAction::Du => Box::pin(du::run(invocation)),
        CtlAction::History => Box::pin(history::run(invocation)),
        CtlAction::Diff => Box::pin(diff::run(invocation)),
        CtlAction::Undo => Box::pin(undo::run(invocation)),
        CtlAction::Complete => Box::pin(complete::run(invocation)),
        CtlAction::Context => Box::pin(context::run(invocation)),
        CtlAction::Export => Box::pin(export::run(invocation)),
        CtlAction::Import => Box::pin(import::run(invocation)),
        CtlAction::Restore => Box::pin(restore::run(invocation)),
        CtlAction::Status => Box::pin(status::run(invocation)),
        CtlAction::Edit => Box::pin(edit::run(invocation)),
        CtlAction::Clients => Box::pin(clients::run(invocation)),
        CtlAction::Top => Box::pin(top::run(invocation)),
        CtlAction::Diagnose => Box::pin(diagnose::run(invocation)),
        CtlAction::Console => Box::pin(console::run(invocation)),
        CtlAction::MemberAdd => Box::pin(member::add(invocation)),
        CtlAction::MemberRemove => Box::pin(member::remove(invocation)),
        CtlAction::MemberUpdate => Box::pin(member::update(invocation)),
        CtlAction::MemberList => Box::pin(member::list(invocation)),
        CtlAction::MemberPromote => Box::pin(member::promote(invocation)),
        CtlAction::MemberReplace => Box::pin(member::replace(invocation)),
        CtlAction::WitnessSet => Box::pin(witness::set(invocation)),
        CtlAction::WitnessRemove => Box::pin(witness::remove(invocation)),
        CtlAction::WitnessStatus => Box::pin(witness::status(invocation)),
        CtlAction::EndpointHealth => Box::pin(endpoint::health(invocation)),
        CtlAction::EndpointStatus => Box::pin(endpoint::status(invocation)),
        CtlAction::EndpointHashKv => Box::pin(endpoint::hash_kv(invocation)),
        CtlAction::Watch => Box::pin(watch::run(invocation)),
        CtlAction::LeaseGrant => Box::pin(lease::grant(invocation)),
        CtlAction::LeaseRevoke => Box::pin(lease::revoke(invocation)),
        CtlAction::LeaseTimeToLive => Box::pin(lease::time_to_live(invocation)),
        CtlAction::LeaseList => Box::pin(lease::list(invocation)),
        CtlAction::LeaseKeepAlive => Box::pin(lease::keep_alive(invocation)),
        CtlAction::AlarmList => Box::pin(alarm::list(invocation)),
        CtlAction::AlarmDisarm => Box::pin(alarm::disarm(invocation)),
        CtlAction::Offline => return offline::run(invocation),
        CtlAction::LimitSet => Box::pin(limit::set(invocation)),
        CtlAction::LimitList => Box::pin(limit::list(invocation)),
        CtlAction::LimitRemove => Box::pin(limit::remove(invocation)),
        CtlAction::Defrag if !invocation.flags.text("data-dir").is_empty() => {
            return offline::run(invocation);
        }
        CtlAction::Defrag => Box::pin(defrag::run(invocation)),
        CtlAction::SnapshotSave => Box::pin(snapshot::save(invocation)),
        CtlAction::CheckPerf => Box::pin(check::perf(invocation)),
        CtlAction::CheckDatascale => Box::pin(check::datascale(invocation)),
        CtlAction::MoveLeader => Box::pin(move_leader::run(invocation)),
        CtlAction::DowngradeValidate => {
            Box::pin(downgrade::run(invocation, DowngradeAction::Validate))
        }
        CtlAction::DowngradeEnable => Box::pin(downgrade::run(invocation, DowngradeAction::Enable)),
        CtlAction::DowngradeCancel => Box::pin(downgrade::run(invocation, DowngradeAction::Cancel)),
        CtlAction::MakeMirror => Box::pin(make_mirror::run(invocation)),
        CtlAction::Lock => Box::pin(lock::lock(invocation)),
        CtlAction::Elect => Box::pin(lock::elect(invocation)),
        CtlAction::AuthEnable => Box::pin(auth::enable(invocation)),
        CtlAction::AuthDisable => Box::pin(auth::disable(invocation)),
        CtlAction::AuthStatus => Box::pin(auth::status(invocation)),
        CtlAction::UserAdd => Box::pin(user::add(invocation)),
        CtlAction::UserDelete => Box::pin(user::delete(invocation)),
        CtlAction::UserGet => Box::pin(user::get(invocation)),
        CtlAction::UserList => Box::pin(user::list(invocation)),
        CtlAction::UserPasswd => Box::pin(user::passwd(invocation)),
        CtlAction::UserGrantRole => Box::pin(user::grant_role(invocation)),
        CtlAction::UserRevokeRole => Box::pin(user::revoke_role(invocation)),
        CtlAction::RoleAdd => Box::pin(role::add(invocation)),
        CtlAction::RoleDelete => Box::pin(role::delete(invocation)),
        CtlAction::RoleGet => Box::pin(role::get(invocation)),
        CtlAction::RoleList => Box::pin(role::list(invocation)),
        CtlAction::RoleGrantPermission => Box::pin(role::grant_permission(invocation)),
        CtlAction::RoleRevokePermission => Box::pin(role::revoke_permission(invocation)),
        CtlAction::Completion => return completion::run(&invocation.path, &invocation.arguments),
        CtlAction::Version => return version::run(),
        CtlAction::Options => return options::run(),
        CtlAction::Help => return program::help(&ROOT, &invocation.arguments),
        CtlAction::Manual => return manual(),
    };

    block_on(work)
}

fn manual() -> Result<(), Exit> {
    let release = concat!("quoin ", env!("CARGO_PKG_VERSION"));
    let mut page = manual::ManPage::of_commands(&ROOT, release);
    page.heading("ENVIRONMENT");
    page.paragraphs(
        "Each global flag can also be set with an environment variable: ETCDCTL_ \
         followed by the flag name in uppercase with underscores, such as \
         ETCDCTL_ENDPOINTS. Setting both a flag and its variable is an error.",
    );
    page.item("ETCDCTL_API=2", "Selects the v2 API, which has its own set of commands.");
    page.item(
        "ETCDCTL_CONTEXT_FILE",
        "The file of named contexts. The default is $XDG_CONFIG_HOME/etcd/contexts.yaml.",
    );
    page.heading("SEE ALSO");
    page.paragraphs("etcd(1), etcdutl(1)");
    output::print(&page.finish())
}

/// Runs `ls`. If v3 has no such directory and `ETCDCTL_API` is unset, falls back to the v2 store.
fn ls(invocation: &CtlInvocation) -> Result<(), Exit> {
    let found = block_on(Box::pin(list::ls(invocation)))?;

    // v2 has no equivalent of these flags.
    let is_v2_compatible = !["separator", "depth", "name", "limit", "rev", "write-out"]
        .iter()
        .any(|flag| invocation.flags.is_set(flag));
    if found.is_empty
        && get::fallback::is_api_unset()
        && is_v2_compatible
        && block_on(Box::pin(async { Ok(found.servers.has_entries(&found.directory).await) }))?
    {
        return v2::ls(&found.servers, found.directory, invocation.flags.bool("recursive"));
    }
    warn_of_v2(key_spaces::with_prefix(&found.directory), KeyUse::Read)
}

/// Returns whether `arguments` parse as a v3 command with valid flags.
pub(crate) fn parses_as_v3(arguments: &[Argument]) -> bool {
    tree::find(&ROOT, arguments.to_vec())
        .is_ok_and(|found| flags::parse(tree::flags_of(&found.path), found.rest).is_ok())
}

/// Runs an async command to completion on a new runtime.
fn block_on<T>(work: Work<'_, Result<T, Exit>>) -> Result<T, Exit> {
    let runtime = runtime::new()?;
    let done = runtime::block_on(&runtime, work);
    // Do not wait for a pending DNS lookup, which would delay the exit.
    runtime.shutdown_background();
    done
}
