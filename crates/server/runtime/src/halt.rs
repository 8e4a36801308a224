//! Stops a member that must not continue.
//!
//! The `etcd` process exits or re-executes itself. An embedded server closes its scope instead, and
//! the functions return [`Halted`].

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::OnceLock;

use quoin_critical_task::Scope;
use quoin_log as log;
use quoin_store::{ClusterVersion, Store};

/// The newest export that both etcd 3.6 and 3.7 start on.
const EXPORT_VERSION_MAX: ClusterVersion = ClusterVersion { major: 3, minor: 6, patch: 0 };

/// The scope of an embedded member is closed. The caller must return without sending anything.
#[derive(Debug)]
#[must_use]
pub struct Halted;

/// Logs a fatal error and stops the member. A member whose log or state may contradict what it has
/// acknowledged must not send anything more.
pub fn halt(message: &str, reason: &str) -> Halted {
    let scope = Scope::current();
    // Close the scope first, because the log output may block.
    if let Some(scope) = &scope {
        scope.fail(format!("{message}: {reason}"));
    }

    log::fatal!(message.to_owned(), "error" => reason.to_owned());
    if scope.is_none() {
        std::process::exit(1);
    }
    Halted
}

/// Stops a member that cannot apply the entry at `index` to `store`, and names the way back to
/// etcd.
pub(crate) fn halt_at_entry(reason: &str, index: u64, store: &Store) -> Halted {
    let version = store.membership().version().filter(|it| *it > ClusterVersion::UNDECIDED);
    let minor = version.unwrap_or(EXPORT_VERSION_MAX).min(EXPORT_VERSION_MAX).minor;
    let reason = format!(
        "{reason}. If all members stop at this entry, run `etcdutl export --stop-before={index} \
         --target-version=3.{minor}` on each, and start etcd 3.{minor} or its successor on the \
         results; see \"After a crash\" in docs/guides/moving.md"
    );
    halt("failed to apply an entry", &reason)
}

static BEFORE_RESTART: OnceLock<fn()> = OnceLock::new();

/// Makes every restart of the process call `hook` first, which may exit instead.
pub fn before_restart(hook: fn()) {
    BEFORE_RESTART.get_or_init(|| hook);
}

/// Replaces this process with a new run of the same program and arguments. An embedded server fails
/// with an error that asks the application to start it again for `purpose`.
pub fn restart_member(purpose: &str) -> Halted {
    if let Some(scope) = Scope::current() {
        scope.fail(format!("start the server again to {purpose}"));
        return Halted;
    }

    log::flush();
    if let Some(hook) = BEFORE_RESTART.get() {
        hook();
    }

    let error = exec_self();
    halt("failed to restart the process", &error.to_string())
}

/// Executes this program again with the same arguments. Returns only if that fails.
fn exec_self() -> std::io::Error {
    let mut program = match quoin_platform::own_executable() {
        Ok(path) => Command::new(path),
        Err(error) => return error,
    };

    let mut arguments = std::env::args_os();
    if let Some(name) = arguments.next() {
        program.arg0(name);
    }
    program.args(arguments).exec()
}
