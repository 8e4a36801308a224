//! Members whose syncs take about as long as the election timeout, or never complete.

use bytes::Bytes;

use crate::group::Group;
use crate::harness::{conf, config};

/// The health model counts a voter whose syncs take less than an election timeout.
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

#[test]
fn probe_shows_a_slow_disk_without_a_proposal() {
    const IDLE_TICKS: u64 = 50;
    let mut group = Group::start(&conf(&[1, 2, 3], &[]), 0);
    let mut latency_after = |sync_ticks| {
        group.sync_ticks = sync_ticks;
        for _ in 0..2 * IDLE_TICKS {
            group.members[1].raft.probe_disk_if_idle(IDLE_TICKS);
            group.run(1);
        }
        group.members[1].raft.disk_latency_ticks()
    };
    assert_eq!([0, 15, 0].map(&mut latency_after), [0, 15, 0]);
}
