//! Lets the user quit `top` with one key.
//!
//! The terminal's line editing, echo and signal keys are off while `top` runs. They are restored
//! when it quits, fails, is suspended, or gets a signal that asks it to exit.

use std::io::{self, Read};

use quoin_cli::exit::Exit;
use quoin_cli::process::Signal;
use rustix::process::{getpgrp, kill_current_process_group};
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetpgrp, tcsetattr,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

const CTRL_C: u8 = 0x03;
const CTRL_Z: u8 = 0x1a;
const CTRL_BACKSLASH: u8 = 0x1c;
/// A shell reports a process that a signal killed with this base plus the signal's number.
const SIGNALED: i32 = 128;

/// Returns whether stdin is this process's terminal and it runs in the foreground. A background job
/// would be stopped if it read keys.
pub(super) fn is_available() -> bool {
    tcgetpgrp(io::stdin()).is_ok_and(|group| group == getpgrp())
}

/// Runs `work` until it completes or the user quits.
pub(super) async fn until_quit(work: impl Future<Output = Result<(), Exit>>) -> Result<(), Exit> {
    let _intercepted = [Signal::Interrupt.intercept(), Signal::Terminate.intercept()];
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut quit = signal(SignalKind::quit())?;

    let mut mode = SingleKeyMode::enter();
    let mut keys = read_keys()?;
    let mut work = std::pin::pin!(work);

    let kind = loop {
        tokio::select! {
            done = &mut work => return done,
            _ = interrupt.recv() => break SignalKind::interrupt(),
            _ = terminate.recv() => break SignalKind::terminate(),
            _ = hangup.recv() => break SignalKind::hangup(),
            _ = quit.recv() => break SignalKind::quit(),
            Some(key) = keys.recv() => match key {
                b'q' | b'Q' => return Ok(()),
                CTRL_C => break SignalKind::interrupt(),
                CTRL_BACKSLASH => break SignalKind::quit(),
                CTRL_Z => {
                    drop(mode.take());
                    kill_current_process_group(rustix::process::Signal::TSTP).ok();
                    mode = SingleKeyMode::enter();
                }
                _ => {}
            },
        }
    };

    let code = u8::try_from(SIGNALED + kind.as_raw_value()).unwrap_or(u8::MAX);
    Err(Exit::with_code(code, String::new()))
}

/// Forwards the bytes of stdin from a thread, which exits with the process.
fn read_keys() -> io::Result<mpsc::Receiver<u8>> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::Builder::new().name("keyboard".to_owned()).spawn(move || {
        let mut keys = io::stdin().lock().bytes().map_while(Result::ok);
        keys.try_for_each(|key| sender.blocking_send(key)).ok();
    })?;
    Ok(receiver)
}

/// A guard that makes the terminal deliver each key at once, until it is dropped.
struct SingleKeyMode {
    before: Termios,
}

impl SingleKeyMode {
    fn enter() -> Option<Self> {
        let before = tcgetattr(io::stdin()).ok()?;
        let mut raw = before.clone();
        raw.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG);
        raw.special_codes[SpecialCodeIndex::VMIN] = 1;
        raw.special_codes[SpecialCodeIndex::VTIME] = 0;
        tcsetattr(io::stdin(), OptionalActions::Now, &raw).ok()?;
        Some(Self { before })
    }
}

impl Drop for SingleKeyMode {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        tcsetattr(io::stdin(), OptionalActions::Now, &self.before).ok();
    }
}
