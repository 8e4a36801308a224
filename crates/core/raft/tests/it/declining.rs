//! A voter that declines to lead.

use quoin_raft::NodeId;

use crate::group::Group;
use crate::harness::conf;

/// Enough for the other voters to elect a leader, and for the last resort after that.
const TICKS: u64 = 100;

fn group() -> Group {
    let mut group = Group::start(&conf(&[1, 2, 3], &[]), 0);
    group.members[2].raft.set_declines_to_lead(true);
    group
}

#[test]
fn it_votes_for_another_voter_after_the_leader_has_failed() {
    let mut group = group();
    group.down.insert(0);
    group.members[2].raft.report_down(NodeId(1));
    group.run(TICKS);
    assert_eq!(group.leader(), Some(1));
    assert!(group.commits());
}

#[test]
fn it_ignores_a_transfer() {
    let mut group = group();
    group.members[0].raft.transfer_leader(NodeId(3));
    group.run(TICKS);
    assert_eq!(group.leader(), Some(0));
}

#[test]
fn it_leads_if_only_it_has_the_committed_entries() {
    let mut group = group();
    group.down.insert(1);
    assert!(group.commits());

    group.down = [0].into();
    group.run(TICKS);
    assert_eq!(group.leader(), Some(2));
}

#[test]
fn leader_with_a_full_disk_tries_the_other_voter() {
    for (declining, willing) in [(1, 2), (2, 1)] {
        let mut group = Group::start(&conf(&[1, 2, 3], &[]), 0);
        group.members[declining].raft.set_declines_to_lead(true);
        assert!(group.commits());

        group.members[0].raft.set_lacks_space(true);
        group.run(TICKS);
        assert_eq!(group.leader(), Some(willing));
    }
}
