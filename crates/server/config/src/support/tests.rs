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
    ("auto-tls", "tests/black_box/security/client_tls.rs", "auto_tls_generates_a_certificate_once"),
    (
        "backup-key-file",
        "tests/black_box/restore/point_in_time.rs",
        "s3_with_encryption_and_an_outage",
    ),
    (
        "backup-log-interval",
        "tests/black_box/restore/point_in_time.rs",
        "any_revision_or_time_can_be_restored",
    ),
    ("backup-retention", "tests/black_box/restore/point_in_time.rs", "old_backups_are_pruned"),
    ("backup-scratch-dir", "tests/black_box/restore/point_in_time.rs", "old_backups_are_pruned"),
    (
        "backup-snapshot-interval",
        "tests/black_box/restore/point_in_time.rs",
        "old_backups_are_pruned",
    ),
    (
        "backup-to",
        "tests/black_box/restore/point_in_time.rs",
        "any_revision_or_time_can_be_restored",
    ),
    ("backup-verify", "tests/black_box/restore/point_in_time.rs", "old_backups_are_pruned"),
    (
        "cert-file",
        "tests/black_box/security/client_tls.rs",
        "grpc_http1_and_http2_clients_are_served",
    ),
    (
        "cipher-suites",
        "tests/black_box/security/client_tls.rs",
        "tls_versions_and_cipher_suites_are_enforced",
    ),
    (
        "client-cert-allowed-hostname",
        "tests/black_box/security/client_tls.rs",
        "only_allowed_names_can_connect",
    ),
    (
        "client-cert-auth",
        "tests/black_box/security/client_tls.rs",
        "clients_without_a_valid_certificate_are_rejected",
    ),
    (
        "client-crl-file",
        "tests/black_box/security/client_tls.rs",
        "clients_without_a_valid_certificate_are_rejected",
    ),
    (
        "client-transport-security.allowed-cn",
        "tests/black_box/security/client_tls.rs",
        "only_allowed_names_can_connect",
    ),
    (
        "key-file",
        "tests/black_box/security/client_tls.rs",
        "grpc_http1_and_http2_clients_are_served",
    ),
    (
        "self-signed-cert-validity",
        "tests/black_box/security/client_tls.rs",
        "auto_tls_generates_a_certificate_once",
    ),
    (
        "peer-auto-tls",
        "tests/black_box/security/peer_tls.rs",
        "auto_tls_generates_peer_certificates",
    ),
    (
        "peer-cert-allowed-cn",
        "tests/black_box/security/peer_tls.rs",
        "only_peers_with_an_allowed_name_can_connect",
    ),
    (
        "peer-cert-allowed-hostname",
        "tests/black_box/security/peer_tls.rs",
        "only_peers_with_an_allowed_name_can_connect",
    ),
    ("peer-cert-file", "tests/black_box/security/peer_tls.rs", "members_connect_over_tls"),
    (
        "peer-client-cert-auth",
        "tests/black_box/security/tls_refusals.rs",
        "tcp_listeners_reject_invalid_certificates",
    ),
    ("peer-client-cert-file", "tests/black_box/security/peer_tls.rs", "members_connect_over_tls"),
    ("peer-client-key-file", "tests/black_box/security/peer_tls.rs", "members_connect_over_tls"),
    (
        "peer-crl-file",
        "tests/black_box/security/tls_refusals.rs",
        "tcp_listeners_reject_invalid_certificates",
    ),
    ("peer-key-file", "tests/black_box/security/peer_tls.rs", "members_connect_over_tls"),
    (
        "peer-skip-client-san-verification",
        "tests/black_box/security/peer_tls.rs",
        "peer_address_must_match_its_certificate",
    ),
    ("peer-trusted-ca-file", "tests/black_box/security/peer_tls.rs", "members_connect_over_tls"),
    (
        "socket-reuse-port",
        "tests/black_box/process/observe.rs",
        "socket_reuse_port_shares_a_bound_port",
    ),
    (
        "tls-max-version",
        "tests/black_box/security/client_tls.rs",
        "tls_versions_and_cipher_suites_are_enforced",
    ),
    (
        "tls-min-version",
        "tests/black_box/security/client_tls.rs",
        "tls_versions_and_cipher_suites_are_enforced",
    ),
    (
        "trusted-ca-file",
        "tests/black_box/security/client_tls.rs",
        "clients_without_a_valid_certificate_are_rejected",
    ),
    (
        "advertise-client-urls",
        "tests/black_box/api/one_member.rs",
        "member_list_health_and_version_are_correct",
    ),
    ("auth-token", "tests/black_box/security/auth.rs", "jwt_tokens_interoperate_with_etcd"),
    ("auth-token-ttl", "tests/black_box/security/auth.rs", "unused_token_expires"),
    ("auto-compaction-mode", "tests/black_box/api/quota.rs", "history_is_compacted_by_age"),
    ("auto-compaction-retention", "tests/black_box/api/quota.rs", "history_is_compacted_by_age"),
    ("bcrypt-cost", "tests/black_box/security/auth.rs", "password_hash_uses_the_configured_cost"),
    (
        "compact-hash-check-time",
        "tests/black_box/cluster/members.rs",
        "corruption_checks_pass_in_a_mixed_cluster",
    ),
    (
        "corrupt-check-time",
        "tests/black_box/cluster/members.rs",
        "corruption_checks_pass_in_a_mixed_cluster",
    ),
    ("cors", "tests/black_box/process/settings.rs", "cors_allows_only_the_listed_origins"),
    (
        "data-dir",
        "tests/black_box/api/one_member.rs",
        "flags_and_environment_work_like_the_config_file",
    ),
    (
        "discovery-cacert",
        "tests/black_box/cluster/discovery.rs",
        "discovery_supports_tls_and_authentication",
    ),
    (
        "discovery-cert",
        "tests/black_box/cluster/discovery.rs",
        "discovery_supports_tls_and_authentication",
    ),
    (
        "discovery-dial-timeout",
        "crates/server/server/src/boot/discovery.rs",
        "client_options_follow_the_flags",
    ),
    (
        "discovery-endpoints",
        "tests/black_box/cluster/discovery.rs",
        "members_discover_each_other_by_token",
    ),
    (
        "discovery-insecure-skip-tls-verify",
        "tests/black_box/cluster/discovery.rs",
        "discovery_supports_tls_and_authentication",
    ),
    (
        "discovery-insecure-transport",
        "tests/black_box/cluster/discovery.rs",
        "discovery_supports_tls_and_authentication",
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
    (
        "discovery-key",
        "tests/black_box/cluster/discovery.rs",
        "discovery_supports_tls_and_authentication",
    ),
    (
        "discovery-password",
        "tests/black_box/cluster/discovery.rs",
        "discovery_supports_tls_and_authentication",
    ),
    (
        "discovery-request-timeout",
        "crates/server/server/src/boot/discovery.rs",
        "client_options_follow_the_flags",
    ),
    (
        "discovery-srv",
        "crates/server/server/src/boot/srv.rs",
        "member_is_identified_by_its_address",
    ),
    (
        "discovery-srv-name",
        "crates/server/server/src/boot/srv.rs",
        "service_name_may_have_a_suffix",
    ),
    (
        "discovery-token",
        "tests/black_box/cluster/discovery.rs",
        "members_discover_each_other_by_token",
    ),
    (
        "discovery-user",
        "tests/black_box/cluster/discovery.rs",
        "discovery_supports_tls_and_authentication",
    ),
    (
        "downgrade-check-time",
        "tests/black_box/cluster/members.rs",
        "downgrade_is_validated_enabled_and_canceled",
    ),
    ("distributed-tracing-address", "tests/black_box/process/observe.rs", "calls_are_traced"),
    ("distributed-tracing-instance-id", "tests/black_box/process/observe.rs", "calls_are_traced"),
    ("distributed-tracing-sampling-rate", "tests/black_box/process/observe.rs", "calls_are_traced"),
    ("distributed-tracing-service-name", "tests/black_box/process/observe.rs", "calls_are_traced"),
    ("enable-distributed-tracing", "tests/black_box/process/observe.rs", "calls_are_traced"),
    ("enable-log-rotation", "tests/black_box/process/observe.rs", "log_file_is_rotated"),
    ("enable-console", "tests/black_box/tools/console.rs", "console_is_disabled_by_default"),
    ("console-writable", "tests/black_box/tools/console.rs", "users_sign_in_over_tls_and_edit"),
    ("enable-pprof", "tests/black_box/process/observe.rs", "go_tool_pprof_reads_profiles"),
    ("log-rotation-config-json", "tests/black_box/process/observe.rs", "log_file_is_rotated"),
    (
        "election-timeout",
        "tests/black_box/process/settings.rs",
        "quorum_loss_is_detected_after_the_election_timeout",
    ),
    ("enable-grpc-gateway", "tests/black_box/protocols/json_gateway.rs", "gateway_can_be_disabled"),
    ("enable-v2", "tests/black_box/process/settings.rs", "v2_api_can_be_disabled"),
    ("feature-gates", "crates/server/config/src/support/tests.rs", "every_gate_is_accounted_for"),
    (
        "force-new-cluster",
        "tests/black_box/cluster/members.rs",
        "force_new_cluster_keeps_data_and_can_grow",
    ),
    (
        "grpc-keepalive-interval",
        "tests/black_box/process/settings.rs",
        "idle_connections_are_pinged",
    ),
    (
        "grpc-keepalive-timeout",
        "tests/black_box/process/settings.rs",
        "idle_connections_are_pinged",
    ),
    (
        "grpc-keepalive-min-time",
        "tests/black_box/load/connections.rs",
        "excessive_pings_get_the_same_goaway_as_in_etcd",
    ),
    (
        "heartbeat-interval",
        "tests/black_box/process/settings.rs",
        "heartbeat_interval_sets_the_heartbeat_rate",
    ),
    (
        "host-whitelist",
        "tests/black_box/protocols/http_endpoints.rs",
        "only_listed_hosts_and_origins_are_allowed",
    ),
    ("initial-advertise-peer-urls", "tests/black_box/api/one_member.rs", "member_ids_match_etcd"),
    (
        "initial-cluster",
        "tests/black_box/process/errors.rs",
        "initial_cluster_without_own_name_or_url_is_rejected",
    ),
    ("initial-cluster-state", "tests/black_box/cluster/members.rs", "cluster_grows_and_shrinks"),
    ("initial-cluster-token", "tests/black_box/api/one_member.rs", "member_ids_match_etcd"),
    (
        "initial-election-tick-advance",
        "tests/black_box/process/settings.rs",
        "initial_election_tick_advance_can_be_disabled",
    ),
    (
        "initial-root-password-file",
        "tests/black_box/security/initial_root.rs",
        "racing_members_enable_authentication_once",
    ),
    (
        "listen-client-http-urls",
        "tests/black_box/protocols/json_gateway.rs",
        "http_can_use_separate_listeners",
    ),
    (
        "listen-client-urls",
        "tests/black_box/process/errors.rs",
        "port_conflict_error_names_the_address",
    ),
    (
        "listen-metrics-urls",
        "tests/black_box/process/metrics.rs",
        "metrics_listeners_serve_metrics_and_health",
    ),
    (
        "listen-peer-urls",
        "tests/black_box/process/errors.rs",
        "port_conflict_error_names_the_address",
    ),
    (
        "log-format",
        "tests/black_box/process/settings.rs",
        "log_format_level_and_outputs_are_applied",
    ),
    (
        "log-level",
        "tests/black_box/process/settings.rs",
        "log_format_level_and_outputs_are_applied",
    ),
    (
        "log-outputs",
        "tests/black_box/process/settings.rs",
        "log_format_level_and_outputs_are_applied",
    ),
    ("logger", "tests/black_box/process/log.rs", "capnslog_reports_a_lost_member"),
    (
        "max-concurrent-streams",
        "tests/black_box/process/settings.rs",
        "streams_per_connection_are_limited",
    ),
    (
        "max-learners",
        "tests/black_box/cluster/learners.rs",
        "restart_without_max_learners_keeps_all_voters",
    ),
    (
        "max-request-bytes",
        "tests/black_box/process/settings.rs",
        "txn_ops_and_request_size_are_limited",
    ),
    ("max-txn-ops", "tests/black_box/process/settings.rs", "txn_ops_and_request_size_are_limited"),
    ("max-wals", "tests/black_box/process/settings.rs", "max_wals_zero_keeps_all_segments"),
    ("memory-budget-bytes", "tests/black_box/api/differential.rs", "random_requests_match_etcd"),
    (
        "audit-log",
        "tests/black_box/security/audit.rs",
        "every_entry_point_is_audited_without_secrets",
    ),
    (
        "audit-log-rotation-config-json",
        "tests/black_box/security/audit.rs",
        "kill_loses_only_the_latest_records",
    ),
    (
        "auto-disarm",
        "tests/black_box/api/quota.rs",
        "auto_disarm_clears_nospace_when_space_is_freed",
    ),
    ("metrics", "tests/black_box/process/metrics.rs", "metric_families_match_etcd"),
    ("name", "tests/black_box/api/one_member.rs", "member_list_health_and_version_are_correct"),
    (
        "pre-vote",
        "tests/black_box/process/settings.rs",
        "pre_vote_keeps_an_isolated_member_from_campaigning",
    ),
    (
        "quota-backend-bytes",
        "tests/black_box/api/quota.rs",
        "full_store_rejects_growth_until_compacted_and_disarmed",
    ),
    (
        "scrub-interval",
        "tests/black_box/storage/damage.rs",
        "scrub_detects_corruption_in_unread_data",
    ),
    (
        "snap-db-max-age",
        "tests/black_box/storage/etcd_db.rs",
        "every_reader_rejects_the_placeholder",
    ),
    (
        "peer-verify-sender",
        "tests/black_box/security/peer_tls.rs",
        "verify_sender_rejects_a_stream_with_a_mismatched_certificate",
    ),
    ("autopilot-size", "tests/black_box/cluster/autopilot.rs", "cluster_follows_random_operations"),
    (
        "autopilot-peers",
        "tests/black_box/cluster/autopilot.rs",
        "dns_name_finds_all_members_over_tls",
    ),
    (
        "autopilot-retire",
        "tests/black_box/cluster/health/autopilot.rs",
        "spare_takes_over_from_a_retiring_voter",
    ),
    (
        "autopilot-grace",
        "tests/black_box/cluster/autopilot.rs",
        "cluster_follows_random_operations",
    ),
    (
        "leader-priority",
        "tests/black_box/cluster/failover.rs",
        "leadership_returns_to_the_preferred_member",
    ),
    ("witness", "tests/black_box/cluster/witness.rs", "survivor_continues_and_nothing_is_lost"),
    (
        "max-client-connections",
        "tests/black_box/load/client_limits.rs",
        "connection_limit_is_configurable",
    ),
    ("max-client-rpcs", "tests/black_box/load/client_limits.rs", "rpc_limit_is_configurable"),
    (
        "max-watchers-per-stream",
        "tests/black_box/load/client_limits.rs",
        "watcher_limit_is_configurable",
    ),
    ("network-threads", "tests/black_box/process/idle.rs", "network_threads_are_configurable"),
    (
        "autopilot-insecure",
        "tests/black_box/process/check_config.rs",
        "unprotected_autopilot_is_rejected",
    ),
    (
        "found-once",
        "tests/black_box/cluster/histories/founding.rs",
        "generated_files_found_only_once",
    ),
    (
        "read-replica",
        "tests/black_box/cluster/replicas.rs",
        "replicas_serve_clients_and_never_vote",
    ),
    ("auto-promote", "tests/black_box/cluster/members.rs", "learner_is_promoted_automatically"),
    (
        "snapshot-send-rate-bytes",
        "tests/black_box/cluster/catch_up.rs",
        "snapshot_respects_the_send_rate_limit",
    ),
    ("state-check-interval", "tests/black_box/storage/damage.rs", "diverged_member_is_rebuilt"),
    (
        "snapshot-catchup-entries",
        "tests/black_box/process/metrics.rs",
        "snapshots_between_members_are_counted",
    ),
    (
        "snapshot-count",
        "tests/black_box/process/metrics.rs",
        "snapshots_between_members_are_counted",
    ),
    (
        "strict-reconfig-check",
        "tests/black_box/cluster/members.rs",
        "strict_reconfig_check_rejects_unsafe_changes",
    ),
    ("wal-dir", "tests/black_box/process/settings.rs", "wal_dir_sets_the_wal_location"),
    (
        "warning-apply-duration",
        "tests/black_box/process/settings.rs",
        "reads_slower_than_warning_apply_duration_are_logged",
    ),
    (
        "warning-unary-request-duration",
        "tests/black_box/process/log.rs",
        "lines_that_tools_wait_for_are_logged",
    ),
    (
        "watch-progress-notify-interval",
        "tests/black_box/api/watch.rs",
        "idle_watchers_are_notified_of_progress",
    ),
];

/// Feature gates that have an effect, each with the path and name of the test that covers it.
const GATE_EFFECTS: &[(Feature, &str, &str)] = &[
    (
        Feature::CompactHashCheck,
        "tests/black_box/cluster/members.rs",
        "corruption_checks_pass_in_a_mixed_cluster",
    ),
    (
        Feature::InitialCorruptCheck,
        "tests/black_box/cluster/members.rs",
        "corruption_checks_pass_in_a_mixed_cluster",
    ),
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
    let (defaults, mut group) = (Config::default(), "");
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
