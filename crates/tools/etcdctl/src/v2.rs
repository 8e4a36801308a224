//! `etcdctl` in v2 mode: the commands, outputs, errors and exit codes of etcdctl 3.4 with
//! `ETCDCTL_API=2`, over etcd's v2 API.
//!
//! The way of a command: `command_line` finds it in `table` and reads its flags, `globals` makes a
//! client and lets it ask for the members, one module for each group of commands does the work,
//! `print` shows what came of it, `fail` words what went wrong.
//!
//! Not here: which API a command line means (`etcdctl` itself), HTTP, endpoints and repeats (see
//! `quoin_client::v2`), how flags are read (see `quoin_cli::classic`).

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

use command_line::Invocation;
use table::{ROOT, Verb};

pub(crate) use backup::run_etcdutl;
pub(crate) use servers::Servers;
pub(crate) use table::LISTED;

/// The flags that every command of v2 mode has.
pub(crate) fn shared_flags() -> &'static [Flag] {
    ROOT.shared_flags
}

/// Lists a directory for who did not say which API is meant.
///
/// # Errors
/// If it cannot be listed, with the text and the exit code of the v2 tool.
pub(crate) fn ls(servers: &Servers, directory: Argument, is_recursive: bool) -> Result<(), Exit> {
    let mut arguments = servers.flags();
    arguments.push(b"ls".to_vec());
    arguments.extend(is_recursive.then(|| b"--recursive".to_vec()));
    // A name may begin as a flag does.
    arguments.extend([b"--".to_vec(), directory]);
    run(arguments)
}

/// Runs the command that the arguments call.
///
/// # Errors
/// If it fails, with the text and the exit code of the v2 tool.
pub(crate) fn run(arguments: Vec<Argument>) -> Result<(), Exit> {
    let Some(invocation) = command_line::read(&ROOT, arguments)? else {
        return Ok(());
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(work(&invocation));
    // A prompt that was broken off leaves a thread behind that waits for the terminal.
    runtime.shutdown_background();
    done
}

async fn work(invocation: &Invocation) -> Result<(), Exit> {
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
