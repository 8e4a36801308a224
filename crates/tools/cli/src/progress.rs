//! A progress line on standard error, for work that takes long.
//!
//! It appears only for a person ([`is_interactive`]) and only after [`DELAY`], and is erased when
//! the work ends. A process has one such line, so code at any depth can call [`advance`].

use std::io::{self, IsTerminal, Write};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Work that is done within this time shows nothing.
const DELAY: Duration = Duration::from_secs(1);
/// How often the line is drawn while the work reports nothing.
const TICK: Duration = Duration::from_millis(200);

static CURRENT: Mutex<Option<ProgressBar>> = Mutex::new(None);

/// Whether a person reads the output. Programs also run tools on terminals, but without `TERM`;
/// and a pager at the end of a pipe owns the screen.
pub fn is_interactive() -> bool {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    io::stdout().is_terminal()
        && io::stderr().is_terminal()
        && variable("TERM").is_some_and(|term| term != "dumb")
        && variable("NO_COLOR").is_none()
}

/// What is shown beside the elapsed time.
#[derive(Clone, Copy, Debug)]
pub enum Measure {
    /// Nothing: the work cannot say how far it is.
    Time,
    /// How many keys are done.
    Keys,
    /// A bar for this many keys.
    KeysOf(u64),
    /// A bar for this many bytes.
    BytesOf(u64),
}

/// Shows the line until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Progress {
    /// Dropping it ends the thread that draws.
    _running: Sender<()>,
}

impl Progress {
    /// Begins a piece of work. `label` says what is done, such as `copying`.
    pub fn start(label: &'static str, measure: Measure) -> Self {
        let (running, ended) = mpsc::channel();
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
        *current() = Some(bar.clone());
        let draw = move || {
            let lasts = |time| ended.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
            if lasts(DELAY) {
                bar.set_draw_target(ProgressDrawTarget::stderr());
                while lasts(TICK) {
                    bar.tick();
                }
            }
        };
        // The work can do without its line.
        std::thread::Builder::new().name("progress".to_owned()).spawn(draw).ok();
        progress
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = current().take() {
            bar.finish_and_clear();
        }
    }
}

/// Reports that more keys or bytes are done.
pub fn advance(done: u64) {
    if let Some(bar) = &*current() {
        bar.inc(done);
    }
}

/// Takes the line off the screen while `write` writes whole lines there.
pub fn suspend<T>(write: impl FnOnce() -> T) -> T {
    // Taken out, so that `write` may call this module without a deadlock.
    let Some(bar) = current().take() else { return write() };
    let written = bar.suspend(write);
    *current() = Some(bar);
    written
}

/// Standard error for a logger, whose lines must not run into the progress line.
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

fn current() -> MutexGuard<'static, Option<ProgressBar>> {
    CURRENT.lock().unwrap_or_else(PoisonError::into_inner)
}
