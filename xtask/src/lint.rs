//! `cargo xtask lint`: runs the static checks of the Rust code and the docs, cheapest first.
//!
//! Each step is timed and inherits the standard streams. The run stops at the first failure.

use std::time::{Duration, Instant};

use crate::command::{cargo, succeed};
use crate::{codegen, fuzz, tidy};

struct Step {
    name: &'static str,
    run: fn() -> Result<(), String>,
}

const STEPS: &[Step] = &[
    Step { name: "fmt", run: fmt },
    Step { name: "tidy", run: tidy::run },
    Step { name: "codegen", run: || codegen::run(true) },
    Step { name: "clippy", run: clippy },
    Step { name: "fuzz", run: fuzz::lint },
];

/// Runs all steps, stopping at the first failure.
pub(crate) fn run() -> Result<(), String> {
    let mut timings = Vec::new();
    let outcome = run_steps(STEPS, &mut timings);
    println!("\n==> summary");
    for (name, duration) in &timings {
        println!("{name:<8} {:>7.1} s", duration.as_secs_f64());
    }
    outcome
}

fn run_steps(steps: &[Step], timings: &mut Vec<(&'static str, Duration)>) -> Result<(), String> {
    for step in steps {
        println!("\n==> {}", step.name);
        let start = Instant::now();
        let outcome = (step.run)();
        let duration = start.elapsed();
        timings.push((step.name, duration));
        let verdict = if outcome.is_ok() { "ok" } else { "FAILED" };
        println!("==> {} {verdict} in {:.1} s", step.name, duration.as_secs_f64());
        outcome.map_err(|reason| format!("lint: {} failed: {reason}", step.name))?;
    }
    Ok(())
}

fn fmt() -> Result<(), String> {
    succeed(&mut cargo(&["fmt", "--all", "--check"]))
}

fn clippy() -> Result<(), String> {
    // `--all-targets` leaves out a test that `cargo test` does not run, and overrides `--test`.
    for targets in ["--all-targets", "--test=black_box"] {
        let mut command = cargo(&["clippy", "--locked", "--workspace", "--all-features", targets]);
        succeed(command.args(["--", "-D", "warnings"]))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_stops_at_first_failure() {
        let steps = [
            Step { name: "good", run: || Ok(()) },
            Step { name: "bad", run: || Err("broken".to_owned()) },
            Step { name: "never", run: || panic!("must not run after a failure") },
        ];
        let mut timings = Vec::new();
        let outcome = run_steps(&steps, &mut timings);
        assert_eq!(outcome, Err("lint: bad failed: broken".to_owned()));
        let names: Vec<&str> = timings.iter().map(|(name, _)| *name).collect();
        assert_eq!(names, ["good", "bad"]);
    }
}
