//! Checks that every setting either has a test of its effect or is documented as having none.
//!
//! The compiler cannot detect a setting that is parsed into a field but never used.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::*;
use crate::gates::FeatureGates;
use crate::settings::ROWS;

/// Settings that have an effect, each with the test that covers it: a path relative to the
/// repository root, and a function name.
const EFFECTS: &[(&str, &str, &str)] = &[
    ("auto-tls", "tests/tests/tls.rs", "a_certificate_is_made_where_there_is_none"),
    ("backup-key-file", "tests/tests/point_in_time.rs", "s3_with_encryption_and_an_outage"),
    ("backup-log-interval", "tests/tests/point_in_time.rs", "every_revision_and_time_is_restored"),
    ("backup-retention", "tests/tests/point_in_time.rs", "old_backups_are_pruned"),
    ("backup-scratch-dir", "tests/tests/point_in_time.rs", "old_backups_are_pruned"),
    ("backup-snapshot-interval", "tests/tests/point_in_time.rs", "old_backups_are_pruned"),
    ("backup-to", "tests/tests/point_in_time.rs", "every_revision_and_time_is_restored"),
    ("backup-verify", "tests/tests/point_in_time.rs", "old_backups_are_pruned"),
    ("cert-file", "tests/tests/tls.rs", "clients_of_every_kind_are_served"),
    ("cipher-suites", "tests/tests/tls.rs", "old_versions_and_unsafe_suites_are_refused"),
    ("client-cert-allowed-hostname", "tests/tests/tls.rs", "only_allowed_names_connect"),
    ("client-cert-auth", "tests/tests/tls.rs", "clients_without_a_good_certificate_are_rejected"),
    ("client-crl-file", "tests/tests/tls.rs", "clients_without_a_good_certificate_are_rejected"),
    ("client-transport-security.allowed-cn", "tests/tests/tls.rs", "only_allowed_names_connect"),
    ("key-file", "tests/tests/tls.rs", "clients_of_every_kind_are_served"),
    (
        "self-signed-cert-validity",
        "tests/tests/tls.rs",
        "a_certificate_is_made_where_there_is_none",
    ),
    ("peer-auto-tls", "tests/tests/peer_tls.rs", "members_make_their_own_certificates"),
    (
        "peer-cert-allowed-cn",
        "tests/tests/peer_tls.rs",
        "only_members_with_an_allowed_name_connect",
    ),
    (
        "peer-cert-allowed-hostname",
        "tests/tests/peer_tls.rs",
        "only_members_with_an_allowed_name_connect",
    ),
    ("peer-cert-file", "tests/tests/peer_tls.rs", "members_talk_over_tls"),
    (
        "peer-client-cert-auth",
        "tests/tests/peer_tls.rs",
        "members_without_a_good_certificate_are_rejected",
    ),
    ("peer-client-cert-file", "tests/tests/peer_tls.rs", "members_talk_over_tls"),
    ("peer-client-key-file", "tests/tests/peer_tls.rs", "members_talk_over_tls"),
    ("peer-crl-file", "tests/tests/peer_tls.rs", "members_without_a_good_certificate_are_rejected"),
    ("peer-key-file", "tests/tests/peer_tls.rs", "members_talk_over_tls"),
    (
        "peer-skip-client-san-verification",
        "tests/tests/peer_tls.rs",
        "a_member_must_be_where_its_certificate_says",
    ),
    ("peer-trusted-ca-file", "tests/tests/peer_tls.rs", "members_talk_over_tls"),
    ("socket-reuse-port", "tests/tests/observe.rs", "a_port_can_be_shared"),
    ("tls-max-version", "tests/tests/tls.rs", "old_versions_and_unsafe_suites_are_refused"),
    ("tls-min-version", "tests/tests/tls.rs", "old_versions_and_unsafe_suites_are_refused"),
    ("trusted-ca-file", "tests/tests/tls.rs", "clients_without_a_good_certificate_are_rejected"),
    ("advertise-client-urls", "tests/tests/single.rs", "the_member_describes_itself"),
    ("auth-token", "tests/tests/auth.rs", "signed_tokens_are_those_of_etcd"),
    ("auth-token-ttl", "tests/tests/auth.rs", "a_token_ends_when_nobody_uses_it"),
    ("auto-compaction-mode", "tests/tests/space.rs", "history_is_compacted_by_age"),
    ("auto-compaction-retention", "tests/tests/space.rs", "history_is_compacted_by_age"),
    ("bcrypt-cost", "tests/tests/auth.rs", "a_hash_has_the_cost_that_is_set"),
    ("compact-hash-check-time", "tests/tests/members.rs", "members_compare_their_data"),
    ("corrupt-check-time", "tests/tests/members.rs", "members_compare_their_data"),
    ("cors", "tests/tests/settings.rs", "pages_of_other_origins_are_kept_out"),
    ("data-dir", "tests/tests/single.rs", "flags_and_variables_do_what_the_file_does"),
    ("discovery-cacert", "tests/tests/discovery.rs", "a_service_with_tls_and_users_is_asked"),
    ("discovery-cert", "tests/tests/discovery.rs", "a_service_with_tls_and_users_is_asked"),
    (
        "discovery-dial-timeout",
        "crates/server/server/src/boot/discovery.rs",
        "client_options_follow_the_flags",
    ),
    ("discovery-endpoints", "tests/tests/discovery.rs", "members_find_each_other_by_a_token"),
    (
        "discovery-insecure-skip-tls-verify",
        "tests/tests/discovery.rs",
        "a_service_with_tls_and_users_is_asked",
    ),
    (
        "discovery-insecure-transport",
        "tests/tests/discovery.rs",
        "a_service_with_tls_and_users_is_asked",
    ),
    (
        "discovery-keepalive-time",
        "crates/server/server/src/boot/discovery.rs",
        "client_options_follow_the_flags",
    ),
    (
        "discovery-keepalive-timeout",
        "crates/server/server/src/boot/discovery.rs",
        "client_options_follow_the_flags",
    ),
    ("discovery-key", "tests/tests/discovery.rs", "a_service_with_tls_and_users_is_asked"),
    ("discovery-password", "tests/tests/discovery.rs", "a_service_with_tls_and_users_is_asked"),
    (
        "discovery-request-timeout",
        "crates/server/server/src/boot/discovery.rs",
        "client_options_follow_the_flags",
    ),
    (
        "discovery-srv",
        "crates/server/server/src/boot/srv.rs",
        "a_member_finds_its_name_by_its_address",
    ),
    ("discovery-srv-name", "crates/server/server/src/boot/srv.rs", "the_service_may_have_a_suffix"),
    ("discovery-token", "tests/tests/discovery.rs", "members_find_each_other_by_a_token"),
    ("discovery-user", "tests/tests/discovery.rs", "a_service_with_tls_and_users_is_asked"),
    (
        "downgrade-check-time",
        "tests/tests/members.rs",
        "a_cluster_goes_to_an_older_version_and_back",
    ),
    ("distributed-tracing-address", "tests/tests/observe.rs", "calls_are_traced"),
    ("distributed-tracing-instance-id", "tests/tests/observe.rs", "calls_are_traced"),
    ("distributed-tracing-sampling-rate", "tests/tests/observe.rs", "calls_are_traced"),
    ("distributed-tracing-service-name", "tests/tests/observe.rs", "calls_are_traced"),
    ("enable-distributed-tracing", "tests/tests/observe.rs", "calls_are_traced"),
    ("enable-log-rotation", "tests/tests/observe.rs", "the_log_file_is_rotated"),
    ("enable-console", "tests/tests/console.rs", "the_console_is_off_unless_asked_for"),
    ("console-writable", "tests/tests/console.rs", "users_sign_in_over_tls_and_edit"),
    ("enable-pprof", "tests/tests/observe.rs", "go_tool_pprof_reads_profiles"),
    ("log-rotation-config-json", "tests/tests/observe.rs", "the_log_file_is_rotated"),
    ("election-timeout", "tests/tests/settings.rs", "a_lost_quorum_is_noticed_after_the_timeout"),
    ("enable-grpc-gateway", "tests/tests/gateway.rs", "the_gateway_can_be_turned_off"),
    ("enable-v2", "tests/tests/settings.rs", "the_v2_api_can_be_turned_off"),
    ("feature-gates", "crates/server/config/src/support/tests.rs", "every_gate_is_accounted_for"),
    ("force-new-cluster", "tests/tests/members.rs", "a_member_goes_on_without_the_others"),
    ("grpc-keepalive-interval", "tests/tests/settings.rs", "silent_connections_are_pinged"),
    ("grpc-keepalive-timeout", "tests/tests/settings.rs", "silent_connections_are_pinged"),
    (
        "grpc-keepalive-min-time",
        "tests/tests/connections.rs",
        "clients_that_ping_too_often_are_told_what_etcd_tells_them",
    ),
    ("heartbeat-interval", "tests/tests/settings.rs", "heartbeats_come_at_their_interval"),
    ("host-whitelist", "tests/tests/http.rs", "only_hosts_and_origins_that_are_named_are_answered"),
    ("initial-advertise-peer-urls", "tests/tests/single.rs", "member_ids_are_etcds"),
    (
        "initial-cluster",
        "tests/tests/faults.rs",
        "an_initial_cluster_without_the_own_name_is_refused",
    ),
    ("initial-cluster-state", "tests/tests/members.rs", "a_cluster_grows_and_shrinks"),
    ("initial-cluster-token", "tests/tests/single.rs", "member_ids_are_etcds"),
    (
        "initial-election-tick-advance",
        "tests/tests/settings.rs",
        "the_first_election_need_not_come_early",
    ),
    ("listen-client-http-urls", "tests/tests/gateway.rs", "http_can_have_urls_of_its_own"),
    ("listen-client-urls", "tests/tests/faults.rs", "a_taken_port_is_named"),
    (
        "listen-metrics-urls",
        "tests/tests/metrics.rs",
        "listeners_for_metrics_serve_them_and_the_health",
    ),
    ("listen-peer-urls", "tests/tests/faults.rs", "a_taken_port_is_named"),
    (
        "log-format",
        "tests/tests/settings.rs",
        "the_log_has_the_form_and_the_place_that_is_asked_for",
    ),
    (
        "log-level",
        "tests/tests/settings.rs",
        "the_log_has_the_form_and_the_place_that_is_asked_for",
    ),
    (
        "log-outputs",
        "tests/tests/settings.rs",
        "the_log_has_the_form_and_the_place_that_is_asked_for",
    ),
    ("logger", "tests/tests/log.rs", "the_old_log_tells_of_a_lost_member"),
    ("max-concurrent-streams", "tests/tests/settings.rs", "streams_of_a_connection_are_limited"),
    ("max-learners", "tests/tests/learners.rs", "a_restart_without_the_flag_keeps_all_voters"),
    ("max-request-bytes", "tests/tests/settings.rs", "requests_are_limited"),
    ("max-txn-ops", "tests/tests/settings.rs", "requests_are_limited"),
    ("max-wals", "tests/tests/settings.rs", "files_of_the_log_stay_if_all_shall"),
    ("memory-budget-bytes", "tests/tests/differential.rs", "random_requests_get_equal_replies"),
    ("audit-log", "tests/tests/audit.rs", "every_way_in_is_recorded_without_secrets"),
    ("audit-log-rotation-config-json", "tests/tests/audit.rs", "a_kill_loses_only_the_end"),
    ("auto-disarm", "tests/tests/space.rs", "the_alarm_clears_itself_when_there_is_space"),
    ("metrics", "tests/tests/metrics.rs", "families_are_those_of_etcd"),
    ("name", "tests/tests/single.rs", "the_member_describes_itself"),
    ("pre-vote", "tests/tests/settings.rs", "a_member_without_a_quorum_asks_before_it_campaigns"),
    (
        "quota-backend-bytes",
        "tests/tests/space.rs",
        "a_full_store_refuses_what_grows_until_it_is_disarmed",
    ),
    ("scrub-interval", "tests/tests/damage.rs", "a_scrub_finds_what_nobody_reads"),
    ("snap-db-max-age", "tests/tests/etcd_db.rs", "every_reader_rejects_the_marker"),
    ("peer-verify-sender", "tests/tests/peer_tls.rs", "nobody_speaks_for_a_member_on_another_host"),
    ("auto-promote", "tests/tests/members.rs", "a_learner_is_promoted_without_a_command"),
    ("snapshot-send-rate-bytes", "tests/tests/catch_up.rs", "a_snapshot_keeps_to_its_rate"),
    ("state-check-interval", "tests/tests/damage.rs", "a_member_with_another_state_is_rebuilt"),
    ("snapshot-catchup-entries", "tests/tests/metrics.rs", "snapshots_between_members_are_counted"),
    ("snapshot-count", "tests/tests/metrics.rs", "snapshots_between_members_are_counted"),
    (
        "strict-reconfig-check",
        "tests/tests/members.rs",
        "what_a_cluster_may_not_survive_is_refused",
    ),
    ("wal-dir", "tests/tests/settings.rs", "the_log_lies_where_it_is_told_to"),
    (
        "warning-apply-duration",
        "tests/tests/settings.rs",
        "reads_that_take_longer_than_told_are_logged",
    ),
    (
        "warning-unary-request-duration",
        "tests/tests/log.rs",
        "the_lines_that_tools_wait_for_are_there",
    ),
    (
        "watch-progress-notify-interval",
        "tests/tests/watch.rs",
        "idle_watchers_are_notified_of_progress",
    ),
];

