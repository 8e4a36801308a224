//! The main simulator suite. Every run must satisfy all invariants and be deterministic, and the
//! runs together must hit every coverage point.

use quoin_sim::RunKind;
use quoin_sim::minimize::{minimize, script};
use quoin_sim::suite::{SuiteReport, run_plan};

/// For each kind of run, the number of seeds, and how many of them run twice to check determinism.
const SAMPLE: &[(RunKind, u64, u64)] = &[
    (RunKind::Faults, 460, 30),
    (RunKind::Operator, 200, 30),
    (RunKind::Forks, 100, 6),
    (RunKind::Witness, 100, 30),
    (RunKind::FiniteDisk, 60, 6),
];

#[test]
fn no_fault_violates_an_invariant() {
    let half = |first: u64| {
        let mut report = SuiteReport::default();
        for &(kind, seeds, twice) in SAMPLE {
            (first..seeds).step_by(2).for_each(|seed| report.run(kind, seed, None, seed < twice));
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
    let missing = coverage.missing_thresholds();
    assert!(missing.is_empty(), "thresholds never reached: {missing:?}\n{coverage}");
}

/// Regression seeds for the simulator itself. A machine crashes while starting a rebuild, while
/// reading a previous value, or while a snapshot waits for its paused process.
#[test]
fn crashes_at_rare_moments_cause_no_violation() {
    assert_clean(RunKind::Faults, Some(3), &[3193, 15663, 1782]);
    assert_clean(RunKind::Faults, Some(5), &[14864]);
    // Its disk stops while it sends or installs a snapshot.
    assert_clean(RunKind::Witness, None, &[5540, 5605]);
}

/// A sole member needs no ticks while a v2 key is due, or while its disk space returns.
#[test]
fn idle_member_runs_its_periodic_tasks() {
    assert_clean(RunKind::FiniteDisk, None, &[421, 577]);
}

/// One of four voters has never had an entry, another loses its log, and a change is pending.
#[test]
fn witness_does_not_cost_the_vote_of_a_new_voter() {
    assert_clean(RunKind::Witness, None, &[1630, 4203]);
}

/// In this seed, a member becomes idle on a full disk while its watch hub has queued views.
#[test]
fn idle_member_frees_the_files_of_old_views() {
    assert_clean(RunKind::FiniteDisk, None, &[3917]);
}

/// A short log skips terms while a voter has no pre-vote, or follows the removal of members.
#[test]
fn short_log_completes_a_quorum() {
    assert_clean(RunKind::Operator, None, &[78, 79, 239, 954]);
}

#[track_caller]
fn assert_clean(kind: RunKind, members: Option<usize>, seeds: &[u64]) {
    for &seed in seeds {
        // These seeds reach their scenarios with the thresholds of the server.
        let mut plan = kind.plan(seed, members);
        assert!(plan.simplify("full-sizes"));

        let outcome = run_plan(seed, plan);
        assert!(outcome.violation.is_none(), "{}", script(&outcome));
    }
}
