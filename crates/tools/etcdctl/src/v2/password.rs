//! Reads passwords from the terminal with echo disabled.
//!
//! Echo is restored afterward, even if Ctrl+C interrupts the prompt.

use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;

use quoin_cli::exit::Exit;
use quoin_cli::output;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

use crate::target::CommandTarget;

/// The exit code for an interrupted prompt, as in etcd's tool.
const INTERRUPTED: u8 = 255;
/// The maximum password length, in bytes. Further input is left unread.
const MAX_PASSWORD_BYTES: usize = 64 * 1024;

/// Splits `user:password`. If `text` has no colon, prompts for the password with [`read_password`].
///
/// # Errors
/// See [`read_password`].
pub(crate) async fn credentials(
    target: Option<&CommandTarget>,
    prompt: &str,
    text: &str,
    on_error: fn(String) -> Exit,
) -> Result<(String, String), Exit> {
    match text.split_once(':') {
        Some((user, password)) => Ok((user.to_owned(), password.to_owned())),
        None => Ok((text.to_owned(), read_password(target, prompt, on_error).await?)),
    }
}

/// Prompts for a password on `target`, and returns one line of stdin, trimmed of whitespace.
///
/// # Errors
/// Returns `on_error(reason)` if stdin cannot be read, or exit code 255 if the user interrupts.
pub(crate) async fn read_password(
    target: Option<&CommandTarget>,
    prompt: &str,
    on_error: fn(String) -> Exit,
) -> Result<String, Exit> {
    if let Some(target) = target
        && io::stdin().is_terminal()
    {
        target.announce();
    }
    output::print(prompt)?;

    let _intercepted = quoin_cli::process::Signal::Interrupt.intercept();
    let echo_guard = EchoGuard::disable_echo();
    let line = tokio::task::spawn_blocking(read_line);
    let line = tokio::select! {
        line = line => line.unwrap_or_else(|error| Err(io::Error::other(error))),
        interrupted = tokio::signal::ctrl_c() => {
            interrupted?;
            return Err(Exit::with_code(INTERRUPTED, String::new()));
        }
    };

    drop(echo_guard);
    output::print("\n")?;
    let line = line.map_err(|error| on_error(format!("failed during password entry: {error}")))?;
    Ok(String::from_utf8_lossy(&line).trim().to_owned())
}

/// Reads exactly one line from stdin, leaving any further input for later prompts.
///
/// # Errors
/// Fails if stdin cannot be read.
pub(crate) fn read_line() -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    let mut byte = [0];
    let mut input = io::stdin().lock();
    while line.len() < MAX_PASSWORD_BYTES && input.read(&mut byte)? > 0 && byte != *b"\n" {
        line.extend(byte);
    }
    Ok(line)
}

/// A guard that disables terminal echo until it is dropped.
struct EchoGuard {
    before: Termios,
}

impl EchoGuard {
    /// Disables echo. Returns `None` if stdin is not a terminal.
    fn disable_echo() -> Option<Self> {
        let input = io::stdin();
        if !input.is_terminal() {
            return None;
        }
        let before = tcgetattr(input.as_fd()).ok()?;
        let mut silent = before.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        tcsetattr(input.as_fd(), OptionalActions::Now, &silent).ok()?;
        Some(Self { before })
    }
}

impl Drop for EchoGuard {
    fn drop(&mut self) {
        // Ignore errors: there is no other way to restore the terminal.
        tcsetattr(io::stdin().as_fd(), OptionalActions::Now, &self.before).ok();
    }
}
