//! A read replica that loses its leader or its log.

use quoin_raft::NodeId;

use crate::group::Group;
use crate::harness::conf;

#[test]
fn replica_notices_a_lost_leader() {
    let mut group = Group::start(&conf(&[1, 2, 3], &[4]), 0);
    group.members[3].raft.set_replica(true);
    group.run(50);
    assert_eq!(group.members[3].raft.leader(), NodeId(1));

    group.down.extend([0, 1]);
    group.run(40);
    assert_eq!(group.members[3].raft.leader(), NodeId::NONE);
}

/// A replica that was forced into a new cluster is a voter with a replica's ID.
#[test]
fn only_a_learner_is_refilled_without_an_election() {
    let members = conf(&[1, 2, 3], &[4]);
    for (at, keeps_term) in [(3, true), (2, false)] {
        let mut group = Group::start(&members, 0);
        assert!(group.commits());
        let term = group.members[0].raft.term();

        group.members[at].lose_disk(conf(&[], &[]));
        group.members[at].raft.set_replica(true);
        group.run(100);
        assert!(!group.members[at].raft.is_refilling());
        assert_eq!(group.members[at].app.hash, group.members[0].app.hash);
        assert_eq!(group.members[0].raft.term() == term, keeps_term);
    }
}
