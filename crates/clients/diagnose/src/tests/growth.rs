//! Tests the forecast of a full quota, and the advice to compact.

use super::*;

const QUOTA_MB: u64 = 2000;
const NEVER_COMPACTED: &str = "etcd_debugging_mvcc_compact_revision 0\n";
const NEW_KEYS: &str = "# Each put adds a key.\n";

/// Returns the text of the diagnosis of a member that has grown to `used_mb` in two seconds, with
/// `puts` puts. `seen` has its other metrics.
fn grown(used_mb: u64, rate_kb: u64, puts: u64, seen: &str) -> String {
    let page = |bytes: u64, puts: u64| {
        let used = format!("etcd_mvcc_db_total_size_in_use_in_bytes {bytes}");
        let keys = if seen.contains(NEW_KEYS) { puts } else { 0 };
        let counts = format!("etcd_mvcc_put_total {puts}\netcd_debugging_mvcc_keys_total {keys}");
        metrics(&format!("{used}\n{counts}\n{seen}"))
    };
    let bytes = used_mb * 1_000_000;
    let mut observed = healthy();
    status(&mut observed, 1).db_bytes = bytes;
    status(&mut observed, 1).db_used_bytes = bytes;
    status(&mut observed, 1).quota_bytes = QUOTA_MB * 1_000_000;

    let member = &mut observed.members[1];
    member.before = page(bytes - 2 * rate_kb * 1000, 0);
    member.before_time = NOW;
    member.metrics = page(bytes, puts);
    member.metrics_time = NOW + 2.0;
    Diagnosis::new(observed).to_string()
}

fn warns(used_mb: u64, rate_kb: u64, seen: &str) -> bool {
    grown(used_mb, rate_kb, 100, seen).contains("the quota will be full within the hour (warning)")
}

/// Returns the metrics of a member that was compacted `times` times, once in `interval_s`, and last
/// `ago_s` seconds ago.
fn compacted(times: u64, interval_s: u64, ago_s: u64) -> String {
    let last = NOW as u64 - ago_s;
    format!(
        "process_start_time_seconds {}\n\
         etcd_debugging_mvcc_db_compaction_last {}\n\
         etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count {times}\n",
        last - times * interval_s,
        last * times.min(1),
    )
}

#[test]
fn store_without_compactions_is_reported_an_hour_ahead() {
    let text = grown(500, 20_000, 100, NEVER_COMPACTED);
    let expected = "m2 grows by 20 MB per second, which fills the quota in 75 seconds";
    assert!(text.contains(expected), "{text}");

    assert!(warns(200, 510, NEVER_COMPACTED));
    assert!(!warns(200, 490, NEVER_COMPACTED));
    assert!(grown(200, 700, 1, NEVER_COMPACTED).contains("no problems"), "one large write");
    assert!(grown(200, 1000, 2, NEVER_COMPACTED).contains("within the hour"), "one per second");
}

#[test]
fn steady_store_is_not_reported_between_compactions() {
    // It grows from 300 MB to 1,400 MB, and is compacted every 275 seconds.
    for ago_s in (0..=275).step_by(25) {
        assert!(!warns(300 + 4 * ago_s, 4000, &compacted(20, 275, ago_s)), "{ago_s}");
    }
    assert!(!warns(10, 1000, &compacted(3, 10, 5)), "a new load under a short retention");
}

#[test]
fn store_that_outgrows_its_compactions_is_reported() {
    assert!(warns(510, 1000, &(compacted(20, 300, 10) + NEW_KEYS)), "which no compaction frees");
    assert!(warns(750, 20_000, &compacted(20, 300, 30)), "a burst on top of a steady load");
    assert!(warns(100, 2000, &compacted(1, 86_400, 5)), "after one manual compaction");
}

#[test]
fn without_an_interval_only_an_overdue_compaction_is_reported() {
    assert!(!warns(600, 2000, &compacted(0, 0, 290)));
    assert!(warns(600, 2000, &compacted(0, 0, 710)));
    assert!(!warns(600, 2000, ""), "etcd 3.4 reports no time");
}

#[test]
fn every_advice_to_compact_says_that_it_ends_undo() {
    let faults: [fn(&mut Observed); 3] = [
        |it| status(it, 1).db_bytes = 1_900_000_000,
        |it| status(it, 1).revision = 200_000,
        |it| budget(it, 1_000_000, 0, false),
    ];
    for fault in faults {
        let mut observed = healthy();
        fault(&mut observed);
        let text = Diagnosis::new(observed).to_string();
        let step = text.lines().find(|line| line.contains("etcdctl compaction "));
        assert!(step.is_some_and(|step| step.contains("`undo` cannot restore")), "{text}");
    }
}
