use quoin_api::replica::replica_id;
use quoin_store::MemberChange;

use super::Standing::{Outsider, Pending, Uncontested};
use super::*;
use crate::life::tests::{TestSite, member, url};
use crate::life::{LifeAction, LifeVerdict};

const ORIGINAL: &str = "0-a";
const FORCED: &str = "1-f";

/// Starts the other `members` of a working cluster. The last one dials the site's member.
fn dial(site: &mut TestSite, history: &str, members: &[u64]) {
    let own = site.state.member;
    for id in members.iter().filter(|id| **id != own) {
        let node = site.run(*id, history, members);
        node.state.take_if(|_| history == "x-x");
    }
    site.rejected.add_node(&url(members[members.len() - 1]), true);
}

/// Starts node `id` as a forced member that has removed the site's member.
fn force(site: &mut TestSite, id: u64) {
    site.run(id, FORCED, &[id]).state().supersedes_asker = true;
    site.rejected.add_node(&url(id), false);
}

fn remove(site: &mut TestSite, ids: &[u64]) {
    for id in ids {
        site.change(&MemberChange::Add(member(*id)));
        site.change(&MemberChange::Remove(*id));
    }
}

fn departure(verdict: LifeVerdict) -> Option<Departure> {
    let Some(LifeAction::Leave(departure)) = verdict.action else { return None };
    Some(departure)
}

fn missed(verdict: LifeVerdict) -> Vec<u64> {
    verdict.missed_members.iter().map(|member| member.id).collect()
}

/// Returns a restored member that has conceded to members 2 and 3.
fn outsider() -> TestSite {
    let mut site = TestSite::new("5-b", &[1]);
    dial(&mut site, ORIGINAL, &[1, 2, 3]);
    assert_eq!(site.round().facts.standing, Outsider);
    site.rejected.nodes.clear();
    site
}

/// Returns the first of `members` in the process that has founded their cluster again.
fn refounded(history: &str, members: &[u64]) -> TestSite {
    let mut site = TestSite::new(history, members);
    site.start.last_entry.term = Term(1);
    site
}

#[test]
fn sole_member_concedes_only_to_a_working_cluster_that_dials_it() {
    // Emptied, restored and reverted, and each next to etcd too.
    for history in ["0-b", "5-b", ORIGINAL] {
        for theirs in [ORIGINAL, "x-x"] {
            let standing = |has_dialed, serves_reads| {
                let mut site = TestSite::new(history, &[1]);
                dial(&mut site, theirs, &[1, 2, 3]);
                site.rejected.nodes.insert(url(3), has_dialed);
                site.node(3).serves_reads = serves_reads;
                site.round().facts.standing
            };
            assert_eq!(standing(true, true), Outsider);
            assert_eq!([standing(true, false), standing(false, true)], [Uncontested; 2]);
        }
    }
}

#[test]
fn sole_member_does_not_concede_to_a_cluster_whose_disks_hang() {
    let mut site = TestSite::new("5-b", &[1]);
    dial(&mut site, ORIGINAL, &[1, 2, 3]);
    site.node(2).health.evidence.is_disk_stalled = true;
    assert_eq!(site.round().facts.standing, Uncontested);
}

#[test]
fn member_that_may_lag_accepts_the_new_members_instead() {
    let round = |history, leader| {
        let mut site = TestSite::new(ORIGINAL, &[1, 2]);
        dial(&mut site, history, &[1, 4, 5]);
        site.leader = leader;
        let verdict = site.round();
        (verdict.facts.standing, missed(verdict))
    };
    assert_eq!(round(ORIGINAL, 0), (Uncontested, vec![4, 5]));
    assert_eq!(round("0-b", 0), (Outsider, vec![]));
    assert_eq!(round(ORIGINAL, 2), (Outsider, vec![]));
}

#[test]
fn sender_is_accepted_once_one_peer_lists_it() {
    let mut site = TestSite::new(ORIGINAL, &[1, 2, 3]);
    remove(&mut site, &[6]);
    site.run(3, ORIGINAL, &[1, 2, 3, 4, 5, 6]);
    site.rejected.senders = [4, 6, 9].into();
    assert_eq!(missed(site.round_until(|it| *it == Question::Members(url(2)))), [4]);
}

#[test]
fn concession_outlasts_silence_and_a_lost_quorum() {
    let mut site = outsider();
    site.now = Duration::from_hours(1);

    site.nodes.remove(&2);
    site.stopped.push(2);
    site.node(3).serves_reads = false;
    let verdict = site.round();
    assert_eq!((verdict.facts.standing, verdict.action), (Outsider, None));

    site.nodes.remove(&3);
    let verdict = site.round();
    assert_eq!((verdict.facts.standing, verdict.action), (Outsider, None));
}

#[test]
fn outsider_exits_once_every_other_voter_has_stopped() {
    let mut site = outsider();
    site.nodes.clear();
    site.stopped = vec![2, 3];
    assert_eq!(departure(site.round()), Some(Departure::Outlasted));
}

#[test]
fn outsider_that_its_cluster_has_replaced_stays_withdrawn() {
    let mut site = outsider();
    for id in [2, 3] {
        site.run(id, ORIGINAL, &[2, 3, 4]);
    }
    let verdict = site.round();
    assert_eq!((verdict.facts.standing, verdict.action), (Outsider, None));
}

#[test]
fn concession_ends_when_the_member_has_caught_up() {
    let mut site = outsider();
    site.change(&MemberChange::Add(member(2)));
    site.change(&MemberChange::Add(member(3)));
    assert_eq!(site.round().facts.standing, Uncontested);
}

