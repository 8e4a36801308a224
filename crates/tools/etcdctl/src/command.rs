//! The command table and dispatcher. Each submodule defines a command's flags, help and
//! implementation.
//!
//! See the `quoin-cli` crate for command-line parsing, and `printer` for output formats.

mod alarm;
mod auth;
mod batch;
mod check;
mod child;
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
mod member;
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

use std::future::Future;

use crate::key_spaces::{self, KeyUse};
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
    block_on(async {
        key_spaces::warn_of_v2(keys, usage).await;
        Ok(())
    })
}

#[expect(clippy::too_many_lines, reason = "one table of all commands")]
fn dispatch(invocation: &CtlInvocation) -> Result<(), Exit> {
    match invocation.action() {
        CtlAction::Group => output::print(&usage::help(&invocation.path)),
        CtlAction::Get => block_on(get::run(invocation)),
        CtlAction::Put => block_on(put::run(invocation)),
        CtlAction::Del => block_on(del::run(invocation)),
        CtlAction::Txn => block_on(transaction::run(invocation)),
        CtlAction::Compaction => block_on(compaction::run(invocation)),
        CtlAction::Ls => ls(invocation),
        CtlAction::Tree => block_on(list::tree(invocation)),
        CtlAction::Find => block_on(find::run(invocation)),
        CtlAction::Du => block_on(du::run(invocation)),
        CtlAction::History => block_on(history::run(invocation)),
        CtlAction::Diff => block_on(diff::run(invocation)),
        CtlAction::Undo => block_on(undo::run(invocation)),
        CtlAction::Complete => block_on(complete::run(invocation)),
        CtlAction::Context => block_on(context::run(invocation)),
        CtlAction::Export => block_on(export::run(invocation)),
        CtlAction::Import => block_on(import::run(invocation)),
        CtlAction::Restore => block_on(restore::run(invocation)),
        CtlAction::Status => block_on(status::run(invocation)),
        CtlAction::Edit => block_on(edit::run(invocation)),
        CtlAction::Top => block_on(top::run(invocation)),
        CtlAction::Diagnose => block_on(diagnose::run(invocation)),
        CtlAction::Console => block_on(console::run(invocation)),
        CtlAction::MemberAdd => block_on(member::add(invocation)),
        CtlAction::MemberRemove => block_on(member::remove(invocation)),
        CtlAction::MemberUpdate => block_on(member::update(invocation)),
        CtlAction::MemberList => block_on(member::list(invocation)),
        CtlAction::MemberPromote => block_on(member::promote(invocation)),
        CtlAction::MemberReplace => block_on(member::replace(invocation)),
        CtlAction::WitnessSet => block_on(witness::set(invocation)),
        CtlAction::WitnessRemove => block_on(witness::remove(invocation)),
        CtlAction::WitnessStatus => block_on(witness::status(invocation)),
        CtlAction::EndpointHealth => block_on(endpoint::health(invocation)),
        CtlAction::EndpointStatus => block_on(endpoint::status(invocation)),
        CtlAction::EndpointHashKv => block_on(endpoint::hash_kv(invocation)),
        CtlAction::Watch => block_on(watch::run(invocation)),
        CtlAction::LeaseGrant => block_on(lease::grant(invocation)),
        CtlAction::LeaseRevoke => block_on(lease::revoke(invocation)),
        CtlAction::LeaseTimeToLive => block_on(lease::time_to_live(invocation)),
        CtlAction::LeaseList => block_on(lease::list(invocation)),
        CtlAction::LeaseKeepAlive => block_on(lease::keep_alive(invocation)),
        CtlAction::AlarmList => block_on(alarm::list(invocation)),
        CtlAction::AlarmDisarm => block_on(alarm::disarm(invocation)),
        CtlAction::Offline => offline::run(invocation),
        CtlAction::LimitSet => block_on(limit::set(invocation)),
        CtlAction::LimitList => block_on(limit::list(invocation)),
        CtlAction::LimitRemove => block_on(limit::remove(invocation)),
        CtlAction::Defrag if !invocation.flags.text("data-dir").is_empty() => {
            offline::run(invocation)
        }
        CtlAction::Defrag => block_on(defrag::run(invocation)),
        CtlAction::SnapshotSave => block_on(snapshot::save(invocation)),
        CtlAction::CheckPerf => block_on(check::perf(invocation)),
        CtlAction::CheckDatascale => block_on(check::datascale(invocation)),
        CtlAction::MoveLeader => block_on(move_leader::run(invocation)),
        CtlAction::DowngradeValidate => {
            block_on(downgrade::run(invocation, DowngradeAction::Validate))
        }
        CtlAction::DowngradeEnable => block_on(downgrade::run(invocation, DowngradeAction::Enable)),
        CtlAction::DowngradeCancel => block_on(downgrade::run(invocation, DowngradeAction::Cancel)),
        CtlAction::MakeMirror => block_on(make_mirror::run(invocation)),
        CtlAction::Lock => block_on(lock::lock(invocation)),
        CtlAction::Elect => block_on(lock::elect(invocation)),
        CtlAction::AuthEnable => block_on(auth::enable(invocation)),
        CtlAction::AuthDisable => block_on(auth::disable(invocation)),
        CtlAction::AuthStatus => block_on(auth::status(invocation)),
        CtlAction::UserAdd => block_on(user::add(invocation)),
        CtlAction::UserDelete => block_on(user::delete(invocation)),
        CtlAction::UserGet => block_on(user::get(invocation)),
        CtlAction::UserList => block_on(user::list(invocation)),
        CtlAction::UserPasswd => block_on(user::passwd(invocation)),
        CtlAction::UserGrantRole => block_on(user::grant_role(invocation)),
        CtlAction::UserRevokeRole => block_on(user::revoke_role(invocation)),
        CtlAction::RoleAdd => block_on(role::add(invocation)),
        CtlAction::RoleDelete => block_on(role::delete(invocation)),
        CtlAction::RoleGet => block_on(role::get(invocation)),
        CtlAction::RoleList => block_on(role::list(invocation)),
        CtlAction::RoleGrantPermission => block_on(role::grant_permission(invocation)),
        CtlAction::RoleRevokePermission => block_on(role::revoke_permission(invocation)),
        CtlAction::Completion => completion::run(&invocation.path, &invocation.arguments),
        CtlAction::Version => version::run(),
        CtlAction::Options => options::run(),
        CtlAction::Help => program::help(&ROOT, &invocation.arguments),
        CtlAction::Manual => manual(),
    }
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
    let found = block_on(list::ls(invocation))?;
    // v2 has no equivalent of these flags.
    let is_v2_compatible = !["separator", "depth", "name", "limit", "rev", "write-out"]
        .iter()
        .any(|flag| invocation.flags.is_set(flag));
    if found.is_empty
        && get::fallback::is_api_unset()
        && is_v2_compatible
        && block_on(async { Ok(found.servers.has_entries(&found.directory).await) })?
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
fn block_on<T>(work: impl Future<Output = Result<T, Exit>>) -> Result<T, Exit> {
    // Commands mostly wait for the network, so one thread is enough.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(work);
    // Do not wait for a pending DNS lookup, which would delay the exit.
    runtime.shutdown_background();
    done
}