/// Feature gates that have an effect, each with the path and name of the test that covers it.
const GATE_EFFECTS: &[(Feature, &str, &str)] = &[
    (Feature::CompactHashCheck, "tests/tests/members.rs", "members_compare_their_data"),
    (Feature::InitialCorruptCheck, "tests/tests/members.rs", "members_compare_their_data"),
    (
        Feature::LeaseCheckpoint,
        "crates/core/node/src/leases/tests.rs",
        "leader_proposes_no_lease_checkpoints_when_disabled",
    ),
    (
        Feature::SetMemberLocalAddr,
        "crates/server/peer/src/dialer.rs",
        "connections_use_configured_source_address",
    ),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

#[track_caller]
fn assert_tested(what: &str, file: &str, function: &str) {
    let path = root().join(file);
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path:?}: {error}"));
    assert!(text.contains(function), "{what}: {file} has no {function}");
}

/// Returns the name of each setting: its flag, or its file key if it has no flag.
fn names() -> impl Iterator<Item = &'static str> {
    ROWS.iter().map(|row| if row.flag.is_empty() { row.key } else { row.flag })
}

#[test]
fn every_setting_is_accounted_for_once() {
    for (setting, file, function) in EFFECTS {
        assert_tested(setting, file, function);
    }
    let effects = EFFECTS.iter().map(|(setting, _, _)| *setting);
    let lists = WITHOUT_EFFECT.iter().chain(&IN_FILE_ONLY);
    let mut listed: Vec<&str> = effects.chain(lists.copied()).collect();
    listed.sort_unstable();
    let all: BTreeSet<&str> = names().collect();
    let unknown: Vec<&&str> = listed.iter().filter(|name| !all.contains(**name)).collect();
    assert_eq!(unknown, Vec::<&&str>::new(), "listed names that are not settings");
    let twice: Vec<_> = listed.windows(2).filter(|pair| pair[0] == pair[1]).collect();
    assert_eq!(twice, Vec::<&[&str]>::new(), "settings that are listed twice");
    let missing: Vec<&str> = all.into_iter().filter(|name| !listed.contains(name)).collect();
    assert_eq!(
        missing,
        Vec::<&str>::new(),
        "settings with no test that are not listed as having no effect"
    );
}

