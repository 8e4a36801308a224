//! Members that lack disk space. `scripts/full_disk.txt` has the messages.

use bytes::Bytes;
use quoin_raft::{Index, NodeId};

use crate::group::Group;
use crate::harness::conf;

fn last_index(group: &Group, at: usize) -> Index {
    group.members[at].raft.last_entry().index
}

/// Fills the disk of the follower `at`, and uses up the one entry that it still gets.
fn fill(group: &mut Group, at: usize) {
    group.members[at].raft.set_lacks_space(true);
    group.run(1);
    assert!(group.commits());
}

#[test]
fn full_follower_of_an_idle_group_gets_one_entry() {
    let mut group = Group::start(&conf(&[1, 2, 3], &[]), 0);
    group.run(5);
    let before = last_index(&group, 2);

    group.members[2].raft.set_lacks_space(true);
    group.run(50);
    assert_eq!([0, 2].map(|at| last_index(&group, at)), [before + 1; 2]);
    assert_eq!(group.members[2].raft.commit(), before + 1);
}

#[test]
fn full_leader_of_an_idle_group_gets_one_entry_from_its_successor() {
    let mut group = Group::start(&conf(&[1, 2, 3], &[]), 0);
    group.run(5);
    let before = last_index(&group, 0);

    group.members[0].raft.set_lacks_space(true);
    group.run(50);
    assert_ne!(group.leader(), Some(0));
    assert!(group.members[0].raft.commit() > before);
}

#[test]
fn witness_stands_in_for_the_full_member_of_a_pair() {
    let mut group = Group::start(&conf(&[1, 2], &[]), 0);
    fill(&mut group, 1);
    let before = last_index(&group, 1);

    assert!(group.commits());
    assert_eq!(last_index(&group, 1), before);
    assert_eq!(group.members[0].raft.full_voter(), NodeId::NONE);
}

#[test]
fn full_member_of_a_pair_is_needed_while_the_witness_is_silent() {
    const SILENT_TICKS: u64 = 300;
    let mut group = Group::start(&conf(&[1, 2], &[]), 0);
    fill(&mut group, 1);
    group.latency = SILENT_TICKS;
    group.members[0].raft.propose(vec![Bytes::from("x")]).unwrap();
    group.run(100);

    // The verdict does not flap.
    for _ in 0..100 {
        group.run(1);
        assert_eq!(group.members[1].raft.full_voter(), NodeId(2));
    }
    assert_eq!(group.members[0].raft.commit(), last_index(&group, 0));

    group.latency = 0;
    group.run(3 * SILENT_TICKS);
    assert_eq!(group.members[1].raft.full_voter(), NodeId::NONE);
}

#[test]
fn full_follower_gets_offered_entries_only_if_they_are_few() {
    let mut group = Group::start(&conf(&[1, 2, 3], &[]), 0);
    fill(&mut group, 2);
    let before = last_index(&group, 2);
    group.members[0].raft.propose(vec![Bytes::from(vec![0; 100]); 4]).unwrap();
    let offered = before + 3;

    for (bytes_max, expected) in [(250, before), (1000, offered)] {
        group.members[0].raft.offer_entries(offered, bytes_max);
        group.run(5);
        assert_eq!(last_index(&group, 2), expected);
    }
}

/// The leader changes after the follower has begun to sit out, so the new one has no match index.
#[test]
fn new_leader_offers_the_entries_that_the_full_follower_lacks() {
    let mut group = Group::start(&conf(&[1, 2, 3], &[]), 0);
    group.members[0].raft.propose(vec![Bytes::from(vec![0; 1000]); 4]).unwrap();
    group.run(5);
    fill(&mut group, 2);
    assert!(group.commits());
    group.members[0].raft.transfer_leader(NodeId(2));
    group.run(5);
    assert_eq!(group.leader(), Some(1));

    assert!(group.commits());
    let offered = last_index(&group, 1);
    assert!(group.commits());
    assert!(last_index(&group, 2) < offered);

    for _ in 0..2 {
        group.members[1].raft.offer_entries(offered, 1000);
        group.run(5);
    }
    assert_eq!(last_index(&group, 2), offered);
}
