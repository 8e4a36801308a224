//! Process setup that Go's runtime performs for etcd and its tools.
//!
//! - The kernel discards a signal for which PID 1 has no handler, so a container's first process
//!   needs handlers from its first instruction on.
//! - Service managers and container runtimes set a soft limit of 1,024 open files, and expect a
//!   program to raise it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

/// A shell adds the signal number to this to get the exit code.
const SIGNALED: i32 = 128;

/// A signal that asks the process to exit.
#[derive(Clone, Copy, Debug)]
pub enum Signal {
    /// SIGINT.
    Interrupt,
    /// SIGTERM.
    Terminate,
}

/// While this guard lives, a signal is left to the caller's own handler.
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

    /// Returns the switch of the handler that terminates the process, and installs it once.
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
            // Only a seccomp filter can refuse this, and the program works without it.
            drop(installed);
            switch
        })
    }
}

impl Drop for Intercepted {
    fn drop(&mut self) {
        self.0.is_fatal().store(true, Ordering::SeqCst);
    }
}

/// Makes SIGINT and SIGTERM terminate the process even as PID 1. Every `main` calls this first.
pub fn exit_on_signals() {
    if std::process::id() == 1 {
        Signal::Interrupt.is_fatal();
        Signal::Terminate.is_fatal();
    }
}

/// Raises the soft limit of open files to the hard limit, if the system allows it.
///
/// Child processes inherit the limit, and those that use `select` break above 1,024. Commands that
/// run a user's program therefore do not call this.
pub fn raise_file_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).ok();
}
