use quoin_api::replica::replica_id;
use quoin_store::{EntryData, MemberChange, Store};

use super::Standing::{Outsider, Superseded, Uncontested};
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
    OtherSide { cluster, has_dialed: true, can_commit: true, superseding: None }
}

fn forced(id: u64) -> OtherSide {
    OtherSide { has_dialed: false, superseding: Some(id), ..caller(FORCED, &[id]) }
}

fn round(arbiter: &mut Arbiter, own: &OwnSide<'_>, sides: &[OtherSide], now_ms: u64) -> Standing {
    arbiter.round(own, sides, now_ms);
    arbiter.standing()
}

fn first_round(own: &OwnSide<'_>, side: OtherSide) -> Standing {
    round(&mut Arbiter::default(), own, &[side], 0)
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
            let stuck = OtherSide { can_commit: false, ..side.clone() };
            assert_eq!(first_round(&own, stuck), Uncontested);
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
fn outsider_concedes_only_while_the_cluster_can_commit() {
    let store = state(&[1, 2], &[]);
    let working = [caller(ORIGINAL, &[1, 2, 3, 4, 5])];
    let stuck = [OtherSide { can_commit: false, ..working[0].clone() }];
    for history in ["5-b", "0-b", ORIGINAL] {
        let own = own(history, &store);
        let current = OwnSide { has_leader: true, is_current: true, ..own };
        let arbiter = &mut Arbiter::default();
        assert_eq!(round(arbiter, &current, &working, 0), Outsider);
        assert_eq!(round(arbiter, &own, &working, LAPSE_MS), Outsider);
        assert_eq!(round(arbiter, &own, &stuck, 2 * LAPSE_MS - 1), Outsider);
        assert_eq!(round(arbiter, &own, &stuck, 2 * LAPSE_MS), Uncontested);
    }
}

#[test]
fn forced_member_never_concedes_to_its_former_peers() {
    let store = state(&[1], &[2, 3]);
    let own = own(FORCED, &store);
    assert_eq!(first_round(&own, caller(ORIGINAL, &[1, 2, 3, 4])), Uncontested);
    assert!(own.supersedes(2));
}

#[test]
fn only_a_member_that_started_without_data_rejoins() {
    let [new_log, used_log] = [1, 2].map(|term| EntryId { term: Term(term), ..EntryId::default() });
    let working = caller(FORCED, &[1, 2, 3]);
    let stuck = OtherSide { can_commit: false, ..working.clone() };

    // One of three founders has nothing to lose until it has had a leader.
    let three = state(&[1, 2, 3], &[]);
    let founder = own("0-x", &three);
    assert!(founder.must_rejoin(new_log, &stuck));
    assert!(!founder.must_rejoin(new_log, &caller(ORIGINAL, &[1, 2, 3])));
    assert!(!founder.must_rejoin(new_log, &caller(FORCED, &[2])));
    assert!(!own("5-x", &three).must_rejoin(new_log, &working));
    let with_data = OwnSide { has_had_leader: true, ..own("0-b", &three) };
    assert!(!with_data.must_rejoin(new_log, &working));
    assert!(!own("0-b", &three).must_rejoin(used_log, &working));

    // A sole founder may have taken writes.
    let one = state(&[1], &[]);
    let leader =
        OwnSide { has_leader: true, has_had_leader: true, is_current: true, ..own("0-b", &one) };
    assert!(leader.must_rejoin(new_log, &working));
    assert!(leader.must_rejoin(new_log, &caller("x-x", &[1, 2, 3])));
    assert!(!leader.must_rejoin(new_log, &stuck));
    assert!(!leader.must_rejoin(used_log, &working));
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
fn stale_member_supersedes_none() {
    let stale = state(&[1, 2], &[3]);
    assert!(!own(ORIGINAL, &stale).supersedes(3));
}

#[test]
fn removed_member_concedes_only_while_the_forced_one_runs() {
    let store = state(&[2, 3, 9], &[]);
    let own = OwnSide { has_leader: true, has_had_leader: true, ..own(ORIGINAL, &store) };
    let without_quorum = [OtherSide { can_commit: false, ..forced(9) }];

    let arbiter = &mut Arbiter::default();
    assert_eq!(round(arbiter, &own, &[forced(9)], 0), Superseded);
    assert_eq!(round(arbiter, &own, &without_quorum, LAPSE_MS), Superseded);
    assert_eq!(round(arbiter, &own, &[], 2 * LAPSE_MS - 1), Superseded);
    assert_eq!(round(arbiter, &own, &[], 2 * LAPSE_MS), Uncontested);
}

#[test]
fn forced_replica_stops_only_members_that_have_had_no_leader() {
    let replica = replica_id(9);
    let mut store = state(&[2, 3], &[]);
    let addition = MemberChange::Add(Member { is_learner: true, ..member(replica) });
    store.apply(3, 1, EntryData::ConfChange(&addition.encode(0))).unwrap();
    let starting = own(ORIGINAL, &store);
    let arbiter = &mut Arbiter::default();
    assert_eq!(round(arbiter, &starting, &[forced(replica)], 0), Superseded);
    let running = OwnSide { has_had_leader: true, ..starting };
    assert_eq!(round(arbiter, &running, &[forced(replica)], LAPSE_MS), Uncontested);

    let promoted = state(&[2, 3, replica], &[]);
    let running = OwnSide { has_had_leader: true, ..own(ORIGINAL, &promoted) };
    assert_eq!(first_round(&running, forced(replica)), Superseded);
}

#[test]
fn forced_member_waits_for_its_former_peers_until_it_has_led() {
    let wait_ms = |members: &[u64], removed: &[u64], has_voted, is_remote| {
        let election_timeout = Duration::from_secs(1);
        let last_entry = EntryId::default();
        let start = OwnStart { last_entry, has_voted, is_remote, election_timeout };
        own(FORCED, &state(members, removed)).first_wait(&start).as_millis()
    };

    for (is_remote, ordinary_ms) in [(false, 0), (true, 250)] {
        assert_eq!(wait_ms(&[1], &[2, 3], false, is_remote), 1500);
        assert_eq!(wait_ms(&[1], &[2, 3], true, is_remote), ordinary_ms);
        assert_eq!(wait_ms(&[1], &[], false, is_remote), ordinary_ms);
        assert_eq!(wait_ms(&[1, 4], &[2, 3], false, is_remote), 0);
    }
}
