//! `cargo xtask ci`: runs the checks that every change must pass, cheapest first.
//!
//! Each step is timed and inherits the standard streams, so cargo's test summaries appear in the
//! log. The run stops at the first failure.

use std::time::{Duration, Instant};

use crate::command::{cargo, succeed};
use crate::{codegen, fuzz, tidy};

struct Step {
    name: &'static str,
    /// Runs the step. The parameter holds extra arguments for `cargo test`.
    run: fn(&[&str]) -> Result<(), String>,
}

const STEPS: &[Step] = &[
    Step { name: "fmt", run: |_| fmt() },
    Step { name: "tidy", run: |_| tidy::run() },
    Step { name: "codegen", run: |_| codegen::run(true) },
    Step { name: "clippy", run: |_| clippy() },
    Step { name: "test", run: test },
    Step { name: "fuzz", run: fuzz::check },
    Step { name: "doc", run: |_| doc() },
];

/// Runs all steps, stopping at the first failure. `test_args` are passed to `cargo test`.
pub(crate) fn run(test_args: &[&str]) -> Result<(), String> {
    let mut timings = Vec::new();
    let outcome = run_steps(STEPS, test_args, &mut timings);
    println!("\n==> summary");
    for (name, duration) in &timings {
        println!("{name:<8} {:>7.1} s", duration.as_secs_f64());
    }
    outcome
}

fn run_steps(
    steps: &[Step],
    test_args: &[&str],
    timings: &mut Vec<(&'static str, Duration)>,
) -> Result<(), String> {
    for step in steps {
        println!("\n==> {}", step.name);
        let start = Instant::now();
        let outcome = (step.run)(test_args);
        let duration = start.elapsed();
        timings.push((step.name, duration));
        let verdict = if outcome.is_ok() { "ok" } else { "FAILED" };
        println!("==> {} {verdict} in {:.1} s", step.name, duration.as_secs_f64());
        outcome.map_err(|reason| format!("ci: {} failed: {reason}", step.name))?;
    }
    Ok(())
}

fn fmt() -> Result<(), String> {
    succeed(&mut cargo(&["fmt", "--all", "--check"]))
}

fn clippy() -> Result<(), String> {
    let scope = ["clippy", "--workspace", "--all-targets", "--all-features"];
    succeed(cargo(&scope).args(["--", "-D", "warnings"]))
}

/// Runs all tests except the black-box tests, which need the optimized binaries and the real etcd
/// that `.ci/run` provides.
fn test(args: &[&str]) -> Result<(), String> {
    succeed(cargo(&["test", "--workspace", "--exclude", "quoin-tests"]).args(args))
}

/// Builds the docs, including private items. Public docs may link to private items.
fn doc() -> Result<(), String> {
    let mut command = cargo(&["doc", "--no-deps", "--workspace", "--document-private-items"]);
    succeed(command.env("RUSTDOCFLAGS", "-D warnings -A rustdoc::private-intra-doc-links"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_stops_at_first_failure() {
        let steps = [
            Step { name: "good", run: |_| Ok(()) },
            Step { name: "bad", run: |_| Err("broken".to_owned()) },
            Step { name: "never", run: |_| panic!("must not run after a failure") },
        ];
        let mut timings = Vec::new();
        let outcome = run_steps(&steps, &[], &mut timings);
        assert_eq!(outcome, Err("ci: bad failed: broken".to_owned()));
        let names: Vec<&str> = timings.iter().map(|(name, _)| *name).collect();
        assert_eq!(names, ["good", "bad"]);
    }
}
