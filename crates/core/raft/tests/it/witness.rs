//! Elections, exclusion and removal with a witness.

use bytes::Bytes;
use quoin_raft::{ConfChangeKind, ConfState, NodeId, ProposalDropped, WitnessRecord};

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

/// Returns a group whose leader has appended `change` but gets no grant to commit it, because the
/// members at `down` have just failed and the witness is read-only.
fn with_pending_change(conf: &ConfState, down: &[usize], change: (ConfChangeKind, u64)) -> Group {
    let mut group = Group::start(conf, 0);
    group.is_witness_read_only = true;
    group.down.extend(down);
    group.members[0].raft.propose_conf_change(encode_conf_change(change.0, change.1)).unwrap();
    group.run(10);
    group
}

/// Waits until the leader has stepped down, and then gives its half time for an election.
fn repair_witness_after_step_down(group: &mut Group) {
    group.run(100);
    assert_eq!(group.leader(), None);
    group.is_witness_read_only = false;
    group.run(100);
}

/// Returns whether the member at `at` confirms a new read.
fn confirms_read(group: &mut Group, at: usize) -> bool {
    let before = group.members[at].reads.len();
    group.members[at].raft.read_index(Bytes::new()).unwrap();
    group.run(5);
    group.members[at].reads.len() > before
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
fn half_completes_a_pending_change_that_allows_no_disjoint_quorum() {
    let changes = [
        ((ConfChangeKind::Remove, 2), conf(&[1], &[3])),
        ((ConfChangeKind::Update, 1), conf(&[1, 2], &[3])),
        ((ConfChangeKind::Remove, 3), conf(&[1, 2], &[])),
        ((ConfChangeKind::AddLearner, 4), conf(&[1, 2], &[3, 4])),
    ];
    for (change, changed) in changes {
        let mut group = with_pending_change(&conf(&[1, 2], &[3]), &[1, 3], change);
        assert!(confirms_read(&mut group, 0), "{change:?}");

        repair_witness_after_step_down(&mut group);
        assert_eq!(group.members[0].app.conf, changed);
        assert!(group.commits() && confirms_read(&mut group, 0), "{change:?}");
    }
}

/// The other voter may have committed the change, and be in a quorum without the first.
#[test]
fn pending_promotion_witness_change_or_own_removal_needs_a_majority() {
    let witness_change = (ConfChangeKind::Update, 0);
    for change in [(ConfChangeKind::AddVoter, 3), witness_change, (ConfChangeKind::Remove, 1)] {
        let mut group = with_pending_change(&conf(&[1, 2], &[3]), &[1], change);
        assert!(!confirms_read(&mut group, 0), "{change:?}");

        let record = group.record.clone();
        repair_witness_after_step_down(&mut group);
        assert_eq!((group.leader(), &group.record), (None, &record), "{change:?}");

        group.down.clear();
        group.run(100);
        assert!(group.commits(), "{change:?}");
    }
}

#[test]
fn pending_removal_stops_only_a_half_with_the_removed_voter() {
    for (removed, may_decide) in [(2, false), (3, true)] {
        let change = (ConfChangeKind::Remove, removed);
        let mut group = with_pending_change(&conf(&[1, 2, 3, 4], &[]), &[2, 3], change);
        assert_eq!(confirms_read(&mut group, 0), may_decide);

        let record = group.record.clone();
        repair_witness_after_step_down(&mut group);
        assert_eq!(group.record != record, may_decide);
        assert_eq!(group.commits(), may_decide);
    }
}

#[test]
fn granted_half_confirms_no_read_before_its_own_removal() {
    let mut group = with_pending_change(&conf(&[1, 2], &[]), &[1], (ConfChangeKind::Remove, 1));
    group.is_witness_read_only = false;
    group.run(20);
    assert!(group.record.grant.is_some());
    assert!(!confirms_read(&mut group, 0));
}

/// Both have the removal, so each is a half that could ask for the witness's vote.
#[test]
fn removal_on_both_sides_of_a_partition_elects_the_remaining_voter() {
    let mut group = pair();
    group.distances.insert(0, 1);
    let removal = encode_conf_change(ConfChangeKind::Remove, 1);
    group.members[0].raft.propose_conf_change(removal).unwrap();
    group.run(1);
    group.distances.insert(0, 1_000_000);
    group.run(1);
    assert_eq!(group.members[0].disk.entries, group.members[1].disk.entries);

    (0..2).for_each(|at| group.restart(at));
    group.run(100);
    assert_eq!(group.leader(), Some(1));
    assert_eq!(group.members[1].app.conf, conf(&[2], &[]));
    assert!(group.commits());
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
