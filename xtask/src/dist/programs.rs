//! Compiles the static multicall binary, verifies it, and stages it under each program's name.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::architecture::Architecture;
use super::options::{Options, Pgo};
use super::release::{PROGRAMS, Release, VERSION};
use super::{files, tools, training};
use crate::command::{capture, root, succeed};

pub(super) fn stage(
    release: &Release,
    options: &Options,
    architecture: Architecture,
) -> Result<(), String> {
    let binary = match options.prebuilt.get(&architecture) {
        Some(binary) => binary.clone(),
        None => optimize(release, options, architecture)?,
    };
    let invalid = |reason| format!("{}: {reason}", binary.display());
    check_elf(&fs::read(&binary).map_err(files::at(&binary))?, architecture).map_err(invalid)?;
    // Copies, not links: installers extract or move one program at a time.
    let staged = release.staged(architecture);
    for name in PROGRAMS {
        files::copy(&binary, &staged.join(name), 0o755)?;
    }
    check_versions(release, architecture).map_err(invalid)
}

/// Compiles the binary, with an execution profile if this machine can record one. The profile is
/// part of the release, because the binary cannot be reproduced without it.
fn optimize(
    release: &Release,
    options: &Options,
    architecture: Architecture,
) -> Result<PathBuf, String> {
    let compile = |flags: &[&str]| compile(release, &options.profile, architecture, flags);
    let recorded = release.output().join(format!("{}.profdata", Release::stem(architecture)));
    match &options.pgo {
        Pgo::Train if architecture.is_native() => {
            training::record(release, &compile(&training::INSTRUMENTATION)?, &recorded)?;
        }
        Pgo::File(file) if architecture.is_native() => files::copy(file, &recorded, 0o644)?,
        Pgo::Train | Pgo::File(_) | Pgo::None => return compile(&[]),
    }
    compile(&[&format!("-Cprofile-use={}", recorded.display()), training::NO_VALUE_PROFILES])
}

fn compile(
    release: &Release,
    profile: &str,
    architecture: Architecture,
    extra_flags: &[&str],
) -> Result<PathBuf, String> {
    let target = architecture.target();
    let mut build = Command::new("cargo-zigbuild");
    build.args(["zigbuild", "--locked", "--package=quoin-multicall"]).current_dir(root());
    build.args(["--profile", profile, "--target", &target]);
    build.env("QUOIN_GIT_SHA", &release.commit);
    let mut flags = rust_flags(&release.target);
    flags.extend(extra_flags.iter().map(|&flag| flag.to_owned()));
    build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    succeed(&mut build)?;
    let directory = if profile == "dev" { "debug" } else { profile };
    let linked = release.target.join(&target).join(directory).join("quoin");
    let stripped = release.work.join(target);
    succeed(tools::objcopy()?.arg("--strip-debug").arg(linked).arg(&stripped))?;
    Ok(stripped)
}

/// Returns `RUSTFLAGS`, and flags that keep the builder's directories out of panic messages.
fn rust_flags(target: &Path) -> Vec<String> {
    let inherited = env::var("RUSTFLAGS").unwrap_or_default();
    let mut flags: Vec<String> = inherited.split_whitespace().map(str::to_owned).collect();
    // Zig would remove the symbols with the debug information. Profiles and backtraces need them.
    flags.push("-Cstrip=none".to_owned());
    let home = env::var_os("CARGO_HOME").map(PathBuf::from);
    if let Some(home) = home.or_else(|| Some(env::home_dir()?.join(".cargo"))) {
        flags.push(format!("--remap-path-prefix={}=/cargo", home.display()));
    }
    flags.push(format!("--remap-path-prefix={}=/target", target.display()));
    flags
}

/// Rejects a file that is not a static ELF executable for `architecture`.
fn check_elf(bytes: &[u8], architecture: Architecture) -> Result<(), String> {
    const PT_INTERP: usize = 3;
    let field = |offset: usize, width: usize| {
        let field = bytes.get(offset..).and_then(|rest| rest.get(..width));
        let value = field.map(|field| field.iter().rfold(0, |sum, &b| sum << 8 | usize::from(b)));
        value.ok_or("the ELF file is truncated")
    };
    // The magic number, 64 bits, little-endian.
    if !bytes.starts_with(b"\x7fELF\x02\x01") || field(18, 2)? != architecture.elf_machine() {
        return Err(format!("not a Linux program for {}", architecture.name()));
    }
    let (table, entry_bytes, entries) = (field(32, 8)?, field(54, 2)?, field(56, 2)?);
    for index in 0..entries {
        if field(table.saturating_add(index * entry_bytes), 4)? == PT_INTERP {
            return Err(format!("linked dynamically; build it for {}", architecture.target()));
        }
    }
    Ok(())
}

/// Runs each staged program, and compares its version with those in the file names and tags.
fn check_versions(release: &Release, architecture: Architecture) -> Result<(), String> {
    let etcd = &release.etcd_version;
    for (name, argument, wanted) in [
        ("etcd", "--version", format!("quoin Version: {VERSION}")),
        ("etcdctl", "version", format!("etcdctl version: {etcd}")),
        ("etcdutl", "version", format!("etcdutl version: {etcd}")),
    ] {
        let program = release.staged(architecture).join(name);
        let mut command = Command::new("env");
        command.arg("--unset=ETCDCTL_API").args(architecture.emulator());
        let printed = capture(command.arg(program).arg(argument))?;
        if !printed.lines().any(|line| line == wanted) {
            return Err(format!("`{name} {argument}` must print {wanted:?}, not {printed:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an amd64 header with one segment of the given type.
    fn elf(segment: u8) -> Vec<u8> {
        let mut bytes = b"\x7fELF\x02\x01".to_vec();
        bytes.resize(68, 0);
        for (offset, value) in [(18, 62), (32, 64), (54, 56), (56, 1), (64, segment)] {
            bytes[offset] = value;
        }
        bytes
    }

    #[test]
    fn only_static_programs_of_the_architecture_pass() {
        assert_eq!(check_elf(&elf(1), Architecture::Amd64), Ok(()));
        assert!(check_elf(&elf(1), Architecture::Arm64).unwrap_err().contains("for arm64"));
        assert!(check_elf(&elf(3), Architecture::Amd64).unwrap_err().contains("dynamically"));
        for length in 0..68 {
            assert!(check_elf(&elf(1)[..length], Architecture::Amd64).is_err());
        }
    }
}
