//! Injects each fault into an otherwise healthy observation, and checks the findings and their
//! order.

use std::collections::BTreeMap;

use super::*;

mod growth;
mod verdict;

const NOW: f64 = 1_800_000_000.0;
const DAY: u64 = 24 * 3600;

/// Returns the metrics of a healthy member, overridden by the samples in `seen`.
fn metrics(seen: &str) -> ScrapedMetrics {
    let healthy = "quoin_build_info{version=\"1\"} 1\n\
        process_start_time_seconds 1799990000\n\
        etcd_server_leader_changes_seen_total 1\n\
        etcd_debugging_mvcc_slow_watcher_total 0\n\
        etcd_debugging_mvcc_compact_revision 900\n\
        etcd_server_slow_apply_total 0\n\
        etcd_disk_wal_fsync_duration_seconds_sum 0\n\
        etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.064\"} 100\n\
        etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.256\"} 100\n\
        etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 100\n\
        grpc_server_handled_total{grpc_code=\"OK\",grpc_type=\"unary\"} 100\n";
    ScrapedMetrics::read(&format!("{healthy}{seen}"))
}

fn member(id: u64) -> ObservedMember {
    let status = ObservedStatus {
        version: "3.7.1".to_owned(),
        member_id: id,
        leader: 1,
        revision: 1000,
        applied_index: 50_000,
        db_bytes: 1_000_000,
        db_used_bytes: 1_000_000,
        quota_bytes: 2_000_000_000,
        ..ObservedStatus::default()
    };
    ObservedMember {
        id,
        name: format!("m{id}"),
        endpoint: format!("10.0.0.{id}:2379"),
        takes_connections: true,
        status: Some(status),
        before: metrics(""),
        metrics: metrics(""),
        round_trips_ms: vec![1.0; 10],
        reads_ms: vec![3.0; 3],
        clock: Some(ClockOffset { low_s: -0.9, high_s: 0.2 }),
        certificates: vec![certificate("m", 90)],
        ..ObservedMember::default()
    }
}

fn certificate(holder: &str, days: i64) -> CertificateValidity {
    let ends = (NOW as u64).saturating_add_signed(days * DAY as i64);
    CertificateValidity { holder: holder.to_owned(), begins: 0, ends }
}

fn healthy() -> Observed {
    Observed {
        time: NOW,
        members: (1..=3).map(member).collect(),
        keys: Some(120),
        leases: Some(3),
        writes: Some(WriteStats::default()),
        values: Some(ValueStats::default()),
        ..Observed::default()
    }
}

fn status(observed: &mut Observed, index: usize) -> &mut ObservedStatus {
    observed.members[index].status.as_mut().unwrap()
}

/// Marks a member as not responding. `linked` is 1 if its peers still report a connection to it,
/// and 0 otherwise.
fn down(observed: &mut Observed, index: usize, takes_connections: bool, linked: u64) {
    let gone = &mut observed.members[index];
    (gone.status, gone.takes_connections) = (None, takes_connections);
    gone.failure = "connection refused".to_owned();
    let id = gone.id;
    let seen = format!("etcd_network_active_peers{{Local=\"f\",Remote=\"{id:x}\"}} {linked}\n");
    for other in observed.members.iter_mut().filter(|member| member.id != id) {
        other.metrics = metrics(&seen);
    }
}

/// Applies `fault` to a healthy observation, and asserts the kinds and order of the findings.
#[track_caller]
fn check(fault: impl FnOnce(&mut Observed), expected: &[FindingKind]) -> Diagnosis {
    let mut observed = healthy();
    observed.target.settings.push(TargetSetting::flag("context", "c"));
    fault(&mut observed);
    let diagnosis = Diagnosis::new(observed);
    let text = diagnosis.to_string();
    assert!(!text.replace("etcdctl --context=c ", "").contains("etcdctl "), "no target: {text}");

    let found: Vec<FindingKind> = diagnosis.findings().iter().map(|finding| finding.kind).collect();
    assert_eq!(found, expected, "{diagnosis}");
    diagnosis
}

/// Like `check`, with the fault given as metric samples of the second member.
#[track_caller]
fn check_metrics(seen: &str, expected: &[FindingKind]) {
    check(|observed| observed.members[1].metrics = metrics(seen), expected);
}

#[test]
fn etcd_near_a_limit_of_quoin_is_reported() {
    let started = "grpc_server_started_total{a=\"b\"} 200000\n";
    let handled = format!("{started}grpc_server_handled_total{{a=\"b\"}} 199000\n");
    for (page, expected) in [
        ("process_open_fds 60000\n", &[FindingKind::MigrationLimit][..]),
        ("etcd_debugging_mvcc_watcher_total 120000\n", &[FindingKind::MigrationLimit]),
        (started, &[FindingKind::MigrationLimit]),
        (&handled, &[]),
    ] {
        let as_etcd = |observed: &mut Observed| {
            status(observed, 1).quoin_version.clear();
            observed.members[1].metrics = ScrapedMetrics::read(page);
        };
        check(as_etcd, expected);
    }
}

