//! Tests the checkers: every planted bug must be detected by some seed.

use quoin_sim::suite::{first_found, run_plan, run_sabotaged};
use quoin_sim::{RunOutcome, Sabotage};

/// A bug counts as undetectable if this many seeds miss it.
const SEEDS: u64 = 1000;

/// The first seed that detects each hard-to-find bug, tried first to keep the test fast. Simulator
/// changes can shift these seeds; `cargo xtask sim --planted 1000` prints the current ones.
const FOUND_BY: &[(Sabotage, u64)] = &[
    (Sabotage::ReceiptIsAck, 23),
    (Sabotage::LogWrittenInPieces, 3),
    (Sabotage::MinorityConfirmsRead, 325),
    (Sabotage::StaysSoleMember, 97),
    (Sabotage::StaleVoteCounted, 272),
    (Sabotage::GhostTail, 163),
    (Sabotage::ReadBeforeFirstCommit, 56),
    (Sabotage::LogReleasedEarly, 2),
    (Sabotage::ExLeaderRevokes, 19),
    (Sabotage::ResumeAfterCompaction, 28),
    (Sabotage::VoterForgotten, 43),
    (Sabotage::WitnessIgnoresSerial, 44),
    (Sabotage::WitnessBlindWrite, 11),
];

fn check(sabotage: Sabotage, only_consequences: bool) {
    let known = FOUND_BY.iter().find(|(known, _)| *known == sabotage).map(|(_, seed)| *seed);
    // Slow tests ignore the hint, to prove that a search from seed 0 suffices.
    let is_slow = std::env::var_os("SLOW_TESTS").is_some();
    let hint = known.filter(|_| !is_slow && !only_consequences);
    let found = first_found(sabotage, only_consequences, hint.into_iter().chain(0..SEEDS));
    assert!(found.is_some(), "{sabotage:?} was not found by {SEEDS} seeds");
}

#[test]
fn every_planted_bug_is_found() {
    // The bugs of operator runs and of finite disks have stricter tests below.
    let has_own_test = |it: Sabotage| it.needs_operator() || it.needs_finite_disk();
    for &sabotage in Sabotage::ALL.iter().filter(|it| !has_own_test(**it)) {
        check(sabotage, false);
    }
}

/// An operator run can fail in many ways, so each bug must produce its own symptom.
#[test]
fn operator_bugs_are_found_by_their_symptoms() {
    let bugs = [
        (Sabotage::LocalLearnerLimit, 17, "diverges: it has"),
        (Sabotage::IndexIsIdentity, 49, "starts, but it has"),
        (Sabotage::MissingMeansNew, 18, "starts, but the history has no state at its index 0"),
        (Sabotage::CorruptValueIsFatal, 208, "one corrupt value stops the only member"),
        (Sabotage::IndexNotRepaired, 9, "/keys-"),
        (Sabotage::LogNotPinned, 23, "although its values are corrupt"),
        (Sabotage::ShortLogVotesAtOnce, 23, "is not the committed one"),
        (Sabotage::ShortLogWaitsForever, 0, "commit nothing"),
        (Sabotage::VersionRisesUnasked, 0, "cannot return to cluster version"),
        (Sabotage::PermissionIsConfigured, 15, "a second cluster is founded"),
        (Sabotage::HistoryIsNotChecked, 1, "serve as one cluster, but differ"),
        (Sabotage::HistoryIsNotChecked, 11, "exits: it is reported as removed"),
        (Sabotage::OriginIsIdentity, 0, "status shows the opposite"),
        (Sabotage::ForkIsCompared, 1, "finds corruption in intact members"),
        (Sabotage::EtcdErasesV2, 21, "has lost keys"),
        (Sabotage::V2IsNotCompared, 21, "status shows the opposite"),
        (Sabotage::OutsiderServes, 0, "both acknowledge writes"),
        (Sabotage::MembersAreNotCompared, 19, "both acknowledge writes"),
        (Sabotage::FormerMembersServe, 2, "both acknowledge writes"),
        (Sabotage::OutsiderNeverExits, 14, "the last member stays withdrawn"),
        (Sabotage::SilenceIsStop, 14, "silence ends a concession"),
        (Sabotage::MemberInUseRejoins, 23, "discards the most keys"),
        (Sabotage::DivergedMemberLeads, 12, "differs, but leads"),
        (Sabotage::EmptiedMemberStaysOut, 36, "stays out of its cluster"),
        (Sabotage::MemberWithDataRejoins, 0, "discards its data"),
        (Sabotage::DivergedMemberServes, 1, "differs, but [] withdraw"),
        (Sabotage::ValuesAreNotCompared, 19, "a changed value is adopted"),
        (Sabotage::EmptiedMemberVotes, 31, "lacks an acknowledged write"),
        (Sabotage::ForceActsOnce, 3, "stays without a quorum"),
        (Sabotage::ForceActsAlways, 3, "removes members that respond"),
    ];
    check_symptoms(Sabotage::needs_operator, &bugs);
}

#[test]
fn disk_space_bugs_are_found_by_their_symptoms() {
    let bugs = [
        (Sabotage::CollectionUnbudgeted, 0, "does not free its dead bytes"),
        (Sabotage::RebuildWithoutSpace, 43, "for a copy that does not fit"),
        (Sabotage::ImportLeftoversKept, 3, "an import fails after an interruption"),
        (Sabotage::FailingCheckpointsIgnored, 0, "are documented"),
        (Sabotage::LogBytesUncounted, 2, "are documented"),
        (Sabotage::OneDiskStopsWrites, 0, "although a quorum has space"),
        (Sabotage::FullDiskUnreported, 1, "spends its reserve on entries"),
        (Sabotage::DatabaseAheadOfLog, 0, "is ahead of the log"),
        (Sabotage::RecordAheadOfDatabase, 0, "a checkpoint that its database lacks"),
    ];
    check_symptoms(Sabotage::needs_finite_disk, &bugs);
}