#[test]
fn forced_member_never_concedes_to_its_former_peers() {
    let mut site = TestSite::new(FORCED, &[1]);
    remove(&mut site, &[2, 3]);
    dial(&mut site, ORIGINAL, &[1, 2, 3, 4]);
    assert_eq!(site.round().facts.standing, Uncontested);
}

#[test]
fn founder_without_a_leader_rejoins_only_if_it_started_without_data() {
    let rejoins = |mut site: TestSite, history, members: &[u64]| {
        dial(&mut site, history, members);
        site.nodes.values_mut().for_each(|node| node.serves_reads = false);
        departure(site.round()) == Some(Departure::Refounded)
    };
    let all = [1, 2, 3];
    assert!(rejoins(refounded("0-x", &all), FORCED, &all));
    assert!(!rejoins(refounded("0-x", &all), ORIGINAL, &all));
    assert!(!rejoins(refounded("0-x", &all), FORCED, &[2]));
    assert!(!rejoins(refounded("5-x", &all), FORCED, &all));
    assert!(!rejoins(TestSite::new("0-b", &all), FORCED, &all));

    let mut with_data = refounded("0-b", &all);
    with_data.has_had_leader = true;
    assert!(!rejoins(with_data, FORCED, &all));
}

#[test]
fn sole_founder_rejoins_only_a_working_cluster_with_a_higher_revision() {
    let rejoins = |history, revision, change: fn(&mut TestSite)| {
        let mut site = refounded("0-b", &[1]);
        site.follow(1);
        site.state.revision = revision;
        dial(&mut site, history, &[1, 2, 3]);
        site.node(3).state.iter_mut().for_each(|state| state.revision = 50);
        change(&mut site);
        departure(site.round()) == Some(Departure::Refounded)
    };

    assert_eq!(
        [49, 50, 300].map(|revision| rejoins(ORIGINAL, revision, |_| ())),
        [true, false, false]
    );
    assert_eq!([1, 2].map(|revision| rejoins("x-x", revision, |_| ())), [true, false]);
    assert!(!rejoins(ORIGINAL, 1, |site| site.uses_v2 = true));
    assert!(!rejoins(ORIGINAL, 1, |site| site.node(3).serves_reads = false));
    assert!(!rejoins(ORIGINAL, 1, |site| site.start.last_entry.term = Term(2)));
}

#[test]
fn cluster_does_not_concede_to_an_emptied_member_that_adds_its_address() {
    for members in [&[3, 7, 8, 9][..], &[2, 7, 8]] {
        let mut site = TestSite::new(ORIGINAL, &[2, 3, 4]);
        site.follow(2);
        dial(&mut site, "0-b", members);
        assert_eq!(site.round().facts.standing, Uncontested);
    }
}

#[test]
fn stale_member_supersedes_only_while_it_has_a_leader() {
    let mut site = TestSite::new(ORIGINAL, &[1, 2]);
    remove(&mut site, &[3]);
    let supersedes = |history: &str, has_leader| {
        supersedes(history.parse().unwrap(), site.store.membership(), has_leader, 3)
    };
    assert!(!supersedes(ORIGINAL, false));
    assert!(supersedes(ORIGINAL, true) && supersedes(FORCED, false));
}

#[test]
fn removed_member_exits_without_waiting_for_a_silent_peer() {
    let mut site = TestSite::new(ORIGINAL, &[2, 3, 9]);
    site.follow(2);
    force(&mut site, 9);
    let verdict = site.round_until(|it| *it != Question::States(url(9)));
    assert_eq!(departure(verdict), Some(Departure::Superseded));
}

#[test]
fn forced_clone_at_another_address_stops_no_member() {
    let mut site = TestSite::new(ORIGINAL, &[2, 3, 9]);
    force(&mut site, 8);
    assert_eq!(departure(site.round()), None);
}

#[test]
fn forced_replica_stops_only_a_side_without_a_leader() {
    let replica = replica_id(9);
    let exits = |is_learner, has_had_leader, peers_leader| {
        let mut site = TestSite::new(ORIGINAL, &[2, 3, 4]);
        site.change(&MemberChange::Add(Member { is_learner, ..member(replica) }));
        site.has_had_leader = has_had_leader;
        site.run(3, ORIGINAL, &[2, 3, 4]).health.leader = Some(peers_leader);
        force(&mut site, replica);
        departure(site.round()) == Some(Departure::Superseded)
    };

    assert!(exits(true, false, 0));
    assert!(!exits(true, true, 0) && !exits(true, false, 3));
    // A standby that has become a voter keeps its ID.
    assert!(exits(false, true, 3));
}

#[test]
fn forced_member_waits_for_its_former_peers_until_it_has_led() {
    let wait_ms = |members: &[u64], removed: &[u64], has_voted, is_remote| {
        let mut site = TestSite::new(FORCED, members);
        remove(&mut site, removed);
        site.start.has_voted = has_voted;
        site.start.is_remote = is_remote;

        let verdict = site.round();
        let wait = if verdict.facts.standing == Pending { verdict.pause } else { Duration::ZERO };
        site.now = wait;
        assert_eq!(site.round().facts.standing, Uncontested);
        wait.as_millis()
    };

    for (is_remote, ordinary_ms) in [(false, 0), (true, 250)] {
        assert_eq!(wait_ms(&[1], &[2, 3], false, is_remote), 1500);
        assert_eq!(wait_ms(&[1], &[2, 3], true, is_remote), ordinary_ms);
        assert_eq!(wait_ms(&[1], &[], false, is_remote), ordinary_ms);
        assert_eq!(wait_ms(&[1, 4], &[2, 3], false, is_remote), 0);
    }
}