#[test]
fn single_voter_is_reported_unless_it_was_founded_alone() {
    for (history, expected) in [("1-7", &[FindingKind::OneVoter][..]), ("0-7", &[]), ("x-x", &[])] {
        let alone = |observed: &mut Observed| {
            observed.members.truncate(1);
            observed.members[0].metrics =
                metrics(&format!("quoin_history_revision{{history=\"{history}\"}} 1\n"));
        };
        check(alone, expected);
    }
}

#[test]
fn healthy_cluster_has_no_findings() {
    let diagnosis = check(|it| status(it, 0).has_backup = true, &[]);
    assert!(diagnosis.is_healthy());
    let expected = "3 of 3 members responding, 120 keys, 1.0 MB of 2.0 GB\nno problems found\n";
    assert_eq!(diagnosis.to_string(), expected);
    assert_eq!(diagnosis.json(), r#"{"healthy":true,"findings":[],"gaps":[]}"#);
}

/// Members before etcd 3.6, and members whose metrics are unreadable, report less data.
#[test]
fn missing_data_causes_no_findings() {
    check(
        |observed| {
            for member in &mut observed.members {
                let reported = ObservedStatus { leader: 1, ..ObservedStatus::default() };
                *member = ObservedMember {
                    id: member.id,
                    name: "m".to_owned(),
                    ..ObservedMember::default()
                };
                member.status = Some(reported);
            }
            (observed.keys, observed.leases) = (None, None);
            (observed.writes, observed.values) = (None, None);
        },
        &[],
    );
}

#[test]
fn unresponsive_members_are_reported() {
    let one =
        check(|it| down(it, 2, false, 0), &[FindingKind::MemberDown, FindingKind::NoRedundancy]);
    assert!(!one.is_healthy());
    let text = one.to_string();
    for expected in [
        "1. m3 is down (critical)\n   why   10.0.0.3:2379: connection refused\n",
        "these members are not connected to it either: m1 and m2\n",
        "2. one more member failure would lose the quorum (warning, caused by 1)\n",
    ] {
        assert!(text.contains(expected), "{text}");
    }
    let hangs =
        check(|it| down(it, 2, true, 1), &[FindingKind::MemberDown, FindingKind::NoRedundancy]);
    assert!(hangs.to_string().contains("m3 is not responding"), "{hangs}");
    check(|it| down(it, 2, false, 1), &[FindingKind::MemberUnreachable]);
    check(
        |it| {
            down(it, 1, false, 0);
            down(it, 2, false, 0);
            it.members[0].read_failure = "no leader".to_owned();
            status(it, 0).leader = 0;
        },
        &[
            FindingKind::MemberDown,
            FindingKind::MemberDown,
            FindingKind::QuorumLost,
            FindingKind::FailingRequests,
        ],
    );
    check(
        |it| {
            down(it, 2, true, 1);
            it.members[2].rejected_step = Some(RejectedStep::Handshake);
        },
        &[FindingKind::MemberUnreachable],
    );
    check(
        |it| {
            down(it, 2, false, 0);
            it.members[2].name.clear();
        },
        &[FindingKind::MemberNotStarted, FindingKind::NoRedundancy],
    );
}

#[test]
fn member_is_reported_down_without_a_member_list() {
    let diagnosis = check(
        |observed| {
            down(observed, 0, false, 0);
            observed.members.truncate(1);
            observed.members[0].id = 0;
        },
        &[FindingKind::MemberDown],
    );
    assert!(diagnosis.to_string().starts_with("0 of 1 members responding"), "{diagnosis}");
}

#[test]
fn lag_version_learner_and_endpoint_problems_are_reported() {
    check(|it| status(it, 1).leader = 0, &[FindingKind::NoLeader]);
    check(|it| status(it, 1).applied_index = 30_000, &[FindingKind::MemberLagging]);
    check(|it| status(it, 1).version = "3.7.2".to_owned(), &[]);
    let versions =
        check(|it| status(it, 1).version = "3.6.1".to_owned(), &[FindingKind::VersionsDiffer]);
    assert!(versions.is_healthy(), "an upgrade is not a fault");
    check(
        |it| it.members[2].is_learner = true,
        &[FindingKind::LearnerReady, FindingKind::TwoMembers],
    );
    check(|it| it.foreign_endpoints = vec!["h:1".to_owned()], &[FindingKind::ForeignEndpoint]);
}

#[test]
fn held_version_is_advice() {
    let at = |version| format!("etcd_cluster_version{{cluster_version=\"{version}\"}} 1\n");
    for version in ["3.0", "3.6", "3.7"] {
        check_metrics(&at(version), &[]);
    }

    let hold = |it: &mut Observed| it.members[1].metrics = metrics(&at("3.5"));
    let held = check(hold, &[FindingKind::VersionHeld]);
    assert!(held.is_healthy(), "{held}");
    assert!(held.to_string().contains("downgrade cancel"), "{held}");

    // A member that still runs etcd 3.5 keeps the version, with or without a hold.
    let mix = |it: &mut Observed| {
        hold(it);
        status(it, 2).version = "3.5.37".to_owned();
    };
    check(mix, &[FindingKind::VersionsDiffer]);
}

#[test]
fn frequent_leader_changes_are_reported() {
    let changes = |count| format!("etcd_server_leader_changes_seen_total {count}\n");
    check_metrics(&changes(2), &[FindingKind::LeaderChanges]);
    // The member has been running for less than three hours.
    let before = |count: u32| {
        let changes = changes(count);
        move |it: &mut Observed| {
            it.members[1].before = metrics(&changes);
            it.members[1].metrics = metrics(&changes);
        }
    };
    check(before(20), &[]);
    check(before(50), &[FindingKind::LeaderChanges]);
}

#[test]
fn alarm_for_the_whole_cluster_names_no_member() {
    for (name, kind) in [("CORRUPT", FindingKind::Corrupt), ("NOSPACE", FindingKind::NoSpace)] {
        let alarm = Alarm { member_id: 0, name: name.to_owned() };
        let report = check(|it| it.alarms = [alarm].into(), &[kind]).to_string();
        assert!(report.contains("the whole cluster"), "{report}");
        assert!(report.contains("alarm disarm"), "{report}");
    }
}

#[test]
fn alarms_and_quota_usage_are_reported() {
    let alarm = |name: &str| Alarm { member_id: 2, name: name.to_owned() };
    let full = check(|it| it.alarms = [alarm("NOSPACE")].into(), &[FindingKind::NoSpace]);
    assert!(full.to_string().contains("--context=c compaction --physical 1000"), "{full}");
    assert!(!full.to_string().contains(" defrag"), "quoin reclaims space automatically");
    check(|it| it.alarms = [alarm("CORRUPT")].into(), &[FindingKind::Corrupt]);
    assert!(
        !check(|it| it.alarms = [alarm("NONE")].into(), &[FindingKind::UnknownAlarm])
            .is_cluster_healthy()
    );
    check(|it| status(it, 1).db_bytes = 1_490_000_000, &[]);
    check(|it| status(it, 1).db_bytes = 1_510_000_000, &[FindingKind::QuotaNear]);
    let of_etcd = check(
        |it| {
            status(it, 1).db_bytes = 1_510_000_000;
            status(it, 1).db_used_bytes = 1_000_000;
            it.members[1].metrics = ScrapedMetrics::default();
        },
        &[FindingKind::QuotaNear, FindingKind::FreeSpace],
    );
    assert!(of_etcd.to_string().contains("defrag"), "{of_etcd}");
}

#[test]
fn full_database_is_listed_before_failing_requests() {
    let seen = "grpc_server_handled_total{grpc_code=\"ResourceExhausted\",grpc_type=\"unary\"} 9\n";
    check_metrics(seen, &[FindingKind::FailingRequests]);
    let alarm = Alarm { member_id: 2, name: "NOSPACE".to_owned() };
    let fault = |it: &mut Observed| {
        it.members[1].metrics = metrics(seen);
        it.alarms = [alarm].into();
    };
    check(fault, &[FindingKind::NoSpace, FindingKind::FailingRequests]);
}

#[test]
fn long_history_leaked_leases_and_large_values_are_reported() {
    check(|it| status(it, 1).revision = 200_000, &[FindingKind::LongHistory]);
    check(
        |it| {
            status(it, 1).revision = 200_000;
            it.keys = Some(100_000);
        },
        &[],
    );
    check(|it| it.leases = Some(5000), &[FindingKind::ForgottenLeases]);
    let large = |it: &mut Observed| {
        it.values.as_mut().unwrap().add(b"/secrets/bob's", 1 << 20);
        it.values.as_mut().unwrap().add(b"/small", 10);
    };
    let diagnosis = check(large, &[FindingKind::LargeValue]);
    assert!(diagnosis.to_string().contains("$'/secrets/bob\\047s' is 1.0 MB"), "{diagnosis}");
    assert!(diagnosis.is_healthy(), "one large value is only advice");
    let many = check(|it| (0..10).for_each(|_| large(it)), &[FindingKind::LargeValue]);
    assert!(!many.is_healthy());
}

#[test]
fn slow_disk_is_listed_before_its_effects() {
    let syncs = |short: u32, all: u32| {
        format!(
            "etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"0.064\"}} {short}\n\
             etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"0.256\"}} {short}\n\
             etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"+Inf\"}} {all}\n"
        )
    };
    check_metrics(&syncs(101, 106), &[FindingKind::SlowDisk]);
    check_metrics(&syncs(100, 103), &[]);
    check_metrics(&syncs(140, 141), &[]);
    let seen = syncs(100, 110) + "etcd_server_leader_changes_seen_total 3\n";
    check_metrics(&seen, &[FindingKind::SlowDisk, FindingKind::LeaderChanges]);
    check(
        |it| {
            it.members[1].metrics = metrics(&syncs(100, 110));
            it.members[1].reads_ms = vec![900.0, 700.0];
        },
        &[FindingKind::SlowDisk, FindingKind::SlowRequests],
    );
}

/// A hung disk adds no samples to the sync histogram.
#[test]
fn hung_disk_is_reported() {
    let writes_wait = |it: &mut Observed| {
        let waiting = metrics("etcd_server_proposals_pending 3\n");
        (it.members[1].before, it.members[1].metrics) = (waiting.clone(), waiting);
    };
    check(writes_wait, &[FindingKind::SlowDisk]);
    let leaderless = |it: &mut Observed| {
        writes_wait(it);
        status(it, 1).leader = 0;
    };
    check(leaderless, &[FindingKind::NoLeader]);
}

#[test]
fn full_disks_are_reported() {
    let available = |dir, bytes| format!("quoin_disk_available_bytes{{dir=\"{dir}\"}} {bytes}\n");
    check_metrics(&available("wal", 0), &[FindingKind::DiskFull]);
    check_metrics(&available("wal", 128_500_000), &[]);
    check_metrics(&available("data", 128_500_000), &[FindingKind::DiskFull]);

    let without_budget = |it: &mut Observed| it.members[1].metrics = metrics(&available("wal", 9));
    let text = check(without_budget, &[FindingKind::DiskFull]).to_string();
    assert!(text.contains("(critical)") && text.contains("m2 exits if a write fails"), "{text}");
    assert!(!text.contains("compaction"), "{text}");
}

/// Gives the second member a disk budget in this state.
fn budget(observed: &mut Observed, headroom: u64, pressure: u8, is_failing: bool) {
    observed.members[1].metrics = metrics(&format!(
        "quoin_disk_headroom_bytes {headroom}\nquoin_disk_pressure {pressure}\n\
         quoin_checkpoints_failing {}\n",
        u8::from(is_failing)
    ));
}

fn no_space(observed: &mut Observed, member_id: u64) {
    observed.alarms.insert(Alarm { member_id, name: "NOSPACE".to_owned() });
}

const AMPLE_BYTES: u64 = 10_000_000_000;

#[test]
fn little_headroom_is_a_warning_until_the_disk_is_full() {
    check(|it| budget(it, 128_250_000, 0, false), &[]);
    let low = check(|it| budget(it, 128_249_999, 0, false), &[FindingKind::DiskFull]).to_string();
    assert!(low.contains("(warning)") && low.contains("m2 can write 128 MB"), "{low}");
    let full = check(|it| budget(it, 0, 2, false), &[FindingKind::DiskFull]).to_string();
    assert!(full.contains("(critical)") && !full.contains("exits"), "{full}");
    // A checkpoint that is merely behind also causes pressure.
    check(|it| budget(it, AMPLE_BYTES, 1, false), &[]);
}

#[test]
fn kept_files_are_reported() {
    check_metrics("quoin_disk_kept_bytes 0\n", &[]);
    let page = "quoin_disk_kept_bytes 5000000\nquoin_disk_headroom_bytes 1000\n";
    let kept = |it: &mut Observed| it.members[1].metrics = metrics(page);
    let text = check(kept, &[FindingKind::DiskFull, FindingKind::KeptFiles]).to_string();
    assert_eq!(text.matches("m2 keeps 5.0 MB").count(), 2, "{text}");
    assert!(text.contains("rm -r DATA_DIR/member/*.kept-*"), "{text}");
}

#[test]
fn late_database_file_is_reported() {
    check_metrics("quoin_snap_db_age_seconds 500\nquoin_snap_db_is_late 0\n", &[]);
    let page = "quoin_snap_db_age_seconds 75.5\nquoin_snap_db_is_late 1\n";
    let late = |it: &mut Observed| it.members[1].metrics = metrics(page);
    let text = check(late, &[FindingKind::DatabaseLate]).to_string();
    assert!(text.contains("member/snap/db of m2 is 75 s old"), "{text}");
}

#[test]
fn failing_checkpoints_are_reported() {
    let alone = check(|it| budget(it, AMPLE_BYTES, 0, true), &[FindingKind::CheckpointsFailing]);
    assert!(alone.to_string().contains("m2 cannot write checkpoints (warning)"), "{alone}");
    let both = [FindingKind::DiskFull, FindingKind::CheckpointsFailing];
    let full = check(|it| budget(it, 0, 2, true), &both);
    assert_eq!(full.findings()[1].follows_from, [FindingKind::DiskFull]);
    let low = check(|it| budget(it, 100_000_000, 0, true), &both);
    assert_eq!(low.findings()[1].follows_from, []);
}

#[test]
fn alarm_of_the_disk_budget_does_not_blame_the_quota() {
    for (headroom, pressure, is_failing, cause) in [
        (0, 2, false, FindingKind::DiskFull),
        (1_000_000, 1, false, FindingKind::DiskFull),
        (AMPLE_BYTES, 2, true, FindingKind::CheckpointsFailing),
    ] {
        let fault = |it: &mut Observed| {
            budget(it, headroom, pressure, is_failing);
            no_space(it, 2);
            // With an etcd member, the finding of the quota would advise a defragmentation.
            it.members[2].metrics = ScrapedMetrics::default();
        };
        let diagnosis = check(fault, &[cause, FindingKind::NoSpace]);
        assert_eq!(diagnosis.findings()[1].follows_from, [cause]);
        let text = diagnosis.to_string();
        for wrong in ["quota", "defrag", "alarm disarm"] {
            assert!(!text.contains(wrong), "{text}");
        }
    }
}

#[test]
fn alarm_of_the_quota_does_not_blame_the_disk() {
    let nearly_full = |it: &mut Observed| {
        budget(it, 100_000_000, 0, false);
        no_space(it, 2);
    };
    let text = check(nearly_full, &[FindingKind::NoSpace, FindingKind::DiskFull]).to_string();
    assert!(text.contains("has reached its quota (critical)"), "{text}");

    let one_of_each = |it: &mut Observed| {
        budget(it, 0, 2, false);
        (1..=3).for_each(|id| no_space(it, id));
    };
    let kinds = [FindingKind::DiskFull, FindingKind::NoSpace, FindingKind::NoSpace];
    let text = check(one_of_each, &kinds).to_string();
    assert!(text.contains("m2 is out of disk space (critical, caused by 1)"), "{text}");
    assert!(text.contains("has reached its quota (critical)"), "{text}");
}

#[test]
fn restored_alarm_does_not_blame_the_quota() {
    let text = check(|it| no_space(it, 0xabc), &[FindingKind::NoSpace]).to_string();
    assert!(text.contains("abc, which is not a member") && text.contains("alarm disarm"), "{text}");
}

/// The console has the metrics of one member only, and a member that is down has none.
#[test]
fn alarm_without_metrics_blames_the_quota_only_if_it_is_near() {
    let relayed = |it: &mut Observed| {
        it.members[1].metrics = ScrapedMetrics::default();
        no_space(it, 2);
    };
    let of_etcd = check(relayed, &[FindingKind::NoSpace]);
    assert!(of_etcd.to_string().contains("has reached its quota"), "{of_etcd}");
    for (db_bytes, expected) in [(1, "was not checked"), (1_999_000_000, "has reached its quota")] {
        let of_quoin = |it: &mut Observed| {
            relayed(it);
            status(it, 1).quoin_version = "1".to_owned();
            status(it, 1).db_bytes = db_bytes;
        };
        let text = check(of_quoin, &[FindingKind::NoSpace]).to_string();
        assert!(text.contains(expected), "{text}");
    }

    let stopped = |it: &mut Observed| {
        down(it, 1, false, 0);
        no_space(it, 2);
    };
    let kinds = [FindingKind::MemberDown, FindingKind::NoSpace, FindingKind::NoRedundancy];
    assert!(check(stopped, &kinds).to_string().contains("the disk of m2 was not checked"));
}

#[test]
fn stale_backups_are_reported() {
    let backup = |snapshot_age_s: f64, shipped_age_s: f64, failures: u64| {
        format!(
            "quoin_backup_last_snapshot_timestamp_seconds {}\n\
             quoin_backup_last_shipped_timestamp_seconds {}\n\
             quoin_backup_failures_total {failures}\n",
            NOW - snapshot_age_s,
            NOW - shipped_age_s,
        )
    };
    let (fresh, stale) = (backup(3600.0, 5.0, 2), backup(3600.0, 3600.0, 0));
    check_metrics(&fresh, &[]);
    check_metrics(&stale, &[FindingKind::BackupStale]);
    check_metrics(&backup(200_000.0, 5.0, 0), &[FindingKind::BackupStale]);
    let unverified = format!("{fresh}quoin_backup_last_verified_timestamp_seconds 1\n");
    check_metrics(&unverified, &[FindingKind::BackupStale]);
    let never = format!("{fresh}quoin_backup_last_verified_timestamp_seconds 0\n");
    check_metrics(&never, &[FindingKind::BackupStale]);
    // The first snapshot is either in progress or has failed.
    check_metrics(&backup(NOW, NOW, 0), &[]);
    check_metrics(&backup(NOW, NOW, 1), &[FindingKind::BackupStale]);
    let another_took_over = |it: &mut Observed| {
        (it.members[0].metrics, it.members[1].metrics) = (metrics(&stale), metrics(&fresh));
    };
    check(another_took_over, &[]);
}

#[test]
fn unexplained_stalled_reads_indicate_packet_loss() {
    let stalls = || vec![2.0, 210.0, 2.0, 100.0, 420.0, 2.0, 205.0];
    let check_stalled = |other: &dyn Fn(&mut Observed), expected: &[FindingKind]| {
        let fault = |it: &mut Observed| {
            it.members[0].reads_ms = stalls();
            other(it);
        };
        check(fault, expected);
    };
    check_stalled(&|_| {}, &[FindingKind::SlowNetwork]);
    check_stalled(&|it| it.members[1].round_trips_ms.push(900.0), &[]);
    check_stalled(&|it| it.members.truncate(1), &[]);
    let long_sync = "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 101\n\
        etcd_disk_wal_fsync_duration_seconds_sum 0.9\n";
    check_stalled(&|it| it.members[1].metrics = metrics(long_sync), &[]);
    // Members count a stalled read as a slow apply.
    let applies = || metrics("etcd_server_slow_apply_total 9\n");
    let both = [FindingKind::SlowNetwork, FindingKind::SlowRequests];
    check_stalled(&|it| it.members[0].metrics = applies(), &both);
    check_stalled(&|it| it.members.iter_mut().for_each(|it| it.metrics = applies()), &both[1..]);
    let cut_off = |it: &mut Observed| {
        status(it, 2).leader = 0;
        it.members[2].read_failure = "no response in 3 s".to_owned();
    };
    check(
        cut_off,
        &[FindingKind::SlowNetwork, FindingKind::NoLeader, FindingKind::FailingRequests],
    );
    check(|it| it.members[0].reads_ms = vec![2100.0], &both);
    // Uniformly slow reads indicate distant members, not packet loss.
    check(|it| it.members[0].reads_ms = vec![70.0; 25], &[]);
}

#[test]
fn broken_link_is_named_and_not_called_slow() {
    let page = "etcd_network_active_peers{Local=\"2\",Remote=\"1\"} 1\n\
        etcd_network_active_peers{Local=\"2\",Remote=\"3\"} 0\n\
        etcd_network_peer_round_trip_time_seconds_bucket{To=\"3\",le=\"0.1024\"} 5\n\
        etcd_network_peer_round_trip_time_seconds_bucket{To=\"3\",le=\"+Inf\"} 9\n";
    let text = check(|it| it.members[1].metrics = metrics(page), &[FindingKind::BrokenLink]);
    assert_eq!(text.findings()[0].why.len(), 1, "{text}");
    assert!(text.to_string().contains("m2 and m3 have no connection"), "{text}");
}

#[test]
fn slow_networks_are_reported() {
    check(|it| it.members[1].round_trips_ms = vec![80.0; 10], &[FindingKind::SlowNetwork]);
    // Equal latency to all members means that the client is distant.
    check(|it| it.members.iter_mut().for_each(|it| it.round_trips_ms = vec![80.0; 10]), &[]);
    let lossy = vec![1.0, 1.0, 201.0, 1.0, 202.0, 1.0, 1.0, 210.0, 1.0, 1.0];
    check(|it| it.members[1].round_trips_ms = lossy, &[FindingKind::SlowNetwork]);
    let peer = "etcd_network_peer_round_trip_time_seconds_bucket{To=\"3\",le=\"0.1024\"} 5\n\
        etcd_network_peer_round_trip_time_seconds_bucket{To=\"3\",le=\"+Inf\"} 9\n";
    check_metrics(peer, &[FindingKind::SlowNetwork]);
}

#[test]
fn limits_slow_watchers_and_hot_prefixes_are_reported() {
    check_metrics("process_open_fds 900\nprocess_max_fds 1024\n", &[FindingKind::LimitNear]);
    check(
        |it| {
            let behind = "etcd_debugging_mvcc_slow_watcher_total 2\n";
            it.members[1].before = metrics(behind);
            it.members[1].metrics = metrics(behind);
        },
        &[FindingKind::WatchersBehind],
    );
    // A watcher that is slow only in the second sample has just been created.
    check_metrics("etcd_debugging_mvcc_slow_watcher_total 2\n", &[]);
    let writes = |count| {
        let keys: BTreeMap<Vec<u8>, u64> =
            (0..10).map(|number| (format!("/jobs/{number}").into_bytes(), count)).collect();
        move |it: &mut Observed| it.writes = Some(WriteStats::new(&keys, 2.0))
    };
    check(writes(2), &[]);
    let hot = check(writes(100), &[FindingKind::HotPrefix]);
    assert!(hot.to_string().contains("most writes go to /jobs/ (warning)"), "{hot}");
}

#[test]
fn clock_skew_and_certificate_expiry_are_reported() {
    let clock = |low_s| Some(ClockOffset { low_s, high_s: low_s + 1.1 });
    let skewed = check(|it| it.members[2].clock = clock(30.0), &[FindingKind::ClockSkew]);
    assert!(
        skewed.to_string().contains("the clock of m3 is at least 30 s ahead of m1"),
        "{skewed}"
    );
    check(|it| it.members[2].clock = clock(1.5), &[]);
    // An equal offset on all members means that the client's clock is wrong.
    check(|it| it.members.iter_mut().for_each(|it| it.clock = clock(30.0)), &[]);
    check(
        |it| it.members[1].certificates = vec![certificate("m2", 3)],
        &[FindingKind::CertificateEnding],
    );
    check(
        |it| it.certificates = vec![certificate("client.pem", 13)],
        &[FindingKind::CertificateEnding],
    );
    check(
        |it| {
            down(it, 2, true, 0);
            it.members[2].certificates = vec![certificate("m3", -2)];
        },
        &[FindingKind::CertificateExpired, FindingKind::MemberDown, FindingKind::NoRedundancy],
    );
}

#[test]
fn bundle_contains_no_key_names() {
    let mut observed = healthy();
    observed.values.as_mut().unwrap().add(b"/secrets/bob", 1 << 20);
    let keys = BTreeMap::from([(b"/secrets/alice".to_vec(), 900)]);
    observed.writes = Some(WriteStats::new(&keys, 2.0));
    let bundle = Diagnosis::new(observed).bundle("1.2.3");
    for hidden in ["secrets", "bob", "alice"] {
        assert!(!bundle.contains(hidden), "{bundle}");
    }
    for shown in ["/1/2", "/1/3", "1.2.3", "large-value", "etcd_server_leader_changes_seen_total"] {
        assert!(bundle.contains(shown), "{shown}: {bundle}");
    }
}

#[test]
fn client_that_floods_or_does_not_read_is_named_except_in_the_bundle() {
    let alice = |amount| ClientShare { name: "10.0.0.9:1 (user alice)".to_owned(), amount };
    let busy =
        |amount, requests| ClientStats { busiest: alice(amount), requests, ..Default::default() };
    let connected =
        ClientStats { most_connected: alice(3000.0), connections: 3010.0, ..Default::default() };
    let stalled = ClientStats { stalled: vec![alice(4e6)], ..Default::default() };

    for (clients, expected) in [
        (busy(900.0, 900.0), &[][..]),
        (busy(2000.0, 5000.0), &[]),
        (busy(2000.0, 2100.0), &[FindingKind::BusyClient]),
        (connected, &[FindingKind::BusyClient]),
        (stalled, &[FindingKind::StalledClient]),
    ] {
        let diagnosis = check(|it| it.clients = Some(clients), expected);
        assert_eq!(diagnosis.to_string().contains("user alice"), !expected.is_empty());
        assert!(!diagnosis.bundle("1").contains("alice"));
    }
}

#[test]
fn control_characters_from_servers_are_escaped() {
    let name = "\x1b[2Jm\n\u{202e}\u{2028}".to_owned();
    let diagnosis = check(
        |it| {
            it.members[2].name = name;
            it.members[2].read_failure = "no leader".to_owned();
        },
        &[FindingKind::FailingRequests],
    );
    let text = diagnosis.to_string();
    assert!(text.contains(r"   why   \x1b[2Jm\n\u202e\u2028: a read failed"), "{text}");
}

/// Gives a cluster of `voters` members a witness, as all of them report it.
fn witness(observed: &mut Observed, voters: u64, ready: u64, excluded: u64) {
    observed.members = (1..=voters).map(member).collect();
    for member in &mut observed.members {
        member.metrics = metrics(&format!(
            "quoin_witness_needed 1\nquoin_witness_ready {ready}\n\
             quoin_witness_excluded_voters {excluded}\n"
        ));
    }
}

#[test]
fn ready_witness_replaces_the_advice_about_two_members() {
    let without = check(|it| it.members.truncate(2), &[FindingKind::TwoMembers]);
    assert!(without.to_string().contains("--context=c witness set URL"), "{without}");
    check(|it| witness(it, 2, 1, 0), &[]);
    check(|it| witness(it, 2, 0, 0), &[FindingKind::WitnessUnusable, FindingKind::TwoMembers]);
    let one_of_four_down = |it: &mut Observed| {
        witness(it, 4, 1, 0);
        it.members[3].status = None;
    };
    check(one_of_four_down, &[FindingKind::MemberDown]);
}

#[test]
fn granted_half_is_a_quorum_and_the_excluded_half_is_not() {
    let survivor = |it: &mut Observed| {
        witness(it, 2, 1, 1);
        it.members[1].status = None;
    };
    check(survivor, &[FindingKind::MemberDown, FindingKind::ReducedRedundancy]);
    let excluded = |it: &mut Observed| {
        survivor(it);
        status(it, 0).leader = 0;
    };
    let lost = check(excluded, &[FindingKind::MemberDown, FindingKind::QuorumLost]);
    assert!(lost.to_string().contains("may still accept writes"), "{lost}");
    let stale_follower = |it: &mut Observed| {
        witness(it, 2, 1, 0);
        it.members[1].metrics = metrics("quoin_witness_excluded_voters 1\n");
    };
    check(stale_follower, &[]);
}

#[test]
fn missing_backup_is_a_note_only_if_it_is_certain() {
    let missing = check(|_| {}, &[]);
    assert!(missing.is_healthy());
    assert!(missing.to_string().contains("no problems found\nnote: no continuous backup"));
    assert!(missing.json().contains(r#""notes":["no continuous backup"#));
    let unknown = check(|it| it.members[1].metrics = ScrapedMetrics::default(), &[]);
    assert!(unknown.notes().is_empty());
    let present = check(|it| it.members[1].metrics = metrics("quoin_backup_failures_total 0"), &[]);
    assert!(present.notes().is_empty());
}

/// The console has the metrics of one member, and only the version of an etcd member.
#[test]
fn member_states_without_metrics_cause_no_findings() {
    let relayed = |it: &mut Observed| {
        it.members[0].metrics = metrics(
            "quoin_backup_failures_total 1\nquoin_backup_last_shipped_timestamp_seconds 5\n",
        );
        it.members.push(ObservedMember { is_learner: true, is_read_replica: true, ..member(4) });
        for member in &mut it.members[1..] {
            (member.before, member.metrics) = Default::default();
        }
        (status(it, 1).has_backup, status(it, 1).backup_unix_ms) = (true, NOW as u64 * 1000);
        *status(it, 2) = ObservedStatus { version: "3.7.1".to_owned(), ..Default::default() };
    };
    check(relayed, &[]);
}

/// Diagnoses five members of which the first two respond, with these log positions.
fn without_quorum(logs: [[u64; 3]; 2]) -> String {
    let mut observed = Observed { members: (1..=5).map(member).collect(), ..healthy() };
    (2..5).for_each(|index| down(&mut observed, index, false, 0));
    for (index, [term, last, commit]) in logs.into_iter().enumerate() {
        let it = status(&mut observed, index);
        (it.leader, it.applied_index, it.commit_index) = (0, commit, commit);
        (it.last_log_term, it.last_log_index) = (term, last);
    }
    Diagnosis::new(observed).to_string()
}

#[test]
fn lost_quorum_names_the_member_with_the_newest_data() {
    let text = without_quorum([[2, 90, 50], [3, 60, 40]]);
    let places = [
        "m2 has the newest data of the members that respond: its log ends at term 3, index 60",
        "m1 is behind: its log ends at term 2, index 90",
        "m3, m4 and m5 could not be asked",
        "first try to bring back 1 more voter",
        "etcdutl recover --dry-run --data-dir DIR",
        "etcdutl recover --data-dir DIR   # on m2, unless",
    ]
    .map(|expected| text.find(expected));
    assert!(places[0].is_some() && places.is_sorted(), "{text}");
    assert!(!text.contains("member replace"), "that needs a quorum: {text}");
    let tied = without_quorum([[3, 60, 50], [3, 60, 40]]);
    assert!(tied.contains("m2 is equally recent"), "{tied}");
    let with_etcd = without_quorum([[3, 60, 40], [0, 0, 50]]);
    assert!(with_etcd.contains("m1 is behind: it has committed index 40"), "{with_etcd}");
}

#[test]
fn advice_uses_a_name_only_if_it_is_unambiguous() {
    for (name, argument) in [("m3", "m3"), ("a b", "'a b'"), ("m1", "3"), ("1", "3"), ("-x", "3")] {
        let fault = |it: &mut Observed| {
            down(it, 2, false, 0);
            it.members[2].name = name.to_owned();
        };
        let text = check(fault, &[FindingKind::MemberDown, FindingKind::NoRedundancy]).to_string();
        assert!(text.contains(&format!("--context=c member replace {argument}   #")), "{text}");
    }
}
