//! Tests the refreshes of a member that has no leader.

use super::*;

fn leaderless(leaderless_ms: u64) -> RefreshInputs {
    RefreshInputs { leaderless_ms, store_bytes: 1 << 30, ..behind() }
}

#[test]
fn lost_quorum_ends_the_cooldown_but_an_election_does_not() {
    let mut policy = RefreshPolicy::new(TEN_MINUTES, None);
    policy.refreshed(&behind(), 0, 20_000, 20_000, REWRITTEN);
    assert_eq!(policy.decide(21_000, &leaderless(1_000)), RefreshAction::Keep);
    assert_eq!(policy.decide(22_000, &leaderless(2_000)), RefreshAction::Refresh);

    let applied = AppliedEntry { index: 5, term: 1 };
    let current = RefreshInputs { applied, ..leaderless(2_000) };
    assert_eq!(policy.decide(22_000, &current), RefreshAction::Keep);
}

/// The file is stale at each poll, because a leader has returned for a moment.
#[test]
fn flapping_leader_causes_few_refreshes() {
    for (busy_ms, written_bytes, expected) in [(1, 0, 60), (5_000, 0, 6), (1, 250_000_000, 6)] {
        let mut policy = RefreshPolicy::new(2 * TEN_MINUTES, None);
        let outcome = Refreshed { file_bytes: 1 << 30, written_bytes, compact_bytes: 1 << 30 };
        let facts = leaderless(2_000);

        let mut refreshes = 0;
        for now in (0..TEN_MINUTES).step_by(1000) {
            if policy.decide(now, &facts) == RefreshAction::Refresh {
                policy.refreshed(&facts, now, now + busy_ms, busy_ms, outcome);
                refreshes += 1;
            }
        }
        assert_eq!(refreshes, expected, "{busy_ms} ms, {written_bytes} bytes");
    }
}

#[test]
fn failed_refresh_is_not_repeated_at_once() {
    let mut policy = RefreshPolicy::new(TEN_MINUTES, None);
    policy.failed(RefreshAction::Refresh, 0, 0);
    assert_eq!(policy.decide(29_000, &leaderless(29_000)), RefreshAction::Keep);
    assert_eq!(policy.decide(30_000, &leaderless(30_000)), RefreshAction::Refresh);
}
