use quoin_api::replica::replica_id;
use quoin_store::{EntryData, MemberChange, Store};

use super::Standing::{Outsider, Premature, Superseded, Uncontested};
use super::*;

const ORIGINAL: &str = "0-a";
const FORCED: &str = "1-f";

fn member(id: u64) -> Member {
    Member { id, peer_urls: vec![format!("http://h{id}:1")], ..Member::default() }
}

/// Returns a state that lists `members`, and has removed `removed`.
fn state(members: &[u64], removed: &[u64]) -> Store {
    let additions = members.iter().chain(removed).map(|id| MemberChange::Add(member(*id)));
    let removals = removed.iter().map(|id| MemberChange::Remove(*id));
    let mut store = Store::new();
    for (index, change) in (1..).zip(additions.chain(removals)) {
        store.apply(index, 1, EntryData::ConfChange(&change.encode(0))).unwrap();
    }
    store
}

/// Returns the first member of `store`, which has no leader yet.
fn own<'a>(history: &str, store: &'a Store) -> OwnSide<'a> {
    OwnSide {
        id: store.membership().members().next().unwrap().id,
        history: history.parse().unwrap(),
        membership: store.membership(),
        is_refilling: false,
        has_leader: false,
        has_had_leader: false,
        is_current: false,
    }
}

/// Returns a working cluster that dials.
fn caller(history: &str, members: &[u64]) -> OtherSide {
    let members = members.iter().copied().map(member).collect();
    let cluster = ExistingCluster { id: 7, history: history.parse().unwrap(), members };
    OtherSide { cluster, has_dialed: true, is_working: true, superseding: None }
}

fn forced(id: u64) -> OtherSide {
    OtherSide { has_dialed: false, superseding: Some(id), ..caller(FORCED, &[id]) }
}

fn round(arbiter: &mut Arbiter, own: &OwnSide<'_>, sides: &[OtherSide], now_ms: u64) -> Standing {
    let sightings: Vec<Sighting> = sides.iter().cloned().map(Sighting::Member).collect();
    arbiter.round(own, &sightings, now_ms);
    arbiter.standing()
}

fn first_round(own: &OwnSide<'_>, side: OtherSide) -> Standing {
    round(&mut Arbiter::new(own, false, None), own, &[side], 0)
}

#[test]
fn sole_member_concedes_only_to_a_working_cluster_that_dials_it() {
    let store = state(&[1], &[]);
    // Emptied, restored and reverted, and each next to etcd too.
    for (history, theirs) in [("0-b", ORIGINAL), ("5-b", ORIGINAL), (ORIGINAL, ORIGINAL)] {
        for theirs in [theirs, "x-x"] {
            let own = own(history, &store);
            let side = caller(theirs, &[1, 2, 3]);
            assert_eq!(first_round(&own, side.clone()), Outsider);
            let stuck = OtherSide { is_working: false, ..side.clone() };
            let is_copy = (history, theirs) == (ORIGINAL, ORIGINAL);
            assert_eq!(first_round(&own, stuck), if is_copy { Outsider } else { Uncontested });
            assert_eq!(first_round(&own, OtherSide { has_dialed: false, ..side }), Uncontested);
        }
    }
}

#[test]
fn member_that_may_lag_accepts_the_new_members_instead() {
    let store = state(&[1, 2], &[]);
    let lagging = own(ORIGINAL, &store);
    let side = caller(ORIGINAL, &[1, 4, 5]);
    assert_eq!(first_round(&lagging, side.clone()), Uncontested);
    assert_eq!(lagging.missed_members(&side).len(), 3);
    assert_eq!(lagging.missed_members(&caller("0-b", &[1, 4, 5])), []);

    let alone = state(&[1], &[]);
    let refilling = OwnSide { is_refilling: true, ..own(ORIGINAL, &alone) };
    assert_eq!(first_round(&refilling, side.clone()), Uncontested);
    assert_eq!(refilling.missed_members(&side).len(), 3);

    let current = OwnSide { has_leader: true, is_current: true, ..lagging };
    assert_eq!(current.missed_members(&side), []);
    assert_eq!(first_round(&current, side), Outsider);
}

#[test]
fn only_a_restored_outsider_replaces_a_cluster_without_a_quorum() {
    let store = state(&[1], &[]);
    let working = caller(ORIGINAL, &[1, 2, 3]);
    let stuck = [OtherSide { is_working: false, ..working.clone() }];
    for (history, expected) in [("5-b", Uncontested), ("0-b", Outsider), (ORIGINAL, Outsider)] {
        let own = own(history, &store);
        let arbiter = &mut Arbiter::new(&own, false, None);
        assert_eq!(round(arbiter, &own, std::slice::from_ref(&working), 0), Outsider);
        assert_eq!(round(arbiter, &own, &stuck, LAPSE_MS - 1), Outsider);
        assert_eq!(round(arbiter, &own, &stuck, LAPSE_MS), expected);
        assert_eq!(round(arbiter, &own, &[], 2 * LAPSE_MS), Uncontested);
    }
}

