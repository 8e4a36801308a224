//! Runs the seeds of a random test side by side, each in its own network and mount namespaces.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::process::Command;
use std::sync::Mutex;

use crate::links;

/// The command that runs a test again in new namespaces.
#[derive(Debug)]
pub struct IsolatedTest(Command);

impl IsolatedTest {
    /// Returns the command for the calling test.
    pub fn current() -> Self {
        Self(links::isolated_command())
    }

    /// Runs the test with one more environment variable, and returns its output.
    ///
    /// # Errors
    /// If the test fails. The error is its output.
    pub fn run(&self, variable: &str, value: &str) -> Result<String, String> {
        let env =
            self.0.get_envs().filter_map(|(name, value)| Some((name, OsString::from(value?))));
        let mut command = Command::new(self.0.get_program());
        command.args(self.0.get_args()).envs(env).env(variable, value);

        let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(printed) } else { Err(printed) }
    }
}

/// Returns the seeds that `variable` lists, or else those of `default`, such as `0..3,14`.
///
/// # Panics
/// If the list is malformed or empty.
pub fn selected(variable: &str, default: &str) -> BTreeSet<u64> {
    let list = std::env::var(variable).unwrap_or_else(|_| default.to_owned());
    let number = |text: &str| text.parse().unwrap_or_else(|_| panic!("{variable}={list:?}"));

    let mut seeds = BTreeSet::new();
    for item in list.split_terminator(',') {
        match item.split_once("..") {
            Some((first, end)) => seeds.extend::<std::ops::Range<u64>>(number(first)..number(end)),
            None => seeds.extend([number(item)]),
        }
    }
    assert!(!seeds.is_empty(), "{variable}={list:?} selects no seed");
    seeds
}

/// Calls `judge` for each seed on `jobs` threads, and prints its reports.
///
/// # Panics
/// If a seed fails, once all have run.
pub fn run_all(
    seeds: &BTreeSet<u64>,
    jobs: usize,
    judge: impl Fn(u64) -> Result<String, String> + Sync,
) {
    let failed = failures(seeds, jobs, judge);
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}

/// Like [`run_all`], but returns the seeds that have failed.
pub fn failures(
    seeds: &BTreeSet<u64>,
    jobs: usize,
    judge: impl Fn(u64) -> Result<String, String> + Sync,
) -> BTreeSet<u64> {
    let pending = Mutex::new(seeds.iter().copied());
    let next = || pending.lock().expect("no holder panics").next();
    let work = || {
        let mut failed = Vec::new();
        for seed in std::iter::from_fn(next) {
            match judge(seed) {
                Ok(report) => println!("seed {seed} passed: {report}"),
                Err(report) => {
                    println!("seed {seed} FAILED: {report}");
                    failed.push(seed);
                }
            }
        }
        failed
    };

    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|it| it.join().expect("a judge does not panic")).collect()
    })
}
