use quoin_store::{Member, Store};

use super::*;

/// A member's history, state hash and v2 hash.
type Reported = (&'static str, u64, u64);

/// The tens of `state` represent the leases, and its last digit the rest.
fn point(index: u64, state: u64, v2: u64) -> StatePoint {
    StatePoint { index, state, without_leases: state % 10, v2 }
}

/// Returns the reports of members 1, 2 and so on at index 9.
fn reports(states: &[Reported]) -> Vec<StateReport> {
    let report = |(member, &(history, state, v2)): (u64, &Reported)| StateReport {
        member,
        process: member,
        history: history.parse().unwrap(),
        members: vec![1, 2, 3, 4],
        points: vec![point(9, state, v2)],
        content: Some(ContentHash { revision: 5, hash: 1 }),
        ..StateReport::default()
    };
    (1..).zip(states).map(report).collect()
}

/// Compares as member 1 of three voters and a learner that has not started.
fn agreement(reports: &[StateReport]) -> Agreement {
    let voters = (1..=3).map(|id| Member { id, name: format!("m{id}"), ..Member::default() });
    let learner = Member { id: 4, is_learner: true, ..Member::default() };
    let store = Store::new().into_new_cluster(voters.chain([learner]).collect());
    Agreement::of(&reports[0], reports, store.membership())
}

fn verdict(states: &[Reported]) -> StateVerdict {
    agreement(&reports(states)).verdict
}

fn minority(corrupt: &[u64], unproved: &[u64]) -> StateVerdict {
    StateVerdict::Minority { corrupt: corrupt.to_vec(), unproved: unproved.to_vec() }
}

#[test]
fn majority_of_the_voters_decides_within_a_history() {
    let of = |hashes: &[u64]| verdict(&Vec::from_iter(hashes.iter().map(|it| ("0-a", *it, 0))));
    assert_eq!(of(&[1]), StateVerdict::Same);
    assert_eq!(of(&[1, 1, 1]), StateVerdict::Same);
    assert_eq!(of(&[2, 1, 1]), minority(&[1], &[]));
    assert_eq!(of(&[1, 1, 2, 2]), minority(&[3, 4], &[]));
    assert_eq!(of(&[1, 2]), StateVerdict::Undecided);
    assert_eq!(of(&[1, 2, 3, 3]), StateVerdict::Split);
    assert_eq!(verdict(&[("0-a", 1, 5), ("0-a", 1, 6), ("0-a", 1, 6)]), minority(&[1], &[]));
}

#[test]
fn only_a_majority_starts_or_ends_a_divergence() {
    let of = |hashes: &[u64]| {
        let states = Vec::from_iter(hashes.iter().map(|hash| ("x-x", *hash, 0)));
        agreement(&reports(&states)).has_diverged(1)
    };
    assert_eq!(of(&[2, 1, 1]), Some(true));
    assert_eq!([of(&[2]), of(&[2, 1])], [None; 2]);
    assert_eq!([of(&[1, 1]), of(&[1, 1, 2]), of(&[1, 2, 3])], [Some(false); 3]);
}

/// A faulty leader has sent its state to the second member, which would outvote the last good one.
#[test]
fn received_state_without_a_history_completes_no_majority() {
    let of = |history| {
        let mut reports = reports(&[1, 1, 2].map(|hash| (history, hash, 0)));
        reports[1].is_received = true;
        agreement(&reports).verdict
    };
    assert_eq!(of("x-x"), StateVerdict::Undecided);
    assert_eq!(of("0-a"), minority(&[3], &[]));
}

#[test]
fn member_that_is_known_to_differ_neither_outvotes_nor_stops_the_others() {
    let of = |hashes: [u64; 3]| {
        let mut reports = reports(&hashes.map(|hash| ("0-a", hash, 0)));
        reports[0].withdrawal = Some(Obstacle::Diverged);
        agreement(&reports).verdict
    };
    assert_eq!(of([2, 1, 1]), minority(&[1], &[]));
    assert_eq!(of([1, 1, 1]), StateVerdict::Same);
    assert_eq!([of([2, 2, 1]), of([1, 2, 3])], [StateVerdict::Undecided, StateVerdict::Undecided]);
}

#[test]
fn member_is_corrupt_only_if_it_shares_the_history() {
    assert_eq!(verdict(&[("x-x", 2, 0), ("0-a", 1, 0), ("0-a", 1, 0)]), minority(&[], &[1]));
    assert_eq!(verdict(&[("0-a", 2, 0), ("x-x", 1, 0), ("x-x", 1, 0)]), minority(&[], &[1]));
    assert_eq!(verdict(&[("x-x", 2, 0), ("x-x", 1, 0), ("x-x", 1, 0)]), minority(&[], &[1]));
    assert_eq!(verdict(&[("0-b", 2, 0), ("0-a", 1, 0), ("0-a", 1, 0)]), StateVerdict::Same);
}

#[test]
fn unused_leases_may_differ_in_states_from_etcd() {
    let uneven = StateVerdict::UnevenLeases { groups: vec![vec![1], vec![2, 3]] };
    assert_eq!(verdict(&[("x-x", 1, 0), ("x-x", 11, 0), ("x-x", 11, 0)]), uneven);
    assert_eq!(verdict(&[("x-x", 1, 0), ("0-a", 11, 0), ("0-a", 11, 0)]), uneven);

    let uneven = StateVerdict::UnevenLeases { groups: vec![vec![1], vec![2], vec![3]] };
    assert_eq!(verdict(&[("x-x", 1, 0), ("x-x", 11, 0), ("x-x", 21, 0)]), uneven);
}

#[test]
fn uneven_leases_hide_no_other_difference() {
    assert_eq!(verdict(&[("x-x", 2, 0), ("x-x", 11, 0), ("x-x", 11, 0)]), minority(&[], &[1]));
    assert_eq!(verdict(&[("0-a", 1, 0), ("0-a", 11, 0), ("x-x", 11, 0)]), minority(&[1], &[]));

    let stale = StateVerdict::StaleV2 { current: vec![2, 3], stale: vec![1] };
    assert_eq!(verdict(&[("x-x", 1, 0), ("x-x", 11, 5), ("x-x", 11, 5)]), stale);
}

#[test]
fn forks_and_twins_are_not_compared() {
    let mut reports = reports(&[("x-x", 1, 0), ("x-x", 2, 0), ("x-x", 2, 0)]);
    reports[1].members = vec![2];
    reports[2].member = 1;

    let relations: Vec<_> = reports.iter().map(|other| reports[0].relation(other)).collect();
    assert_eq!(relations, [Relation::Itself, Relation::Stranger, Relation::Twin]);
    assert_eq!(agreement(&reports).verdict, StateVerdict::Same);
}

#[test]
fn v2_keys_outrank_a_majority_that_lost_them() {
    let stale = StateVerdict::StaleV2 { current: vec![3], stale: vec![1, 2] };
    assert_eq!(verdict(&[("x-x", 1, 0), ("x-x", 1, 0), ("x-x", 1, 5)]), stale);
    assert_eq!(verdict(&[("x-x", 1, 6), ("x-x", 1, 6), ("0-a", 1, 5)]), stale);
}

#[test]
fn no_v2_store_is_kept_on_a_majority_alone() {
    let unproved = StateVerdict::StaleV2 { current: Vec::new(), stale: vec![1, 2, 3] };
    assert_eq!(verdict(&[("x-x", 1, 6), ("x-x", 1, 6), ("x-x", 1, 5)]), unproved);
    assert_eq!(verdict(&[("x-x", 1, 0), ("x-x", 1, 6), ("x-x", 1, 5)]), unproved);
}

#[test]
fn newest_index_of_the_most_members_is_compared() {
    let mut reports = reports(&[("0-a", 1, 0); 3]);
    for report in &mut reports {
        report.points.insert(0, point(5, report.member, 0));
    }
    reports[0].points.push(point(20, 7, 0));

    let expected =
        Agreement { index: 9, is_complete: true, is_conclusive: true, verdict: StateVerdict::Same };
    assert_eq!(agreement(&reports), expected);
}

#[test]
fn history_is_adopted_only_if_all_members_agree() {
    let adoption = |states: &[Reported]| {
        let reports = reports(states);
        agreement(&reports).adoption(&reports[0], &reports, 7)
    };
    let unknown = ("x-x", 1, 0);
    let named = ("0-a", 1, 0);

    let adopt = |origin, name| Some(HistoryChange::Adopt { origin, name });
    assert_eq!(adoption(&[unknown; 3]), adopt(HistoryId::DECLARED_ORIGIN, 7));
    assert_eq!(adoption(&[unknown, unknown, named]), adopt(0, 0xa));
    assert_eq!(adoption(&[named; 3]), None);
    assert_eq!(adoption(&[unknown; 2]), None);
    assert_eq!(adoption(&[unknown, named, ("0-b", 1, 0)]), None);
    assert_eq!(adoption(&[unknown, unknown, ("0-x", 1, 0)]), None);
    assert_eq!(adoption(&[named, named, ("x-x", 2, 0)]), None);
    assert_eq!(adoption(&[named, named, ("x-x", 11, 0)]), None);
    assert_eq!(adoption(&[named, named, ("x-x", 1, 5)]), None);
}

#[test]
fn states_from_etcd_agree_only_with_equal_values() {
    let mut all = reports(&[("x-x", 1, 0); 3]);
    assert!(agreement(&all).adoption(&all[0], &all[1..], 7).is_some());

    all[0].content = Some(ContentHash { revision: 5, hash: 2 });
    let minority = StateVerdict::Minority { corrupt: vec![], unproved: vec![1] };
    assert_eq!(agreement(&all).verdict, minority);
    assert_eq!(agreement(&all).has_diverged(1), Some(true));

    // A hash at another revision neither clears the finding nor allows a history.
    all[0].content = Some(ContentHash { revision: 4, hash: 1 });
    assert_eq!(agreement(&all).has_diverged(1), None);
    assert_eq!(agreement(&all).adoption(&all[0], &all[1..], 7), None);
}

#[test]
fn members_converge_on_one_revision_to_hash() {
    let to_hash = |history, [own, peer]: [Option<i64>; 2], compacted| {
        let mut all = reports(&[(history, 1, 0); 2]);
        for (report, revision) in all.iter_mut().zip([own, peer]) {
            report.revision = 20;
            report.content = revision.map(|revision| ContentHash { revision, hash: 1 });
        }
        content_to_hash(&all[0], &all[1..], compacted)
    };

    assert_eq!(to_hash("x-x", [None, None], 0), Some(20));
    assert_eq!(to_hash("x-x", [Some(8), Some(10)], 0), Some(10));
    assert_eq!(to_hash("x-x", [None, Some(10)], 15), Some(20), "the peer's is compacted");
    assert_eq!(to_hash("x-x", [Some(10), Some(8)], 15), None, "the peer follows");
    assert_eq!(to_hash("x-x", [None, Some(30)], 0), None, "it has yet to get there");
    assert_eq!(to_hash("0-a", [None, None], 0), None, "checksums cover the values");
}
