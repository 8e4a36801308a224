//! A progress indicator on stderr for long-running operations.
//!
//! It appears only in an interactive session ([`is_interactive`]) and only after [`DELAY`], and is
//! erased when the operation completes. The indicator is process-global, so any code can call
//! [`advance`].

use std::io::{self, IsTerminal, Write};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use parking_lot::Mutex;

/// Operations that complete within this time show no indicator.
const DELAY: Duration = Duration::from_secs(1);
/// The redraw interval when no progress is reported.
const TICK: Duration = Duration::from_millis(200);

static CURRENT: Mutex<Option<ProgressBar>> = Mutex::new(None);

/// Returns whether stdout and stderr are both terminals, `TERM` is set and not `dumb`, and
/// `NO_COLOR` is unset.
///
/// `TERM` is checked because programs that run tools in a pseudo-terminal usually leave it unset.
/// Stdout is checked because a pager at the end of a pipe controls the screen.
pub fn is_interactive() -> bool {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    io::stdout().is_terminal()
        && io::stderr().is_terminal()
        && variable("TERM").is_some_and(|term| term != "dumb")
        && variable("NO_COLOR").is_none()
}

/// The progress metric shown next to the elapsed time.
#[derive(Clone, Copy, Debug)]
pub enum Measure {
    /// Elapsed time only, for operations that cannot measure their progress.
    Time,
    /// A count of processed keys, with an unknown total.
    Keys,
    /// A bar with this total number of keys.
    KeysOf(u64),
    /// A bar with this total number of bytes.
    BytesOf(u64),
}

/// A guard that shows the progress indicator until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct ProgressGuard {
    /// Dropping this sender stops the drawing thread.
    _running: Sender<()>,
}

impl ProgressGuard {
    /// Starts the indicator. `label` names the operation, such as `copying`.
    pub fn start(label: &'static str, measure: Measure) -> Self {
        let (running, stopped) = mpsc::channel();
        let progress = Self { _running: running };
        if !is_interactive() {
            return progress;
        }

        let (total, template) = match measure {
            Measure::Time => (None, "{msg} {elapsed}"),
            Measure::Keys => (None, "{msg} {human_pos} keys {elapsed}"),
            Measure::KeysOf(keys) => {
                (Some(keys), "{msg} [{wide_bar}] {human_pos}/{human_len} keys {elapsed}")
            }
            Measure::BytesOf(bytes) => {
                (Some(bytes), "{msg} [{wide_bar}] {decimal_bytes}/{decimal_total_bytes} {elapsed}")
            }
        };
        let style = ProgressStyle::with_template(template).expect("the templates are valid");
        let bar = ProgressBar::with_draw_target(total, ProgressDrawTarget::hidden());
        let bar = bar.with_style(style.progress_chars("=> ")).with_message(label);
        *CURRENT.lock() = Some(bar.clone());

        let draw = move || {
            let still_running_after =
                |time| stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
            if still_running_after(DELAY) {
                bar.set_draw_target(ProgressDrawTarget::stderr());
                while still_running_after(TICK) {
                    bar.tick();
                }
            }
        };
        // The indicator is optional, so ignore a failure to spawn the thread.
        std::thread::Builder::new().name("progress".to_owned()).spawn(draw).ok();
        progress
    }
}

impl Drop for ProgressGuard {
    fn drop(&mut self) {
        if let Some(bar) = CURRENT.lock().take() {
            bar.finish_and_clear();
        }
    }
}

/// Adds `done` keys or bytes to the current indicator, if there is one.
pub fn advance(done: u64) {
    if let Some(bar) = &*CURRENT.lock() {
        bar.inc(done);
    }
}

/// Hides the progress indicator while `write` runs. `write` should print only complete lines.
pub fn suspend<T>(write: impl FnOnce() -> T) -> T {
    // Take the bar out of the mutex, so that `write` can call into this module without deadlock.
    let Some(bar) = CURRENT.lock().take() else { return write() };
    let written = bar.suspend(write);
    *CURRENT.lock() = Some(bar);
    written
}

/// A stderr writer that hides the progress indicator during each write, so that log lines do not
/// mix with it. Escapes control characters on a terminal.
#[derive(Debug)]
pub struct Stderr;

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let escaped = io::stderr().is_terminal().then(|| quoin_gocompat::escape_controls(bytes));
        let shown = escaped.as_ref().map_or(bytes, String::as_bytes);
        suspend(|| io::stderr().write_all(shown)).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
