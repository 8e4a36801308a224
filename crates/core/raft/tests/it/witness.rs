//! Elections, exclusion and removal with a witness.

use bytes::Bytes;
use quoin_raft::{ConfChangeKind, NodeId, ProposalDropped, WitnessRecord};

use crate::group::Group;
use crate::harness::{Member, conf, config, encode_conf_change};

fn pair() -> Group {
    Group::start(&conf(&[1, 2], &[]), 0)
}

/// Returns a pair whose first member has committed an entry while the second is down.
fn alone() -> Group {
    let mut group = pair();
    group.down.insert(1);
    assert!(group.commits());
    group
}

fn assert_second_is_elected_without_a_grant(group: &mut Group) {
    for _ in 0..20 {
        group.run(1);
        assert_eq!(group.record.grant, None);
    }
    assert_eq!(group.leader(), Some(1));
    assert_eq!(group.record.vote, NodeId(2));
}

#[test]
fn failover_takes_one_election_at_any_latency() {
    for voters in [&[1, 2][..], &[1, 2, 3, 4]] {
        for latency in [0, 1, 5, 6, 20, 100] {
            let mut group = Group::start(&conf(voters, &[]), latency);
            let term = group.record.position.term;
            group.down.extend(0..voters.len() / 2);
            group.run(40 + 6 * latency);
            assert!(group.commits(), "{voters:?} at {latency}");
            assert_eq!(group.record.position.term, term.next(), "{voters:?} at {latency}");
        }
    }
}

#[test]
fn voter_that_is_slower_than_the_witness_is_not_excluded() {
    let transfer = |group: &mut Group| group.members[0].raft.transfer_leader(NodeId(2));
    let restart = |group: &mut Group| {
        (0..2).for_each(|at| group.restart(at));
        group.members[1].raft.campaign();
    };
    for elect in [transfer, restart] {
        let mut group = pair();
        group.sync_ticks = 1;
        elect(&mut group);
        assert_second_is_elected_without_a_grant(&mut group);
    }
}

#[test]
fn distant_voter_is_not_excluded_after_a_restart_of_both() {
    let mut group = pair();
    group.distances.insert(0, 1);
    (0..2).for_each(|at| group.restart(at));
    group.members[1].raft.campaign();
    assert_second_is_elected_without_a_grant(&mut group);
}

/// Followers exchange no messages, so none learns that another is back after a rolling restart.
#[test]
fn transfer_excludes_no_distant_followers_that_were_once_down() {
    let mut group = Group::start(&conf(&[1, 2, 3, 4], &[]), 0);
    group.distances = [(2, 1), (3, 1)].into();
    group.members[1].raft.report_down(NodeId(3));
    group.members[1].raft.report_down(NodeId(4));
    group.run(5);

    group.members[0].raft.transfer_leader(NodeId(2));
    assert_second_is_elected_without_a_grant(&mut group);
}

#[test]
fn former_leader_that_responds_in_the_campaign_is_not_excluded() {
    let mut group = pair();
    group.sync_ticks = 1;
    group.restart(0);
    group.members[1].raft.report_down(NodeId(1));
    assert_second_is_elected_without_a_grant(&mut group);
}

#[test]
fn new_leader_does_not_wait_for_voters_that_were_reported_down() {
    for voters in [&[1, 2][..], &[1, 2, 3, 4]] {
        let mut group = Group::start(&conf(voters, &[]), 0);
        let half = voters.len() / 2;
        group.down.extend(0..half);
        for survivor in &mut group.members[half..] {
            voters[..half].iter().for_each(|id| survivor.raft.report_down(NodeId(*id)));
        }

        group.run(1);
        assert!(group.record.grant.is_some(), "{voters:?}");
    }
}

#[test]
fn new_leader_does_not_wait_for_the_leader_that_timed_out() {
    let mut group = pair();
    group.down.insert(0);
    for _ in 0..20 {
        group.run(1);
        assert_eq!(group.record.grant.is_some(), group.leader().is_some());
    }
    assert_eq!(group.leader(), Some(1));
}

