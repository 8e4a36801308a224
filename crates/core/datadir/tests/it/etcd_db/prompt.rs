//! Tests the refreshes that follow a write at once.

use super::*;
use quoin_store::AppliedEntry;

const HOUR: u64 = 6 * TEN_MINUTES;

fn light(store_bytes: u64) -> RefreshInputs {
    RefreshInputs { recent_entries: 10, store_bytes, ..behind() }
}

/// Polls each second for a day, and returns the times of the refreshes.
fn refresh_times(facts: &RefreshInputs, busy_ms: u64, written_bytes: u64) -> Vec<u64> {
    let mut policy = RefreshPolicy::new(TEN_MINUTES, None);
    let outcome = Refreshed { file_bytes: 1 << 40, written_bytes, compact_bytes: 1 << 40 };
    let mut facts = *facts;
    let mut times = Vec::new();
    for now in (0..24 * HOUR).step_by(1000) {
        facts.applied.index += facts.recent_entries;
        if policy.decide(now, &facts) == RefreshAction::Refresh {
            policy.refreshed(&facts, now, now + busy_ms, busy_ms, outcome);
            times.push(now);
        }
    }
    times
}

#[test]
fn cheap_refresh_follows_each_light_write() {
    assert_eq!(refresh_times(&light(0), 2, 30_000).len() as u64, 24 * HOUR / 1000);

    let applied = AppliedEntry { index: 5, term: 1 };
    let current = RefreshInputs { applied, recent_entries: 0, ..light(0) };
    assert!(refresh_times(&current, 2, 30_000).is_empty());
}

/// A refresh costs the device more than etcd's commit of one entry.
#[test]
fn steady_writes_share_a_refresh() {
    for (recent_entries, gap_ms) in [(0, 40_000), (1, 8_000), (5, 2_000)] {
        let times = refresh_times(&RefreshInputs { recent_entries, ..light(0) }, 2, 30_000);
        assert_eq!(times[..4], [0, 1_000, 2_000, 3_000], "a quiet member has saved up");

        let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        assert_eq!(gaps.max(), Some(gap_ms));
        let entries = recent_entries * 24 * HOUR / 1000;
        assert!(times.len() as u64 <= entries / 10 + 24 * HOUR / 40_000 + 4, "{}", times.len());
    }
}

/// A script makes a few writes, and then copies the file.
#[test]
fn last_write_gets_its_refresh_without_credit() {
    let mut policy = RefreshPolicy::new(TEN_MINUTES, None);
    for now_ms in [0, 1_000, 2_000, 3_000] {
        policy.refreshed(&light(0), now_ms, now_ms, 0, Refreshed { written_bytes: 1, ..REWRITTEN });
    }

    let decide = |quiet_ms| policy.decide(9_000, &RefreshInputs { quiet_ms, ..light(0) });
    assert_eq!([4_999, 5_000].map(decide), [RefreshAction::Keep, RefreshAction::Refresh]);
}

#[test]
fn prompt_refreshes_keep_to_their_budget_of_time_and_bytes() {
    for (busy_ms, written_bytes) in [(50, 0), (0, 2_500_000)] {
        let times = refresh_times(&light(0), busy_ms, written_bytes);
        assert_eq!(times[30], 30_000, "a quiet member has saved up");

        let late: Vec<u64> = times.into_iter().filter(|time| *time > HOUR).collect();
        assert!(late.windows(2).all(|pair| pair[1] - pair[0] == 25_000), "{late:?}");
    }
}

#[test]
fn heavy_load_and_large_stores_keep_to_the_schedule() {
    assert!(refresh_times(&behind(), 2, 30_000).len() < 150);

    let large = refresh_times(&light(1 << 30), 5_000, 30_000);
    assert_eq!(large[0], 10_000);
    assert!(large.len() < 160, "{}", large.len());
}

#[test]
fn large_rewrite_delays_prompt_refreshes_only_once() {
    let mut policy = RefreshPolicy::new(TEN_MINUTES, None);
    policy.refreshed(&light(0), 0, 20_000, 20_000, REWRITTEN);
    assert_eq!(policy.decide(500_000, &light(0)), RefreshAction::Keep);

    let appended = Refreshed { written_bytes: 4096, ..REWRITTEN };
    policy.refreshed(&light(0), TEN_MINUTES, TEN_MINUTES, 0, appended);
    assert_eq!(policy.decide(TEN_MINUTES + 1000, &light(0)), RefreshAction::Refresh);
}
