//! Finds the programs that a release needs, and reports all missing ones before the build starts.

use std::path::PathBuf;
use std::process::Command;

use super::options::{Format, Options, Pgo};
use crate::command::{capture, root};

pub(super) fn require(options: &Options) -> Result<(), String> {
    if !cfg!(target_os = "linux") {
        return Err("cargo xtask dist runs on Linux only".to_owned());
    }
    let mut missing = Vec::new();
    let mut need = |program: &str, argument: &str, remedy: &str| {
        if capture(Command::new(program).arg(argument)).is_err() {
            missing.push(format!("{program}: {remedy}"));
        }
    };
    for program in ["git", "gzip", "tar"] {
        need(program, "--version", "install the package of that name");
    }
    // Prebuilt programs need zig too, for the licenses of its libraries.
    need("zig", "version", "install Zig 0.17 and add it to PATH");
    if options.wants(Format::Debian) || options.wants(Format::Image) {
        need("dpkg-deb", "--version", "use Debian or Ubuntu, or --format tarball");
    }
    if options.wants(Format::Image) {
        need("apt-get", "--version", "use Debian or Ubuntu, or --format tarball");
    }
    for emulator in options.architectures.iter().filter_map(|known| known.emulator()) {
        need(&emulator, "--version", "apt install qemu-user-static");
    }
    let compiled = options.architectures.iter().filter(|one| !options.prebuilt.contains_key(one));
    let is_trained = options.pgo == Pgo::Train && compiled.clone().any(|one| one.is_native());
    let targets: Vec<String> = compiled.map(|one| one.target()).collect();
    if !targets.is_empty() {
        need("cargo-zigbuild", "--version", "pip install cargo-zigbuild");
        if capture(objcopy()?.arg("--version")).is_err() {
            missing.push("rust-objcopy: install Rust with rustup".to_owned());
        }
    }
    if is_trained && capture(profdata()?.args(["merge", "--help"])).is_err() {
        missing.push("llvm-profdata: rustup component add llvm-tools".to_owned());
    }
    for target in targets {
        if !rust_sysroot()?.join("lib/rustlib").join(&target).is_dir() {
            missing.push(format!("Rust's standard library: rustup target add {target}"));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    Err(format!("cargo xtask dist needs tools that are missing:\n  {}", missing.join("\n  ")))
}

pub(super) fn rust_sysroot() -> Result<PathBuf, String> {
    Ok(rustc("--print=sysroot")?.into())
}

/// Returns the `objcopy` of the Rust toolchain, which handles every architecture.
pub(super) fn objcopy() -> Result<Command, String> {
    llvm_tool("rust-objcopy")
}

pub(super) fn profdata() -> Result<Command, String> {
    llvm_tool("llvm-profdata")
}

fn llvm_tool(name: &str) -> Result<Command, String> {
    let bin = PathBuf::from(rustc("--print=target-libdir")?).with_file_name("bin");
    let mut tool = Command::new(bin.join(name));
    // It does not find the toolchain's LLVM library by itself.
    tool.env("LD_LIBRARY_PATH", rust_sysroot()?.join("lib"));
    Ok(tool)
}

pub(super) fn rust_version() -> Result<String, String> {
    let line = rustc("--version")?;
    let version = line.split(' ').nth(1).map(str::to_owned);
    version.ok_or_else(|| format!("rustc printed no version: {line}"))
}

/// Returns the directory with the sources of the C library and runtime that zig links.
pub(super) fn zig_libraries() -> Result<PathBuf, String> {
    let settings = capture(Command::new("zig").arg("env"))?;
    let line = settings.lines().find(|line| line.contains("lib_dir"));
    let path = line.and_then(|line| line.rsplit('"').nth(1));
    Ok(path.ok_or("`zig env` printed no lib_dir")?.into())
}

fn rustc(argument: &str) -> Result<String, String> {
    Ok(capture(Command::new("rustc").arg(argument).current_dir(root()))?.trim().to_owned())
}
