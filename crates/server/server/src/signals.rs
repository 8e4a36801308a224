//! Matches etcd's handling of Unix signals: most are ignored, and SIGQUIT exits with code 2.
//!
//! The Go runtime ignores many signals that would terminate other programs, and a supervisor, log
//! rotation or terminal may send them. The ignored signals were observed on etcd 3.7.1 on Linux.
//!
//! `boot` handles graceful shutdown on SIGTERM and SIGINT. SIGHUP and fault signals keep their
//! default action.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use quoin_cli::process::Signal;
use signal_hook::consts::{
    SIGALRM, SIGINT, SIGIO, SIGPIPE, SIGPROF, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM,
    SIGXCPU, SIGXFSZ,
};
use signal_hook::flag;

/// The standard signals that are ignored.
const IGNORED: [i32; 9] =
    [SIGALRM, SIGIO, SIGPIPE, SIGPROF, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXCPU, SIGXFSZ];

/// The exit code of a Go program after SIGQUIT.
const QUIT_CODE: i32 = 2;

/// The number of the last SIGTERM or SIGINT since [`record_stop_requests`], or 0.
static STOP_SIGNAL: LazyLock<Arc<AtomicUsize>> = LazyLock::new(Arc::default);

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

/// Remembers SIGTERM and SIGINT for [`stop_request`].
pub(crate) fn record_stop_requests() -> io::Result<()> {
    for signal in [SIGTERM, SIGINT] {
        flag::register_usize(signal, Arc::clone(&STOP_SIGNAL), signal as usize)?;
    }
    Ok(())
}

/// Returns the signal that has asked the process to stop, if any. A later one terminates it.
pub(crate) fn stop_request() -> Option<i32> {
    Signal::Terminate.release();
    Signal::Interrupt.release();

    match STOP_SIGNAL.load(Ordering::SeqCst) {
        0 => None,
        signal => i32::try_from(signal).ok(),
    }
}
