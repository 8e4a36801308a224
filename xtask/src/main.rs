//! The project's own commands, so that a person and CI run the same thing:
//!
//! - `cargo xtask ci`: everything that must hold before a change lands.
//! - `cargo xtask tidy`: the house rules that no compiler knows.
//! - `cargo xtask codegen [--check]`: the code generated from the protocol files.
//! - `cargo xtask bench ...`: the load generator, built for release.
//! - `cargo xtask sim ...`: the simulator, built for release.
//! - `cargo xtask fuzz TARGET ...`: a fuzz target, or all of them, from its corpus on.
//! - `cargo xtask kubernetes`: the table of the fields that Kubernetes stores.

mod ci;
mod codegen;
mod command;
mod fuzz;
mod tidy;

use std::process::{Command, ExitCode};

use command::{capture, cargo, root, succeed};

const USAGE: &str = "usage: cargo xtask <command>

  ci [ARGS]          run all checks, stop at the first failure; ARGS are for cargo test
  tidy               check the house rules over all files of the work tree
  codegen [--check]  write the generated code, or only compare it
  bench [ARGS]       build quoin-bench for release and run it with ARGS
  sim [ARGS]         build quoin-sim for release and run it with ARGS
  fuzz TARGET [ARGS] build a fuzz target and run it with ARGS for libFuzzer
  fuzz all ARGS      the same for every target, as with -max_total_time=15
  fuzz keep          archive the best inputs that were found, to be committed
  kubernetes         write the table of the fields that Kubernetes stores (needs Go)";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let done = match args.as_slice() {
        ["ci", rest @ ..] => ci::run(rest),
        ["tidy"] => tidy::run(),
        ["codegen"] => codegen::run(false),
        ["codegen", "--check"] => codegen::run(true),
        ["bench", rest @ ..] => release("quoin-bench", rest),
        ["sim", rest @ ..] => release("quoin-sim", rest),
        ["fuzz", "all", rest @ ..] if !rest.is_empty() => fuzz::run_all(rest),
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

/// Has Kubernetes' own types say which fields they have.
fn kubernetes() -> Result<(), String> {
    let mut go = Command::new("go");
    let table = capture(
        go.args(["run", ".", "types"]).current_dir(root().join("tests/kubernetes-values")),
    )?;
    let path = root().join("crates/tools/kubernetes/src/types.txt");
    std::fs::write(&path, table).map_err(|error| format!("{}: {error}", path.display()))
}

/// Runs a program of ours that is not shipped.
fn release(program: &str, args: &[&str]) -> Result<(), String> {
    let mut command = cargo(&["run", "--release", "--quiet", "--package", program, "--"]);
    command.args(args);
    succeed(&mut command)
}
