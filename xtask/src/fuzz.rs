//! `cargo xtask fuzz`: builds and runs the targets in `fuzz/`, a separate workspace.
//!
//! The targets use the stable compiler and no sanitizer: quoin has no unsafe code, and overflow
//! checks and assertions are enabled. libFuzzer needs a C++ compiler; `cargo xtask fuzz seeds` does
//! not.
//!
//! cargo-fuzz would replace only the instrumentation flags below, not the seeds or the CI check,
//! and would be one more tool to install. `fuzz/` follows its layout, so it still works for
//! sanitizers, coverage and input minimization.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::command::{capture, cargo, root, succeed, target_dir};

const MANIFEST: &[&str] = &["--manifest-path", "fuzz/Cargo.toml"];

/// Compiler flags that add libFuzzer's coverage counters and comparison tracing.
const INSTRUMENTATION: &str = "--cfg fuzzing -Cpasses=sancov-module \
    -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares -Ccodegen-units=1";

/// Directory for inputs that reached new coverage. Failing inputs go to `ARTIFACTS`.
const CORPUS: &str = "fuzz/corpus";
const ARTIFACTS: &str = "fuzz/artifacts";
/// Directory of the committed corpus. It holds one archive per target, because there are thousands
/// of inputs.
const KEPT: &str = "fuzz/kept";
/// Maximum input length, large enough for a few database pages.
const MAX_LEN: &str = "-max_len=65536";

/// Fuzzes `target` from its corpus until it fails or is stopped. If `args` names files, runs the
/// target on those instead.
pub(crate) fn run(target: &str, args: &[&str]) -> Result<(), String> {
    let fuzzers = Fuzzers::build()?;
    if !fuzzers.targets.iter().any(|known| known == target) {
        return Err(format!("the targets are: {}", fuzzers.targets.join(", ")));
    }
    let names_files = args.iter().any(|arg| !arg.starts_with('-'));
    succeed(fuzzers.command(target).args((!names_files).then(|| corpus_of(target))).args(args))
}

/// Fuzzes all targets, one per core at a time. `args` must limit each run, for example with
/// `-max_total_time`.
pub(crate) fn run_all(args: &[&str]) -> Result<(), String> {
    let fuzzers = &Fuzzers::build()?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    for targets in fuzzers.targets.chunks(cores) {
        std::thread::scope(|scope| {
            let runs: Vec<_> =
                targets.iter().map(|it| scope.spawn(move || fuzzers.summarize(it, args))).collect();
            runs.into_iter()
                .try_for_each(|run| run.join().expect("the fuzzer thread does not panic"))
        })?;
    }
    Ok(())
}

/// Minimizes each corpus to a small set of inputs with the same coverage, and archives that set.
pub(crate) fn keep() -> Result<(), String> {
    const MERGE: [&str; 2] = ["-set_cover_merge=1", "-use_counters=0"];
    // These tar flags make the archive reproducible.
    const REPRODUCIBLE: [&str; 5] =
        ["--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner"];
    let fuzzers = Fuzzers::build()?;
    let chosen = "fuzz/target/chosen";
    for target in &fuzzers.targets {
        fs::remove_dir_all(root().join(chosen)).ok();
        make_dir(chosen)?;
        capture(fuzzers.command(target).args(MERGE).args([chosen, &corpus_of(target)]))?;
        succeed(tar().args(REPRODUCIBLE).args(["-czf", &archive_of(target), "-C", chosen, "."]))?;
    }
    Ok(())
}

/// The built fuzz target binaries.
struct Fuzzers {
    dir: PathBuf,
    targets: Vec<String>,
}

impl Fuzzers {
    /// Builds all targets, and adds the seeds and the archived inputs to each corpus.
    fn build() -> Result<Self, String> {
        let mut seeds = without_libfuzzer("run");
        let names = capture(seeds.args(["--quiet", "--example", "seeds", "--", CORPUS]))?;
        let targets: Vec<String> = names.lines().map(str::to_owned).collect();
        for target in targets.iter().filter(|it| root().join(archive_of(it)).exists()) {
            succeed(tar().args(["-xzmf", &archive_of(target), "-C", &corpus_of(target)]))?;
        }
        make_dir(ARTIFACTS)?;
        let host = host()?;
        let mut build = cargo(&["build", "--locked", "--release", "--bins", "--target", &host]);
        let output = target_dir().join("fuzz");
        build.args(MANIFEST).arg("--target-dir").arg(&output);
        succeed(build.env("RUSTFLAGS", INSTRUMENTATION))?;
        Ok(Self { dir: output.join(host).join("release"), targets })
    }

    fn command(&self, target: &str) -> Command {
        let mut command = Command::new(self.dir.join(target));
        command.args([&format!("-artifact_prefix={ARTIFACTS}/{target}-"), MAX_LEN]);
        command.current_dir(root());
        command
    }

    /// Runs a target and prints a one-line summary. On failure, the error holds the target's
    /// stderr.
    fn summarize(&self, target: &str, args: &[&str]) -> Result<(), String> {
        let output = self.command(target).arg(corpus_of(target)).args(args).output();
        let output = output.map_err(|error| format!("{target}: {error}"))?;
        let printed = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() {
            return Err(format!("{printed}\nfuzz {target} ... FAILED"));
        }
        println!("fuzz {target} ... ok: {}", printed.lines().last().unwrap_or_default());
        Ok(())
    }
}

fn corpus_of(target: &str) -> String {
    format!("{CORPUS}/{target}")
}

fn archive_of(target: &str) -> String {
    format!("{KEPT}/{target}.tar.gz")
}

fn tar() -> Command {
    let mut command = Command::new("tar");
    command.current_dir(root());
    command
}

fn make_dir(path: &str) -> Result<(), String> {
    fs::create_dir_all(root().join(path)).map_err(|error| format!("{path}: {error}"))
}

/// Checks formatting, and lints the code that builds without libFuzzer.
pub(crate) fn lint() -> Result<(), String> {
    succeed(cargo(&["fmt"]).args(MANIFEST).arg("--check"))?;
    succeed(without_libfuzzer("clippy").args(["--lib", "--", "-D", "warnings"]))
}

/// Runs every target on its seeds.
pub(crate) fn run_seeds() -> Result<(), String> {
    succeed(&mut without_libfuzzer("test"))
}

/// Returns a cargo command that builds the targets as plain functions. It uses the main target
/// directory to share compiled dependencies.
fn without_libfuzzer(subcommand: &str) -> Command {
    let mut command = cargo(&[subcommand, "--locked", "--no-default-features"]);
    command.args(MANIFEST).arg("--target-dir").arg(target_dir());
    command
}

/// Returns rustc's host triple. Passing it as `--target` keeps the instrumentation out of build
/// scripts.
fn host() -> Result<String, String> {
    let version = capture(Command::new("rustc").arg("-vV"))?;
    let host = version.lines().find_map(|line| line.strip_prefix("host: "));
    host.map(str::to_owned)
        .ok_or_else(|| format!("no host triple in the output of `rustc -vV`: {version}"))
}
