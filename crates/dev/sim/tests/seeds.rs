//! The suite: many seeds. Every run must keep all promises, two runs of a seed must be the same,
//! and all of them together must have met every fault and every rare path.

use quoin_sim::minimise::{minimise, script};
use quoin_sim::suite::Report;

/// Seeds that are run, in clusters of all sizes.
const SEEDS: u64 = 500;
/// Seeds whose operator actions are run.
const OPERATOR_SEEDS: u64 = 200;
/// Those of them that are run twice.
const TWICE: u64 = 30;

#[test]
fn no_fault_breaks_a_promise() {
    let half = |first: u64| {
        let mut report = Report::default();
        for seed in (first..SEEDS).step_by(2) {
            report.run_sizes(seed, None, seed < TWICE);
        }
        for seed in (first..OPERATOR_SEEDS).step_by(2) {
            report.run_operator(seed, None, seed < TWICE);
        }
        report
    };
    let (even, odd) = std::thread::scope(|scope| {
        let even = scope.spawn(|| half(0));
        let odd = half(1);
        (even.join().expect("a run catches the panics of its members"), odd)
    });
    let mut coverage = even.coverage;
    coverage += &odd.coverage;
    let failed = even.failed.into_iter().chain(odd.failed);
    // One of them is enough to begin with.
    let scripts: Vec<String> = failed.take(1).map(|outcome| script(&minimise(outcome))).collect();
    assert!(scripts.is_empty(), "{}", scripts.concat());
    let differing = [even.differing, odd.differing].concat();
    assert!(differing.is_empty(), "two runs of a seed differ: {differing:?}");
    let missing = coverage.missing();
    assert!(missing.is_empty(), "these were never met: {missing:?}\n{coverage}");
}

/// Runs that the simulator once got wrong: a machine stopped while a member that was being rebuilt
/// began again, while a previous value was read, or while a snapshot waited for its paused process.
#[test]
fn a_machine_may_stop_at_rare_moments() {
    let mut report = Report::default();
    for (seed, members) in [(3193, 3), (15663, 3), (14864, 5), (1782, 3)] {
        report.run_sizes(seed, Some(members), false);
    }
    let scripts: Vec<String> = report.failed.iter().map(script).collect();
    assert!(scripts.is_empty(), "{}", scripts.concat());
}
