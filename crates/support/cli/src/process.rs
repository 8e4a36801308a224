//! Process setup that Go's runtime performs for etcd and its tools.
//!
//! - The kernel discards a signal for which PID 1 has no handler, so a container's first process
//!   needs handlers from its first instruction on.
//! - Service managers and container runtimes set a soft limit of 1,024 open files, and expect a
//!   program to raise it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

/// The exit status of a process killed by a signal is this base plus the signal number.
const SIGNALED: i32 = 128;

/// A signal that asks the process to exit.
#[derive(Clone, Copy, Debug)]
pub enum Signal {
    /// SIGINT.
    Interrupt,
    /// SIGTERM.
    Terminate,
}

/// A guard that suppresses a signal's default action, so that the caller can handle the signal.
#[derive(Debug)]
#[must_use]
pub struct Intercepted(Signal);

impl Signal {
    /// Keeps the signal from terminating the process until the guard is dropped.
    ///
    /// Tokio never removes a handler, so without the guard the signal would be ignored for the rest
    /// of the process, such as after a password prompt.
    pub fn intercept(self) -> Intercepted {
        self.is_fatal().store(false, Ordering::SeqCst);
        Intercepted(self)
    }

    /// Makes the signal terminate the process from now on, even if a guard exists.
    pub fn release(self) {
        self.is_fatal().store(true, Ordering::SeqCst);
    }

    /// Returns the flag that controls whether the signal terminates the process. Installs the
    /// signal handler on first use.
    fn is_fatal(self) -> &'static AtomicBool {
        static INTERRUPT: OnceLock<Arc<AtomicBool>> = OnceLock::new();
        static TERMINATE: OnceLock<Arc<AtomicBool>> = OnceLock::new();
        let (switch, number) = match self {
            Self::Interrupt => (&INTERRUPT, SIGINT),
            Self::Terminate => (&TERMINATE, SIGTERM),
        };
        switch.get_or_init(|| {
            let switch = Arc::new(AtomicBool::new(true));
            let installed = if std::process::id() == 1 {
                flag::register_conditional_shutdown(number, SIGNALED + number, Arc::clone(&switch))
            } else {
                flag::register_conditional_default(number, Arc::clone(&switch))
            };
            // Registration fails only under a seccomp filter, and the program works without the
            // handler.
            drop(installed);
            switch
        })
    }
}

impl Drop for Intercepted {
    fn drop(&mut self) {
        self.0.release();
    }
}

/// Makes SIGINT and SIGTERM terminate the process even as PID 1. Every `main` calls this first.
pub fn exit_on_signals() {
    if std::process::id() == 1 {
        Signal::Interrupt.is_fatal();
        Signal::Terminate.is_fatal();
    }
}

/// Keeps a crash from writing keys and passwords to a core file. As for a Go program,
/// `GOTRACEBACK=crash` allows one.
pub fn forbid_core_files() {
    if std::env::var_os("GOTRACEBACK").is_none_or(|level| level != "crash") {
        quoin_platform::forbid_core_files();
    }
}

/// Raises the soft limit of open files as far as the system allows.
///
/// Child processes inherit the limit, and those that use `select` break above 1,024. Commands that
/// run a user's program therefore do not call this.
pub fn raise_file_limit() {
    quoin_platform::raise_file_limit();
}
