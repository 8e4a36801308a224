//! How the programs end that a command runs.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use quoin_gocompat::{quote, system_error};

/// How a program ended, in the words of Go.
pub(super) fn ending(status: ExitStatus) -> String {
    let Some(signal) = status.signal() else {
        return format!("exit status {}", status.code().unwrap_or(0));
    };
    let name = match signal {
        1 => "hangup",
        2 => "interrupt",
        3 => "quit",
        6 => "aborted",
        9 => "killed",
        11 => "segmentation fault",
        13 => "broken pipe",
        15 => "terminated",
        other => return format!("signal: signal {other}"),
    };
    format!("signal: {name}")
}

/// Why a program could not be started, in the words of Go.
pub(super) fn not_started(program: &[u8], error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::NotFound && !program.contains(&b'/') {
        return format!("exec: {}: executable file not found in $PATH", quote(program));
    }
    format!("fork/exec {}: {}", String::from_utf8_lossy(program), system_error(error))
}