/// Checks that `bugs` has every bug of a group, that each produces its symptom, and that the same
/// run is clean without it. The seed known to detect a bug is tried first.
fn check_symptoms(is_in_group: fn(Sabotage) -> bool, bugs: &[(Sabotage, u64, &str)]) {
    for sabotage in Sabotage::ALL.iter().filter(|it| is_in_group(**it)) {
        assert!(bugs.iter().any(|(bug, ..)| bug == sabotage), "{sabotage:?} has no symptom");
    }

    for &(sabotage, hint, symptom) in bugs {
        let has_symptom = |run: &RunOutcome| {
            run.violation.as_ref().is_some_and(|violation| violation.message.contains(symptom))
        };
        let seeds = [hint].into_iter().chain(0..SEEDS);
        let found = seeds.filter_map(|seed| first_found(sabotage, false, [seed])).find(has_symptom);
        let found = found.unwrap_or_else(|| panic!("{sabotage:?} was not found"));

        let mut plan = found.plan;
        plan.sabotage = None;
        let violation = run_plan(found.seed, plan).violation;
        assert!(violation.is_none(), "{sabotage:?} is not the cause: {violation:?}");
    }
}

/// These bugs must be found by the absence of the file or record that they lose.
#[test]
fn lost_files_and_records_are_found() {
    for (sabotage, symptoms) in [
        (Sabotage::ValueFileRecycled, &["/values-", "Corrupt"][..]),
        (Sabotage::KeyFileUnsynced, &["/keys-"]),
        (Sabotage::CheckpointUnrecorded, &["does not record its checkpoint"]),
    ] {
        let runs = (0..SEEDS).filter_map(|seed| first_found(sabotage, false, [seed])?.violation);
        let mut messages = runs.map(|violation| violation.message);
        let is_found = messages.any(|message| symptoms.iter().any(|it| message.contains(it)));
        assert!(is_found, "{sabotage:?}");
    }
}

#[test]
fn bugs_in_the_handling_of_edited_files_are_found_by_their_symptoms() {
    let bugs = [
        (Sabotage::PathBasedAccess, 7, "no longer its directory"),
        (Sabotage::AckToDeletedFile, 0, "whose log is not in"),
    ];
    check_symptoms(
        |it| matches!(it, Sabotage::PathBasedAccess | Sabotage::AckToDeletedFile),
        &bugs,
    );
}

#[test]
fn bugs_on_broken_links_are_found_by_their_symptoms() {
    use Sabotage::{DeafLeaderStays, PreVoteMovesLeader, ReachUnreported};
    let bugs = [
        (PreVoteMovesLeader, 1, "the leadership does not settle"),
        (ReachUnreported, 0, "a member is stranded"),
        (DeafLeaderStays, 0, "a connected quorum commits nothing"),
    ];
    check_symptoms(
        |it| matches!(it, PreVoteMovesLeader | ReachUnreported | DeafLeaderStays),
        &bugs,
    );
}

#[test]
fn write_that_ends_inside_a_sector_is_found_by_its_symptom() {
    let bugs = [(Sabotage::LogWrittenInPieces, 3, "leaves a log that etcd rejects")];
    check_symptoms(|it| it == Sabotage::LogWrittenInPieces, &bugs);
}

/// These bugs must be found by the checks of at-most-once delivery, not by a side effect.
#[test]
fn repeated_and_revived_writes_are_found() {
    for (sabotage, symptom) in [
        (Sabotage::ProposalResent, "was committed again"),
        (Sabotage::AbandonedWriteRetried, "after its client had left"),
    ] {
        let violation = first_found(sabotage, false, 0..SEEDS).and_then(|run| run.violation);
        let message = violation.map(|violation| violation.message).unwrap_or_default();
        assert!(message.contains(symptom), "{sabotage:?}: {message}");
    }
}

/// The direct durability checks catch a premature acknowledgment immediately. The other checks must
/// also catch it by its consequences.
#[test]
fn durability_bugs_are_found_without_disk_checks() {
    for sabotage in [
        Sabotage::AckBeforeSync,
        Sabotage::LyingDisk,
        Sabotage::ForgetVote,
        Sabotage::CheckpointAheadOfLog,
    ] {
        check(sabotage, true);
    }
}

#[test]
fn bugs_of_members_ahead_of_their_logs_are_found_by_their_symptoms() {
    let bugs = [
        (Sabotage::CheckpointAheadOfLog, 0, "is ahead of the log"),
        (Sabotage::ReceiptIsAck, 23, "lost"),
    ];
    check_symptoms(
        |it| matches!(it, Sabotage::CheckpointAheadOfLog | Sabotage::ReceiptIsAck),
        &bugs,
    );
}

#[test]
fn linearizability_search_finds_a_stale_read() {
    let runs = (0..SEEDS).map(|seed| run_sabotaged(seed, 3, Sabotage::UnconfirmedRead, false));
    let mut violations = runs.filter_map(|outcome| outcome.violation);
    assert!(violations.any(|violation| violation.message.contains("Impossible")));
}
