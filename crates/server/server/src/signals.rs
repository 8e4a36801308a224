//! Matches etcd's handling of Unix signals: most are ignored, and SIGQUIT exits with code 2.
//!
//! The Go runtime ignores many signals that would terminate other programs, and a supervisor, log
//! rotation or terminal may send them. The ignored signals were observed on etcd 3.7.1 on Linux.
//!
//! `boot` handles graceful shutdown on SIGTERM and SIGINT. SIGHUP and fault signals keep their
//! default action.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::{
    SIGALRM, SIGIO, SIGPIPE, SIGPROF, SIGQUIT, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXCPU, SIGXFSZ,
};
use signal_hook::flag;

/// The standard signals that are ignored.
const IGNORED: [i32; 9] =
    [SIGALRM, SIGIO, SIGPIPE, SIGPROF, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXCPU, SIGXFSZ];

/// The exit code of a Go program after SIGQUIT.
const QUIT_CODE: i32 = 2;

/// Installs the signal handlers. Call this before spawning any thread.
///
/// # Errors
/// Fails if the operating system rejects a handler.
pub fn install_handlers() -> io::Result<()> {
    // Use a no-op handler instead of `SIG_IGN`, which child processes would inherit.
    let unread = Arc::new(AtomicBool::new(false));
    for signal in IGNORED.into_iter().chain(quoin_platform::extra_ignored_signals()) {
        flag::register(signal, Arc::clone(&unread))?;
    }
    flag::register_conditional_shutdown(SIGQUIT, QUIT_CODE, Arc::new(AtomicBool::new(true)))?;
    Ok(())
}
