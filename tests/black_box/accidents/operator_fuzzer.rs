//! The operator fuzzer: seeded sequences of documented procedures and common mistakes, on real
//! processes of quoin and etcd with authentication enabled.
//!
//! After every step, each member either serves every acknowledged write or refuses with a message
//! that names the cause, and it may refuse only if the step gave it a reason. Only a restore that
//! the operator asked for may lose writes, and it must report the revision that it restores.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `QUOIN_FUZZ_FIRST` | 0 | the first seed |
//! | `QUOIN_FUZZ_COUNT` | 24 | the number of sequences |
//! | `QUOIN_FUZZ_LARGE` | 1 | the number of further sequences, which run on a large store |
//! | `QUOIN_FUZZ_JOBS` | 8 | sequences that run at the same time; they mostly wait |
//! | `QUOIN_FUZZ_SKIP` | | steps and flags to leave out, such as `Swap,max-wals` |
//!
//! A seed fixes the operator's choices, but not the timing of the processes. A failure prints the
//! seed, the steps and the end of each log. `QUOIN_KEEP=1` keeps the directories.

mod backups;
mod check;
mod client;
mod damage;
mod files;
mod history;
mod large_store;
mod members;
mod restarts;
mod sequence;
mod workload;
mod world;

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use quoin_tests::programs::{self, Version};

/// The result of a step or check. The error describes a violation or a failed procedure.
type Verdict<T = ()> = Result<T, String>;

/// Sequences on a large store need CPU time, so fewer of them run at the same time.
const LARGE_JOBS_MAX: u64 = 2;

fn setting(name: &str, default: u64) -> u64 {
    let parse = |text: String| text.parse().unwrap_or_else(|_| panic!("{name}={text:?}"));
    std::env::var(name).map_or(default, parse)
}

fn is_skipped(name: &str) -> bool {
    std::env::var("QUOIN_FUZZ_SKIP").is_ok_and(|names| names.split(',').any(|it| it == name))
}

#[test]
fn operator_actions_never_lose_an_acknowledged_write() {
    let version = programs::etcd_version(&programs::reference_etcd());
    assert!(version >= Version { major: 3, minor: 7 }, "QUOIN_REFERENCE_ETCD must be etcd 3.7");
    let (first, jobs) = (setting("QUOIN_FUZZ_FIRST", 0), setting("QUOIN_FUZZ_JOBS", 8));
    let (count, large) = (setting("QUOIN_FUZZ_COUNT", 24), setting("QUOIN_FUZZ_LARGE", 1));
    assert!(jobs > 0 && count + large > 0, "nothing to run");
    let failed = run_all(first..first + count, false, jobs);
    let failed_large = run_all(first..first + large, true, jobs.min(LARGE_JOBS_MAX));
    assert!(failed.is_empty() && failed_large.is_empty(), "{failed:?}, large: {failed_large:?}");
}

/// Runs the sequences of `seeds` on `jobs` threads, and returns the seeds that failed.
fn run_all(seeds: Range<u64>, is_large: bool, jobs: u64) -> Vec<u64> {
    let (next, failed) = (AtomicU64::new(seeds.start), Mutex::new(Vec::new()));
    let (count, large) = (u8::from(!is_large), u8::from(is_large));
    let work = || {
        let taken = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for seed in taken.take_while(|seed| seeds.contains(seed)) {
            let began = Instant::now();
            match sequence::run(seed, is_large) {
                Ok(steps) => println!("seed {seed}: ok in {:.0?}: {steps}", began.elapsed()),
                Err(report) => {
                    println!(
                        "seed {seed}: FAILED: {report}\nrepeat with QUOIN_FUZZ_FIRST={seed} \
                         QUOIN_FUZZ_COUNT={count} QUOIN_FUZZ_LARGE={large}\n"
                    );
                    failed.lock().expect("the lock is not poisoned").push(seed);
                }
            }
        }
    };
    std::thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(work))));
    failed.into_inner().expect("the lock is not poisoned")
}