/// Neither has evidence about the other, so the winner waits while the other can still depose it.
#[test]
fn members_that_restart_in_a_partition_settle_on_one_leader() {
    for latency in [0, 1, 5, 6, 20, 100] {
        for head_start in 0..20 {
            let mut group = Group::start(&conf(&[1, 2], &[]), latency);
            group.distances.insert(0, 1_000_000);
            group.down.insert(1);
            group.restart(0);
            group.run(head_start);
            group.restart(1);

            group.run(60 + 20 * latency);
            assert!(group.commits(), "{head_start} ticks apart at {latency}");
        }
    }
}

#[test]
fn member_that_missed_only_reads_takes_over() {
    let mut group = pair();
    group.down.insert(1);
    group.run(200);
    group.members[0].raft.read_index(Bytes::from("before")).unwrap();
    group.run(1);
    assert_eq!(group.members[0].reads.len(), 1);

    group.down = [0].into();
    group.run(20);
    assert!(group.commits());

    group.down = [1].into();
    group.members[0].raft.read_index(Bytes::from("deposed")).unwrap();
    group.run(50);
    assert_eq!(group.members[0].reads.len(), 1);
}

#[test]
fn leader_reports_an_exclusion_until_its_release_is_stored() {
    let mut group = alone();
    group.latency = 5;
    group.down.clear();
    group.run(5);
    let lag = group.members[0].raft.follower_lag();
    assert_eq!((lag.lagging, lag.excluded), (vec![], vec![NodeId(2)]));

    group.run(10);
    assert_eq!(group.members[0].raft.follower_lag().excluded, []);
}

#[test]
fn half_removes_only_the_other_half() {
    let removal = |id| encode_conf_change(ConfChangeKind::Remove, id);
    let mut group = alone();
    assert_eq!(group.members[0].raft.propose_conf_change(removal(1)), Err(ProposalDropped::Needed));
    group.members[0].raft.propose_conf_change(removal(2)).unwrap();
    group.run(1);
    assert_eq!(group.members[0].app.conf, conf(&[1], &[]));

    // The follower fails just after the proposal.
    let mut group = pair();
    group.members[0].raft.propose_conf_change(removal(1)).unwrap();
    group.down.insert(1);
    group.run(100);
    assert_eq!(group.members[0].app.conf, conf(&[1, 2], &[]));
    group.down.clear();
    group.run(50);
    assert_eq!(group.leader(), Some(1));
}

#[test]
fn emptied_member_elects_only_one_that_has_missed_nothing() {
    for (mut group, leader) in [(alone(), None), (pair(), Some(1))] {
        group.members[0] = Member::new(config(1), conf(&[1, 2], &[]));
        group.restart(1);
        group.run(200);
        assert_eq!(group.leader(), leader);
        assert_eq!(
            group.members[0].disk.entries == group.members[1].disk.entries,
            leader.is_some()
        );
    }
}

#[test]
fn majority_of_old_copies_elects_no_leader() {
    let mut group = alone();
    group.run(100);
    group.members[0].disk = group.members[1].disk.clone();
    (0..2).for_each(|at| group.restart(at));
    group.run(200);
    assert_eq!(group.leader(), None);
}

#[test]
fn tombstone_stops_a_half_but_no_majority() {
    let mut group = alone();
    group.record = WitnessRecord::tombstone();
    group.run(10);
    assert!(!group.commits());

    group.down.clear();
    group.run(50);
    assert!(group.commits());
}

#[test]
fn reads_stop_waiting_for_a_slow_witness() {
    for (latency, is_granted) in [(2, false), (20, true)] {
        let mut group = Group::start(&conf(&[1, 2], &[]), latency);
        group.down.insert(1);
        for _ in 0..20 {
            group.members[0].raft.read_index(Bytes::new()).unwrap();
            group.run(10);
        }
        assert_eq!(group.members[0].reads.len(), 20);
        assert_eq!(group.record.grant.is_some(), is_granted);
    }
}
