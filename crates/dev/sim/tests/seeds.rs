//! The main simulator suite. Every run must satisfy all invariants and be deterministic, and the
//! runs together must hit every coverage point.

use quoin_sim::minimize::{minimize, script};
use quoin_sim::suite::SuiteReport;

/// Number of seeds run with network and disk faults, across all cluster sizes.
const SEEDS: u64 = 500;
/// Number of seeds run with operator actions.
const OPERATOR_SEEDS: u64 = 200;
/// Number of seeds run with a witness.
const WITNESS_SEEDS: u64 = 100;
/// Number of seeds run with finite disks.
const FINITE_DISK_SEEDS: u64 = 60;
/// Seeds below this are run twice to check determinism.
const TWICE: u64 = 30;

#[test]
fn no_fault_violates_an_invariant() {
    let half = |first: u64| {
        let mut report = SuiteReport::default();
        for seed in (first..SEEDS).step_by(2) {
            report.run_sizes(seed, None, seed < TWICE);
        }
        for seed in (first..OPERATOR_SEEDS).step_by(2) {
            report.run_operator(seed, None, seed < TWICE);
        }
        for seed in (first..WITNESS_SEEDS).step_by(2) {
            report.run_witness(seed, None, seed < TWICE);
        }
        for seed in (first..FINITE_DISK_SEEDS).step_by(2) {
            report.run_finite_disk(seed, None, seed < TWICE / 5);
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
    // Minimizing is slow, so report only the first failure.
    let scripts: Vec<String> = failed.take(1).map(|outcome| script(&minimize(outcome))).collect();
    assert!(scripts.is_empty(), "{}", scripts.concat());
    let differing = [even.differing, odd.differing].concat();
    assert!(differing.is_empty(), "two runs of a seed differ: {differing:?}");
    let missing = coverage.missing();
    assert!(missing.is_empty(), "coverage points never hit: {missing:?}\n{coverage}");
}

/// Regression seeds for the simulator itself. A machine crashes while starting a rebuild, while
/// reading a previous value, or while a snapshot waits for its paused process.
#[test]
fn crashes_at_rare_moments_cause_no_violation() {
    let mut report = SuiteReport::default();
    for (seed, members) in [(3193, 3), (15663, 3), (14864, 5), (1782, 3)] {
        report.run_sizes(seed, Some(members), false);
    }
    // Its disk stops while it sends or installs a snapshot.
    [5540, 5605].into_iter().for_each(|seed| report.run_witness(seed, None, false));
    assert_clean(&report);
}

/// A sole member needs no ticks while a v2 key is due, or while its alarm can be disarmed.
#[test]
fn idle_member_runs_its_periodic_tasks() {
    let mut report = SuiteReport::default();
    [421, 577].into_iter().for_each(|seed| report.run_finite_disk(seed, None, false));
    assert_clean(&report);
}

/// A member crashes while it sets the marker of a NOSPACE alarm.
#[test]
fn crash_before_the_marker_raises_no_alarm() {
    let mut report = SuiteReport::default();
    report.run_finite_disk(1552, None, false);
    assert_clean(&report);
}

/// One of four voters has never had an entry, another loses its log, and a change is pending.
#[test]
fn witness_does_not_cost_the_vote_of_a_new_voter() {
    let mut report = SuiteReport::default();
    [1630, 4203].into_iter().for_each(|seed| report.run_witness(seed, None, false));
    assert_clean(&report);
}

/// In this seed, a member becomes idle on a full disk while its watch hub has queued views.
#[test]
fn idle_member_frees_the_files_of_old_views() {
    let mut report = SuiteReport::default();
    report.run_finite_disk(3917, None, false);
    assert_clean(&report);
}

#[track_caller]
fn assert_clean(report: &SuiteReport) {
    let scripts: Vec<String> = report.failed.iter().map(script).collect();
    assert!(scripts.is_empty(), "{}", scripts.concat());
}
