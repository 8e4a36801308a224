//! The checks can fail: every planted bug is found by some seed.

use quoin_sim::Sabotage;
use quoin_sim::suite::{first_found, operator_members, run_sabotaged};

/// A bug that this many seeds do not find counts as one that the checks cannot see.
const SEEDS: u64 = 1000;

/// The first seed that finds a bug, where it is not one of the first, so that a test run need not
/// look for it. A change of the simulator moves them: `cargo xtask sim --planted 1000` prints them
/// again.
const FOUND_BY: &[(Sabotage, u64)] = &[
    (Sabotage::StaleVoteCounted, 344),
    (Sabotage::GhostTail, 361),
    (Sabotage::ReadBeforeFirstCommit, 121),
    (Sabotage::LogReleasedEarly, 42),
    (Sabotage::ExLeaderRevokes, 32),
];

fn check(sabotage: Sabotage, only_consequences: bool) {
    let known = FOUND_BY.iter().find(|(known, _)| *known == sabotage).map(|(_, seed)| *seed);
    // The slow test proves that the seeds from 0 on are enough.
    let is_slow = std::env::var_os("SLOW_TESTS").is_some();
    let hint = known.filter(|_| !is_slow && !only_consequences);
    let found = first_found(sabotage, only_consequences, hint.into_iter().chain(0..SEEDS));
    assert!(found.is_some(), "{sabotage:?} was not found by {SEEDS} seeds");
}

#[test]
fn every_planted_bug_is_found() {
    // The bugs of operator runs have a stricter test below.
    for &sabotage in Sabotage::ALL.iter().filter(|it| !it.needs_operator()) {
        check(sabotage, false);
    }
}

/// An operator run can fail in many ways, so each of its bugs must show its own symptom. The
/// seed that found it last is tried first.
#[test]
fn operator_bugs_are_found_by_their_symptoms() {
    for (sabotage, hint, symptom) in [
        (Sabotage::LocalLearnerLimit, 1, "diverges: it has"),
        (Sabotage::IndexIsIdentity, 63, "starts, but it has"),
        (Sabotage::MissingMeansNew, 32, "starts, but the history has no state at its index 0"),
        (Sabotage::CorruptValueIsFatal, 304, "one corrupt value stops the only member"),
    ] {
        let runs = [hint]
            .into_iter()
            .chain(0..SEEDS)
            .map(|seed| run_sabotaged(seed, operator_members(seed), sabotage, false));
        let mut violations = runs.filter_map(|outcome| outcome.violation);
        assert!(violations.any(|violation| violation.what.contains(symptom)), "{sabotage:?}");
    }
}

/// What is said before it is durable is noticed at once by a look at the disk. It must also be
/// noticed by what comes of it.
#[test]
fn what_is_not_durable_has_consequences() {
    for sabotage in [Sabotage::AckBeforeSync, Sabotage::LyingDisk, Sabotage::ForgetVote] {
        check(sabotage, true);
    }
}

#[test]
fn the_search_finds_a_stale_read_without_the_log() {
    let runs = (0..SEEDS).map(|seed| run_sabotaged(seed, 3, Sabotage::UnconfirmedRead, false));
    let mut violations = runs.filter_map(|outcome| outcome.violation);
    assert!(violations.any(|violation| violation.what.contains("Impossible")));
}
