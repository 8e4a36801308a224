//! Standard output, whose errors fail the command, and standard error, whose errors are ignored.
//!
//! Keys, values and names come from any client. Control characters are escaped on their way to a
//! terminal, so that they cannot hide or forge output. A pipe gets the bytes unchanged.

use std::io::{BufWriter, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use quoin_gocompat::{escape_controls, one_line};

use crate::exit::Exit;
use crate::progress;

/// Moves the cursor to the top and erases the screen.
const CLEAR: &[u8] = b"\x1b[H\x1b[2J";

static KEEPS_BYTES: AtomicBool = AtomicBool::new(false);

/// Turns escaping off, for a binary output format.
pub fn keep_bytes() {
    KEEPS_BYTES.store(true, Ordering::Relaxed);
}

/// Lets `write` write to standard output. What it wrote before a failure is shown too.
pub fn with(write: impl FnOnce(&mut dyn Write) -> Result<(), Exit>) -> Result<(), Exit> {
    progress::suspend(|| {
        let mut output = BufWriter::new(std::io::stdout().lock());
        let written = if output.get_ref().is_terminal() && !KEEPS_BYTES.load(Ordering::Relaxed) {
            // Escaped as a whole, because a write may end inside a character.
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

/// Returns a key for a listing in etcd's format: on a terminal it cannot take two lines.
pub fn listed(key: &[u8]) -> Vec<u8> {
    if std::io::stdout().is_terminal() { one_line(key).into_bytes() } else { key.to_vec() }
}

/// Erases the terminal together with the next output.
pub fn clear_screen() -> Result<(), Exit> {
    Ok(std::io::stdout().write_all(CLEAR)?)
}

/// Writes a text to standard output.
pub fn print(text: &str) -> Result<(), Exit> {
    with(|output| Ok(output.write_all(text.as_bytes())?))
}

/// Writes a text to standard error.
pub fn complain(text: &str) {
    progress::Stderr.write_all(text.as_bytes()).ok();
}