#[test]
fn every_gate_is_accounted_for() {
    for (gate, file, function) in GATE_EFFECTS {
        assert_tested(gate.name(), file, function);
    }
    let page = page();
    for line in FeatureGates::describe() {
        let name = line.split('=').next().unwrap_or_default();
        let has_effect = GATE_EFFECTS.iter().any(|(gate, _, _)| gate.name() == name);
        assert_ne!(has_effect, page.contains(&format!("| `{name}` |")), "{name}");
    }
}

#[test]
fn docs_list_settings_without_effect() {
    let page = page();
    for setting in WITHOUT_EFFECT {
        assert!(
            page.contains(&format!("`--{setting}`")),
            "{setting} is missing from docs/reference/settings.md"
        );
    }
    for (setting, _, _) in EFFECTS {
        assert!(
            !page.contains(&format!("| `--{setting}` |")),
            "{setting} has an effect but is documented as having none"
        );
    }
}

fn page() -> String {
    fs::read_to_string(root().join("docs/reference/settings.md"))
        .expect("there is a page of settings")
}

/// Run with `UPDATE_DOCS=1` to regenerate the page.
#[test]
fn flag_reference_matches_the_settings_table() {
    let mut expected = "# Server flags\n\n\
        This page is generated from the settings table, like `etcd --help`. Each flag has an \
        environment variable: `ETCD_` and the\nflag's name in upper case, with underscores. In a \
        `--config-file`, the key is the flag's name unless the table lists another.\n\
        [Settings](settings.md) explains the flags that have no effect.\n"
        .to_owned();
    let cell = |text: &str| text.replace('|', "\\|").replace('\n', " ");
    let code =
        |text: &str| if text.is_empty() { String::new() } else { format!("`{}`", cell(text)) };
    let (defaults, mut group) = (crate::Config::default(), "");
    for row in ROWS.iter().filter(|row| !row.flag.is_empty()) {
        if std::mem::replace(&mut group, row.group) != group {
            expected += &format!("\n## {group}\n\n| Flag | Default | File key | Description |\n");
            expected += "|---|---|---|---|\n";
        }
        let key = match row.key {
            "" => "none".to_owned(),
            key if key == row.flag => String::new(),
            key => code(key),
        };
        let (default, help) = (code(&(row.show)(&defaults)), cell(row.help).replace('<', "\\<"));
        expected += &format!("| `--{}` | {default} | {key} | {help} |\n", row.flag);
    }
    let path = root().join("docs/reference/flags.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, &expected).unwrap();
    }
    assert!(fs::read_to_string(path).unwrap() == expected, "regenerate it with UPDATE_DOCS=1");
}
