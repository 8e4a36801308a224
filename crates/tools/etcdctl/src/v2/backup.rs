//! `backup`: delegates to `etcdutl`, because `etcdctl` does not read data directories.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::Command;

use quoin_cli::exit::Exit;
use quoin_cli::flags::FlagValues;

use super::command_line::V2Invocation;
use super::fail;
use crate::command::get::fallback::is_api_unset;

/// The executable name of the offline tool.
const PROGRAM: &str = "etcdutl";
/// The exit status of a process killed by a signal is this base plus the signal number.
const SIGNALED: i32 = 128;

pub(super) fn run(invocation: &V2Invocation) -> Result<(), Exit> {
    // Only etcd's v2 tool omits the v3 keys, and a user selects that one explicitly.
    let with_v3 = invocation.flags.bool("with-v3") || is_api_unset();
    run_etcdutl(&options(&invocation.flags, with_v3))
}

/// Converts the flags to arguments for `etcdutl backup`.
fn options(flags: &FlagValues, with_v3: bool) -> Vec<OsString> {
    let mut options = vec![OsString::from("backup")];
    for name in ["data-dir", "wal-dir", "backup-dir", "backup-wal-dir"] {
        let value = flags.text(name);
        if !value.is_empty() {
            options.push(format!("--{name}={value}").into());
        }
    }
    options.push(format!("--with-v3={with_v3}").into());
    options
}

/// Runs `etcdutl` with inherited stdout and stderr, and propagates its exit code.
pub(crate) fn run_etcdutl(options: &[OsString]) -> Result<(), Exit> {
    let program = program();
    let status = Command::new(&program).args(options).status().map_err(|error| {
        let name = program.display();
        fail::plain(format!("this command needs the program etcdutl: {name}: {error}"))
    })?;
    let by_signal = status.signal().map(|signal| SIGNALED + signal);
    match status.code().or(by_signal).and_then(|code| u8::try_from(code).ok()) {
        Some(0) => Ok(()),
        code => Err(Exit::with_code(code.unwrap_or(u8::MAX), String::new())),
    }
}

/// Returns the path of `etcdutl`. Prefers the one next to this executable, which is from the same
/// build, over the one on `PATH`.
fn program() -> PathBuf {
    let own = std::env::current_exe().ok();
    let sibling = own.and_then(|own| Some(own.parent()?.join(PROGRAM)));
    sibling.filter(|path| path.is_file()).unwrap_or_else(|| PROGRAM.into())
}

#[cfg(test)]
mod tests {
    use super::super::command_line;
    use super::super::table::ROOT;
    use super::*;

    #[test]
    fn flags_are_forwarded_to_etcdutl() {
        let line = "backup --with-v3 --data-dir a --backup-wal-dir=b";
        let words = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        let invocation = command_line::read(&ROOT, words).unwrap().unwrap();
        let expected = ["backup", "--data-dir=a", "--backup-wal-dir=b", "--with-v3=true"];
        assert_eq!(options(&invocation.flags, true), expected.map(OsString::from));
    }
}
