use std::time::Duration;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// Runs a schedule for `checks` checks, adding ten revisions before each. Returns the minute and
/// revision of each compaction.
fn run(mode: AutoCompaction, checks: u32) -> Vec<(u64, i64)> {
    let mut schedule = CompactionSchedule::new(mode).expect("compaction is enabled");
    let mut now = Duration::ZERO;
    let mut revision = 1;
    let mut compactions = Vec::new();

    for _ in 0..checks {
        schedule.sample(revision);
        now += schedule.check_interval();
        revision += 10;
        if let Some(due) = schedule.due(now, revision) {
            schedule.compacted(now, due);
            compactions.push((now.as_secs() / 60, due));
        }
    }
    compactions
}

#[test]
fn disabled_mode_has_no_schedule() {
    assert!(CompactionSchedule::new(AutoCompaction::Off).is_none());
}

#[test]
fn short_retention_is_the_interval() {
    // The revision is sampled every minute, so the oldest sample is ten minutes old.
    let found = run(AutoCompaction::Periodic(10 * MINUTE), 35);
    assert_eq!(found, [(10, 1), (20, 91), (30, 191)]);
}

#[test]
fn long_retention_compacts_hourly() {
    // The revision is sampled every six minutes, and nothing is compacted for three hours.
    let found = run(AutoCompaction::Periodic(180 * MINUTE), 52);
    assert_eq!(found, [(180, 1), (240, 91), (300, 191)]);
}

#[test]
fn idle_store_is_compacted_once() {
    let mut schedule = CompactionSchedule::new(AutoCompaction::Periodic(10 * MINUTE)).unwrap();
    let mut compactions = 0;
    for check in 1..100 {
        schedule.sample(7);
        let now = check * MINUTE;
        if let Some(revision) = schedule.due(now, 7) {
            schedule.compacted(now, revision);
            compactions += 1;
        }
    }
    assert_eq!(compactions, 1);
}

#[test]
fn failed_compaction_is_retried_at_the_next_check() {
    let mut schedule = CompactionSchedule::new(AutoCompaction::Periodic(10 * MINUTE)).unwrap();
    schedule.sample(5);
    assert_eq!(schedule.due(9 * MINUTE, 5), None);
    assert_eq!(schedule.due(10 * MINUTE, 5), Some(5));
    assert_eq!(schedule.due(11 * MINUTE, 5), Some(5));
}

#[test]
fn revision_mode_keeps_the_latest_revisions() {
    let found = run(AutoCompaction::Revisions(25), 4);
    assert_eq!(found, [(15, 6), (20, 16)]);
    assert!(run(AutoCompaction::Revisions(1000), 10).is_empty());
}

#[test]
fn tiny_retention_does_not_busy_loop() {
    let schedule =
        CompactionSchedule::new(AutoCompaction::Periodic(Duration::from_nanos(3))).unwrap();
    assert_eq!(schedule.check_interval(), Duration::from_millis(1));
}