#[test]
fn forced_member_concedes_before_it_serves_or_never() {
    let store = state(&[1], &[2, 3]);
    let own = own(FORCED, &store);
    let original = [caller(ORIGINAL, &[1, 2, 3, 4])];

    let early = &mut Arbiter::new(&own, false, None);
    assert!(early.must_listen(&own, false));
    assert_eq!(round(early, &own, &original, 0), Premature);
    assert_eq!(round(early, &own, &[], u64::MAX), Premature);
    assert!(!early.standing().supersedes(&own, 2));

    let late = &mut Arbiter::new(&own, false, None);
    assert_eq!(round(late, &own, &[], 0), Uncontested);
    assert_eq!(round(late, &own, &original, 1), Uncontested);
    assert!(late.standing().supersedes(&own, 2));

    let restarted = &mut Arbiter::new(&own, true, None);
    assert!(!restarted.must_listen(&own, false));
    assert!(restarted.standing().supersedes(&own, 2));
    assert_eq!(round(restarted, &own, &original, 0), Uncontested);
}

#[test]
fn premature_member_concedes_across_restarts_until_every_rival_is_blank() {
    let store = state(&[1], &[2, 3]);
    let own = own(FORCED, &store);
    let arbiter = &mut Arbiter::new(&own, false, ORIGINAL.parse().ok());
    for sightings in [&[][..], &[Sighting::Blank, Sighting::Silent]] {
        arbiter.round(&own, sightings, u64::MAX);
        assert_eq!(arbiter.standing(), Premature);
    }
    arbiter.round(&own, &[Sighting::Blank, Sighting::Blank], u64::MAX);
    assert_eq!(arbiter.standing(), Uncontested);
}

#[test]
fn cluster_does_not_concede_to_an_emptied_member_that_adds_its_address() {
    let store = state(&[2, 3, 4], &[]);
    let own = OwnSide { has_leader: true, is_current: true, ..own(ORIGINAL, &store) };
    for members in [&[3, 7, 8, 9][..], &[2, 7, 8]] {
        assert_eq!(first_round(&own, caller("0-b", members)), Uncontested);
    }
}

#[test]
fn stale_member_does_not_stop_a_restored_cluster_for_good() {
    let stale = state(&[1, 2], &[3]);
    assert!(!Uncontested.supersedes(&own(ORIGINAL, &stale), 3));

    let store = state(&[3, 4, 5], &[]);
    let own = own("5-b", &store);
    let arbiter = &mut Arbiter::new(&own, false, None);
    assert_eq!(round(arbiter, &own, &[forced(4)], 0), Superseded);
    assert_eq!(round(arbiter, &own, &[], LAPSE_MS), Uncontested);
}

#[test]
fn removed_member_concedes_until_the_forced_data_is_gone() {
    let store = state(&[2, 3, 9], &[]);
    let own = OwnSide { has_leader: true, has_had_leader: true, ..own(ORIGINAL, &store) };
    for successor in [Sighting::Blank, Sighting::Member(caller(ORIGINAL, &[2, 3, 9]))] {
        let arbiter = &mut Arbiter::new(&own, false, None);
        assert_eq!(round(arbiter, &own, &[forced(9)], 0), Superseded);
        assert_eq!(round(arbiter, &own, &[], u64::MAX), Superseded);

        let restarting = OtherSide { superseding: None, ..forced(9) };
        assert_eq!(round(arbiter, &own, &[restarting], u64::MAX), Superseded);
        arbiter.round(&own, &[successor], u64::MAX);
        assert_eq!(arbiter.standing(), Uncontested);
    }
}

#[test]
fn forced_replica_stops_only_members_that_have_had_no_leader() {
    let replica = replica_id(9);
    let mut store = state(&[2, 3], &[]);
    let addition = MemberChange::Add(Member { is_learner: true, ..member(replica) });
    store.apply(3, 1, EntryData::ConfChange(&addition.encode(0))).unwrap();
    let starting = own(ORIGINAL, &store);
    let arbiter = &mut Arbiter::new(&starting, false, None);
    assert_eq!(round(arbiter, &starting, &[forced(replica)], 0), Superseded);
    let running = OwnSide { has_had_leader: true, ..starting };
    assert_eq!(round(arbiter, &running, &[forced(replica)], 1), Uncontested);

    let promoted = state(&[2, 3, replica], &[]);
    let running = OwnSide { has_had_leader: true, ..own(ORIGINAL, &promoted) };
    assert_eq!(first_round(&running, forced(replica)), Superseded);
}
