//! Elections between members whose syncs take about as long as the election timeout.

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
