//! The multicall binary `quoin`. Runs `etcd`, `etcdctl` or `etcdutl`, selected by `argv[0]` or by
//! the first argument.
//!
//! Invariant: each program sees the same arguments as it would in a standalone binary.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write as _};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Main = fn() -> ExitCode;

const PROGRAMS: [(&str, Main); 3] = [
    ("etcd", || quoin_server::main(quoin_server::Allocator::MIMALLOC)),
    ("etcdctl", quoin_ctl::main),
    ("etcdutl", quoin_utl::main),
];

const USAGE: &str = "\
Usage:
  quoin etcd|etcdctl|etcdutl [arguments]   runs that program
  quoin link                               creates symlinks with these names next to this binary
  quoin --version
";

fn main() -> ExitCode {
    let mut arguments = std::env::args_os();
    let called = arguments.next().unwrap_or_default();
    if let Some(main) = Path::new(&called).file_name().and_then(program) {
        return main();
    }

    let arguments: Vec<OsString> = arguments.collect();
    // Without /proc, fall back to `argv[0]`.
    let executable = std::env::current_exe().unwrap_or_else(|_| called.into());

    let done = match arguments.as_slice() {
        // Re-execute with a new `argv[0]` instead of calling `main`: the programs read their
        // arguments in several places, and a corrupt member re-executes itself with them.
        [name, rest @ ..] if program(name).is_some() => {
            let error = Command::new(&executable).arg0(name).args(rest).exec();
            Err(io::Error::other(format!("cannot execute {}: {error}", executable.display())))
        }
        [word] if word == "link" => link(&executable),
        [word] if word == "--version" => {
            writeln!(io::stdout(), "quoin Version: {}", env!("CARGO_PKG_VERSION"))
        }
        [word] if word == "--help" || word == "-h" => write!(io::stdout(), "{USAGE}"),
        _ => Err(io::Error::other(format!("specify a program\n{}", USAGE.trim_end()))),
    };

    let Err(error) = done else { return ExitCode::SUCCESS };
    writeln!(io::stderr(), "Error: {error}").ok();
    ExitCode::FAILURE
}

fn program(name: &OsStr) -> Option<Main> {
    PROGRAMS.iter().find(|(known, _)| name == *known).map(|(_, main)| *main)
}

/// Creates symlinks named after the programs next to the binary, for images that have no `ln`.
/// Never overwrites an existing file.
fn link(executable: &Path) -> io::Result<()> {
    let Some(target) = executable.file_name().filter(|_| executable.is_file()) else {
        return Err(io::Error::other("cannot locate this binary; run it by its full path"));
    };
    for (name, _) in PROGRAMS {
        let path = executable.with_file_name(name);
        if path.read_link().is_ok_and(|existing| existing == target) {
            continue;
        }
        symlink(target, &path).map_err(|error| {
            io::Error::other(format!("cannot create the symlink {}: {error}", path.display()))
        })?;
    }
    Ok(())
}
