//! Writes to stdout and stderr. Errors on stdout fail the command; errors on stderr are ignored.
//!
//! Keys, values and names are untrusted. Control characters are escaped when the output is a
//! terminal, so that they cannot hide or forge output. Pipes and files receive the raw bytes.

use std::io::{BufWriter, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use quoin_gocompat::{escape_controls, one_line};

use crate::exit::Exit;
use crate::progress;

/// Moves the cursor to the top and erases the screen.
const CLEAR: &[u8] = b"\x1b[H\x1b[2J";

/// The capacity of a pipe on Linux.
const BUFFER_BYTES: usize = 64 << 10;

static ESCAPING_DISABLED: AtomicBool = AtomicBool::new(false);

/// Disables escaping of control characters on stdout, for binary output formats.
pub fn disable_escaping() {
    ESCAPING_DISABLED.store(true, Ordering::Relaxed);
}

/// Calls `write` with a buffered stdout. Partial output is flushed even if `write` fails.
pub fn with(write: impl FnOnce(&mut dyn Write) -> Result<(), Exit>) -> Result<(), Exit> {
    progress::suspend(|| {
        let mut output = BufWriter::with_capacity(BUFFER_BYTES, std::io::stdout().lock());
        let written =
            if output.get_ref().is_terminal() && !ESCAPING_DISABLED.load(Ordering::Relaxed) {
                // Escape the whole output at once, because a single write may split a UTF-8
                // character.
                let mut text = Vec::new();
                let written = write(&mut text);
                output.write_all(escape_controls(&text).as_bytes())?;
                written
            } else {
                write(&mut output)
            };
        output.flush()?;
        written
    })
}

/// Formats a key for line-based output. On a terminal, newlines are escaped so that a key occupies
/// exactly one line.
pub fn display_key(key: &[u8]) -> Vec<u8> {
    if std::io::stdout().is_terminal() { one_line(key).into_bytes() } else { key.to_vec() }
}

/// Returns whether stdout is a terminal that a person reads. `TERM` is checked because tools also
/// run programs in pseudo-terminals.
pub fn is_screen() -> bool {
    let term = std::env::var("TERM").unwrap_or_default();
    std::io::stdout().is_terminal() && !matches!(term.as_str(), "" | "dumb")
}

/// Clears the terminal. The escape sequence stays buffered until the next output is flushed.
pub fn clear_screen() -> Result<(), Exit> {
    Ok(std::io::stdout().write_all(CLEAR)?)
}

/// Writes `text` to stdout.
pub fn print(text: &str) -> Result<(), Exit> {
    with(|output| Ok(output.write_all(text.as_bytes())?))
}

/// Writes `text` to stderr, ignoring errors.
pub fn eprint(text: &str) {
    progress::Stderr.write_all(text.as_bytes()).ok();
}
