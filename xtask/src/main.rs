//! Development tasks, shared by developers and CI:
//!
//! - `cargo xtask lint`: checks formatting, conventions, generated code and Clippy's lints.
//! - `cargo xtask ci`: runs `lint`, and the tests that need no other program.
//! - `cargo xtask tidy`: checks project conventions that the compiler and clippy do not cover.
//! - `cargo xtask codegen [--check]`: generates code from the `.proto` files.
//! - `cargo xtask dist ...`: builds the tarballs, packages and images of a release.
//! - `cargo xtask bench ...`: runs a release build of the load generator.
//! - `cargo xtask sim ...`: runs an optimized build of the simulator.
//! - `cargo xtask fuzz TARGET ...`: runs one or all fuzz targets.
//! - `cargo xtask kubernetes`: regenerates the table of Kubernetes types and their fields.

mod codegen;
mod command;
mod dist;
mod fuzz;
mod lint;
mod tidy;

use std::process::{Command, ExitCode};

use command::{capture, cargo, root, succeed};

const USAGE: &str = "usage: cargo xtask <command>

  lint               check formatting, tidy, generated code and Clippy
  ci [ARGS]          run lint, then cargo test --workspace with ARGS
  tidy               check project conventions in all files of the working tree
  codegen [--check]  regenerate code, or only check that it is up to date
  dist [OPTIONS]     build a release in target/dist-release; --help lists the options
  bench [ARGS]       build quoin-bench for release and run it with ARGS
  sim [ARGS]         build quoin-sim with optimizations and run it with ARGS
  fuzz TARGET [ARGS] build a fuzz target and run it; ARGS go to libFuzzer
  fuzz all ARGS      run every target; ARGS must set a limit, such as -max_total_time=15
  fuzz seeds         run every target on its seeds, without libFuzzer
  fuzz keep          minimize and archive each corpus, to be committed
  kubernetes         regenerate the table of Kubernetes types (needs Go)";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let done = match args.as_slice() {
        ["lint"] => lint::run(),
        ["ci", rest @ ..] => ci(rest),
        ["tidy"] => tidy::run(),
        ["codegen"] => codegen::run(false),
        ["codegen", "--check"] => codegen::run(true),
        ["dist", rest @ ..] => dist::run(rest),
        ["bench", rest @ ..] => run_tool("quoin-bench", "release", rest),
        ["sim", rest @ ..] => run_tool("quoin-sim", "sim", rest),
        ["fuzz", "all", rest @ ..] if !rest.is_empty() => fuzz::run_all(rest),
        ["fuzz", "seeds"] => fuzz::run_seeds(),
        ["fuzz", "keep"] => fuzz::keep(),
        ["fuzz", target, rest @ ..] => fuzz::run(target, rest),
        ["kubernetes"] => kubernetes(),
        _ => Err(USAGE.to_owned()),
    };

    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("{reason}");
            ExitCode::FAILURE
        }
    }
}

fn ci(test_args: &[&str]) -> Result<(), String> {
    lint::run()?;
    succeed(cargo(&["test", "--workspace"]).args(test_args))
}

/// Regenerates the table of Kubernetes types and fields from Kubernetes' Go types.
fn kubernetes() -> Result<(), String> {
    let mut go = Command::new("go");
    let table = capture(
        go.args(["run", ".", "types"]).current_dir(root().join("tests/clients/kubernetes-values")),
    )?;
    let path = root().join("crates/clients/kubernetes/src/types.txt");
    std::fs::write(&path, table).map_err(|error| format!("{}: {error}", path.display()))
}

/// Builds a development tool of this workspace for release, and runs it.
fn run_tool(program: &str, profile: &str, args: &[&str]) -> Result<(), String> {
    let mut command = cargo(&["run", "--profile", profile, "--quiet", "--package", program, "--"]);
    command.args(args);
    succeed(&mut command)
}
