//! Runs the autopilot policy under faults. `cargo xtask sim --autopilot A..B` runs more seeds.

use quoin_sim::autopilot::{AutopilotBug, AutopilotCounts, run};

const SEEDS: u64 = 200;

#[test]
fn cluster_founds_and_repairs_itself() {
    let run = |seed| run(seed, None).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    let runs: Vec<AutopilotCounts> = (0..SEEDS).map(run).collect();
    assert_eq!(run(0), runs[0], "a seed determines its run");
    let reaches_all = |counts: &AutopilotCounts| {
        let AutopilotCounts {
            entries, added, promoted, removed, moved, transferred, rejoined, ..
        } = *counts;
        [entries, added, promoted, removed, moved, transferred, rejoined].iter().all(|it| *it > 0)
    };
    assert!(runs.iter().any(reaches_all), "{runs:?}");
    assert!(runs.iter().any(|counts| counts.dropped_learners > 0), "no learner missed its removal");
}

#[test]
fn planted_bugs_are_found_by_their_symptoms() {
    for (bug, symptom) in [
        (AutopilotBug::FoundsWithoutAll, "a second cluster is founded"),
        (AutopilotBug::DelayedProbes, "a second cluster is founded"),
        (AutopilotBug::ReusedId, "has lost entries"),
        (AutopilotBug::ReplicaPromoted, "a replica is promoted"),
        (AutopilotBug::LoneDeposal, "a healthy leader was replaced"),
        (AutopilotBug::PriorityCycle, "a healthy leader was replaced"),
        (AutopilotBug::ResponseIsHealth, "within the promised tolerance of 1"),
        (AutopilotBug::EarlyRemoval, "is removed before the grace period"),
    ] {
        let mut violations = (0..SEEDS).filter_map(|seed| run(seed, Some(bug)).err());
        assert!(violations.any(|violation| violation.message.contains(symptom)), "{bug:?}");
    }
}
