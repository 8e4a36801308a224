//! Formats child process failures with the messages of Go's `os/exec`.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use quoin_gocompat::{quote, system_error};

/// Describes an exit status as Go does, such as `exit status 1` or `signal: killed`.
pub(super) fn describe_exit(status: ExitStatus) -> String {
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

/// Describes a failure to spawn `program` as Go does.
pub(super) fn describe_spawn_error(program: &[u8], error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::NotFound && !program.contains(&b'/') {
        return format!("exec: {}: executable file not found in $PATH", quote(program));
    }
    format!("fork/exec {}: {}", String::from_utf8_lossy(program), system_error(error))
}
