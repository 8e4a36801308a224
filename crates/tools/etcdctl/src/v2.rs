//! The v2 mode of `etcdctl`. It reproduces the commands, output, errors and exit codes of etcdctl
//! 3.4 with `ETCDCTL_API=2`.
//!
//! `command_line` looks up the command in `table` and parses its flags, and `globals` creates the
//! client. One module per command group sends the requests, `print` formats the result, and `fail`
//! formats errors.
//!
//! See `quoin_client::v2` for HTTP, endpoints and retries, and `quoin_cli::classic` for flag
//! syntax.

mod auth;
mod backup;
pub(crate) mod cause;
mod command_line;
mod fail;
mod globals;
mod health;
mod keys;
mod member;
pub(crate) mod password;
mod print;
mod role;
mod servers;
mod table;
mod usage;
mod user;
mod watch;

use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag};

use crate::{context, hint, key_spaces, runtime};
use command_line::V2Invocation;
use table::{ROOT, Verb};

pub(crate) use backup::run_etcdutl;
pub(crate) use servers::{Servers, with_scheme};
pub(crate) use table::V2_ONLY_COMMANDS;

/// Returns the global flags of v2 mode.
pub(crate) fn shared_flags() -> &'static [Flag] {
    ROOT.shared_flags
}

/// Runs the v2 `ls`, as a fallback for a v3 `ls` when `ETCDCTL_API` is unset.
///
/// # Errors
/// Returns the message and exit code of the v2 tool if the listing fails.
pub(crate) fn ls(servers: &Servers, directory: Argument, is_recursive: bool) -> Result<(), Exit> {
    let mut arguments = servers.flags();
    // `servers` already includes the settings of the context.
    arguments.push(format!("--context={}", context::NO_CONTEXT).into_bytes());
    arguments.push(b"ls".to_vec());
    arguments.extend(is_recursive.then(|| b"--recursive".to_vec()));
    // The directory name may start with a dash.
    arguments.extend([b"--".to_vec(), directory]);
    run(arguments)
}

/// Parses `arguments` and runs the v2 command.
///
/// # Errors
/// Returns the message and exit code of the v2 tool if the command fails.
pub(crate) fn run(arguments: Vec<Argument>) -> Result<(), Exit> {
    let Some(mut invocation) = command_line::read(&ROOT, arguments)? else {
        return Ok(());
    };
    if invocation.verb != Verb::Backup {
        let applied =
            context::apply(&mut invocation.globals, ROOT.shared_flags, &context::variable);
        applied.map_err(|exit| hint::add(exit, false))?.0.remember();
    }

    let runtime = runtime::new()?;
    let done = runtime::block_on(&runtime, Box::pin(dispatch(&invocation)));
    if let (Verb::Mk | Verb::Set | Verb::Update | Verb::Rm, [key, ..]) =
        (invocation.verb, &invocation.arguments[..])
        && !done.as_ref().is_err_and(cause::is_generic)
    {
        let is_delete = invocation.verb == Verb::Rm;
        let is_recursive = is_delete && invocation.flags.bool("recursive");
        runtime::block_on(&runtime, Box::pin(key_spaces::warn_of_v3(key, is_delete, is_recursive)));
    }
    // An interrupted password prompt leaves a thread blocked on stdin, so do not wait for it.
    runtime.shutdown_background();

    let is_read = matches!(
        invocation.verb,
        Verb::ClusterHealth
            | Verb::Get
            | Verb::Ls
            | Verb::Watch
            | Verb::ExecWatch
            | Verb::MemberList
            | Verb::UserGet
            | Verb::UserList
            | Verb::RoleGet
            | Verb::RoleList
    );
    done.map_err(|exit| hint::add(exit, !is_read))
}

async fn dispatch(invocation: &V2Invocation) -> Result<(), Exit> {
    match invocation.verb {
        Verb::Group | Verb::Help => Ok(()),
        Verb::Backup => backup::run(invocation),
        Verb::ClusterHealth => health::run(invocation).await,
        Verb::Mk => keys::mk(invocation).await,
        Verb::Mkdir => keys::set_dir(invocation, Some(false)).await,
        Verb::Rm => keys::rm(invocation).await,
        Verb::Rmdir => keys::rmdir(invocation).await,
        Verb::Get => keys::get(invocation).await,
        Verb::Ls => keys::ls(invocation).await,
        Verb::Set => keys::set(invocation).await,
        Verb::SetDir => keys::set_dir(invocation, None).await,
        Verb::Update => keys::update(invocation).await,
        Verb::UpdateDir => keys::set_dir(invocation, Some(true)).await,
        Verb::Watch => watch::watch(invocation).await,
        Verb::ExecWatch => watch::exec_watch(invocation).await,
        Verb::MemberList => member::list(invocation).await,
        Verb::MemberAdd => member::add(invocation).await,
        Verb::MemberRemove => member::remove(invocation).await,
        Verb::MemberUpdate => member::update(invocation).await,
        Verb::UserAdd => user::add(invocation).await,
        Verb::UserGet => user::get(invocation).await,
        Verb::UserList => user::list(invocation).await,
        Verb::UserRemove => user::remove(invocation).await,
        Verb::UserGrant => user::change_roles(invocation, true).await,
        Verb::UserRevoke => user::change_roles(invocation, false).await,
        Verb::UserPasswd => user::passwd(invocation).await,
        Verb::RoleAdd => role::add(invocation).await,
        Verb::RoleGet => role::get(invocation).await,
        Verb::RoleList => role::list(invocation).await,
        Verb::RoleRemove => role::remove(invocation).await,
        Verb::RoleGrant => role::change_access(invocation, true).await,
        Verb::RoleRevoke => role::change_access(invocation, false).await,
        Verb::AuthEnable => auth::run(invocation, true).await,
        Verb::AuthDisable => auth::run(invocation, false).await,
    }
}
