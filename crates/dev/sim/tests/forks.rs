//! Runs several histories side by side. `cargo xtask sim --forks A..B` runs more seeds.

use quoin_sim::forks::{ForkBug, ForkCounts, run};

const SEEDS: u64 = 100;

#[test]
fn histories_stay_apart_and_lose_nothing() {
    let run = |seed| run(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let runs: Vec<ForkCounts> = (0..SEEDS).map(run).collect();

    assert!(runs.iter().any(|counts| counts.rejected > 0));
    assert!(runs.iter().any(|counts| counts.twins > 0));
    assert!(runs.iter().any(|counts| counts.rebuilt > 0));
    assert!(runs.iter().any(|counts| counts.adoptions > 0));
}

#[test]
fn planted_bugs_are_found_by_their_symptoms() {
    for (bug, symptom) in [
        (ForkBug::PermissionIsConfigured, "a second cluster is founded"),
        (ForkBug::HistoryIsNotChecked, "serve as one cluster, but differ"),
        (ForkBug::HistoryIsNotChecked, "is stopped, because it is reported as removed"),
        (ForkBug::OriginIsIdentity, "status shows the opposite"),
        (ForkBug::ForkIsCompared, "finds corruption in intact members"),
        (ForkBug::EtcdErasesV2, "has lost keys"),
        (ForkBug::V2IsNotCompared, "status shows the opposite"),
    ] {
        let mut violations = (0..SEEDS).filter_map(|seed| run(seed, Some(bug)).err());
        assert!(violations.any(|violation| violation.message.contains(symptom)), "{bug:?}");
    }
}

/// A follower is restored again under a leader that has its acknowledgments.
#[test]
fn follower_that_lost_entries_causes_no_message_storm() {
    run(2814, None).unwrap_or_else(|error| panic!("{error}"));
}
