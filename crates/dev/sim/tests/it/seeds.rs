//! The main simulator suite. Every run must satisfy all invariants and be deterministic, and the
//! runs together must hit every coverage point.
//!
//! A rare scenario gets a coverage point, not a pinned seed, because a change of the simulator
//! moves a seed away from its scenario.

use quoin_sim::RunKind;
use quoin_sim::minimize::{minimize, script};
use quoin_sim::suite::SuiteReport;

/// For each kind of run, the number of seeds, and how many of them run twice to check determinism.
const SAMPLE: &[(RunKind, u64, u64)] = &[
    (RunKind::Faults, 500, 30),
    (RunKind::Operator, 200, 30),
    (RunKind::Forks, 100, 6),
    (RunKind::Witness, 100, 30),
    (RunKind::FiniteDisk, 60, 6),
    (RunKind::Links, 40, 4),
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
