//! Members whose syncs take about as long as the election timeout, or never complete.

use bytes::Bytes;

use crate::group::Group;
use crate::harness::{conf, config};

/// The health model counts a voter whose syncs take less than 1.5 election timeouts.
#[test]
fn voters_that_count_as_healthy_elect_a_leader() {
    let timeout = u64::from(config(1).election_ticks);
    for voters in 2..=5 {
        for sync_ticks in 0..timeout * 3 / 2 {
            let mut group = Group::start(&conf(&Vec::from_iter(1..=voters), &[]), 0);
            group.sync_ticks = sync_ticks;
            group.down.extend(0..voters as usize / 2);

            group.run(20 * timeout);
            assert!(group.commits(), "{voters} voters, {sync_ticks} ticks per sync");
        }
    }
}

/// The leader sends an append after each heartbeat response, and reads cause many heartbeats.
#[test]
fn hung_follower_queues_one_acknowledgment_for_repeated_appends() {
    let mut group = Group::start(&conf(&[1, 2, 3], &[]), 0);
    group.sync_ticks = 1000;
    group.members[0].raft.propose(vec![Bytes::from("x")]).unwrap();
    group.run(50);

    let queued = group.members[1].writes.iter().flat_map(|ready| &ready.messages_after_sync);
    assert_eq!(queued.count(), 1);
}
