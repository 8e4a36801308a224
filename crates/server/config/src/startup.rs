//! Startup and shutdown log records that echo the configuration. Their messages and fields match
//! etcd's, because external tools search for them.

use quoin_log::{LogRecord, LogValue, record};

use super::gates::Feature;
use super::settings::{Config, ROWS};
use super::validate::url_strings;
use crate::version;

/// The quota used when `--quota-backend-bytes` is 0.
const DEFAULT_QUOTA_BYTES: i64 = 2 << 30;

/// The `v2-deprecation` value in the startup record, which is always etcd 3.7's default stage.
const V2_DEPRECATION: &str = "write-only";

impl Config {
    /// Returns the record to log before binding the peer listeners.
    pub fn peer_listeners_record(&self) -> LogRecord {
        let urls = url_strings(&self.listen_peer_urls);
        record!(Info, "configuring peer listeners", "listen-peer-urls" => urls)
    }

    /// Returns the record to log before binding the client listeners.
    pub fn client_listeners_record(&self) -> LogRecord {
        let urls = url_strings(&self.listen_client_urls);
        record!(Info, "configuring client listeners", "listen-client-urls" => urls)
    }

    /// Returns the record to log once all listeners are serving.
    pub fn serving_record(&self, member_id: u64) -> LogRecord {
        record!(
            Info,
            "now serving peer/client/metrics",
            "local-member-id" => format!("{member_id:x}"),
            "initial-advertise-peer-urls" => url_strings(&self.initial_advertise_peer_urls),
            "listen-peer-urls" => url_strings(&self.listen_peer_urls),
            "advertise-client-urls" => url_strings(&self.advertise_client_urls),
            "listen-client-urls" => url_strings(&self.listen_client_urls),
            "listen-metrics-urls" => url_strings(&self.listen_metrics_urls),
        )
    }

    /// Returns the two shutdown records: one to log before shutdown and one after.
    pub fn closing_records(&self) -> [LogRecord; 2] {
        let closing = |message: &'static str| {
            record!(
                Info,
                message,
                "name" => &self.name,
                "data-dir" => &self.data_dir,
                "advertise-peer-urls" => url_strings(&self.initial_advertise_peer_urls),
                "advertise-client-urls" => url_strings(&self.advertise_client_urls),
            )
        };
        [closing("closing etcd server"), closing("closed etcd server")]
    }

    /// Returns the effective quota in bytes. A negative value means that there is no quota.
    pub fn quota_bytes(&self) -> i64 {
        if self.quota_backend_bytes == 0 { DEFAULT_QUOTA_BYTES } else { self.quota_backend_bytes }
    }

    /// Returns the record to log before the member starts. The initial cluster fields are empty if
    /// the member is already initialized, because they are ignored in that case.
    pub fn starting_record(&self, member_initialized: bool) -> LogRecord {
        let mut record = record!(
            Info,
            "starting an etcd server",
            "etcd-version" => version::ETCD_VERSION,
            "git-sha" => version::GIT_SHA,
            "go-version" => version::GO_VERSION,
            "go-os" => version::go_os(),
            "go-arch" => version::go_arch(),
            "max-cpu-set" => quoin_gocompat::max_processors(),
            "max-cpu-available" => processors(),
            "member-initialized" => member_initialized,
        );

        self.add_member_fields(&mut record.fields);
        self.add_cluster_fields(&mut record.fields, member_initialized);
        self.add_feature_fields(&mut record.fields);
        for flag in DISCOVERY_FIELDS {
            self.add_setting(&mut record.fields, flag);
        }

        // Strip the password from a `name:password` value.
        let user = self.discovery_user.split(':').next().unwrap_or_default();
        record
            .with("discovery-user", user.to_owned())
            .with("downgrade-check-interval", self.downgrade_check_time.to_string())
            .with("max-learners", self.max_learners)
            .with("v2-deprecation", V2_DEPRECATION)
    }

    fn add_member_fields(&self, fields: &mut Vec<(&'static str, LogValue)>) {
        let has_address = self.feature_gates.enabled(Feature::SetMemberLocalAddr);
        let local_address = self.local_address().filter(|_| has_address);
        let local_address = local_address.map(|it| it.to_string()).unwrap_or_default();
        let election = self.heartbeat() * u32::try_from(self.election_ticks()).unwrap_or(u32::MAX);

        fields.extend([
            ("name", LogValue::from(&self.name)),
            ("data-dir", LogValue::from(&self.data_dir)),
            ("wal-dir", LogValue::from(&self.wal_dir)),
            ("wal-dir-dedicated", LogValue::from(&self.wal_dir)),
            ("member-dir", LogValue::from(self.member_dir().display().to_string())),
            ("force-new-cluster", LogValue::from(self.force_new_cluster)),
            ("heartbeat-interval", LogValue::from(self.heartbeat())),
            ("election-timeout", LogValue::from(election)),
            ("initial-election-tick-advance", LogValue::from(self.initial_election_tick_advance)),
            ("snapshot-count", LogValue::from(self.snapshot_count)),
            ("max-wals", LogValue::from(self.max_wals)),
            ("max-snapshots", LogValue::from(self.max_snapshots)),
            ("snapshot-catchup-entries", LogValue::from(self.snapshot_catchup_entries)),
            ("initial-advertise-peer-urls", url_strings(&self.initial_advertise_peer_urls).into()),
            ("listen-peer-urls", url_strings(&self.listen_peer_urls).into()),
            ("advertise-client-urls", url_strings(&self.advertise_client_urls).into()),
            ("listen-client-urls", url_strings(&self.listen_client_urls).into()),
            ("listen-metrics-urls", url_strings(&self.listen_metrics_urls).into()),
            ("local-address", LogValue::from(local_address)),
            ("cors", LogValue::Texts(self.cors.0.iter().cloned().collect())),
            ("host-whitelist", LogValue::Texts(self.host_whitelist.0.iter().cloned().collect())),
        ]);
    }

    fn add_cluster_fields(
        &self,
        fields: &mut Vec<(&'static str, LogValue)>,
        member_initialized: bool,
    ) {
        let (members, token) = if member_initialized {
            (String::new(), String::new())
        } else {
            let members = self.initial_cluster().unwrap_or_default();
            (members.to_string(), self.initial_cluster_token.clone())
        };
        fields.extend([
            ("initial-cluster", LogValue::from(members)),
            ("initial-cluster-state", LogValue::from(self.initial_cluster_state.to_string())),
            ("initial-cluster-token", LogValue::from(token)),
        ]);
    }

    fn add_feature_fields(&self, fields: &mut Vec<(&'static str, LogValue)>) {
        let retention = LogValue::Nanos(self.auto_compaction_nanos().unwrap_or(0));
        fields.extend([
            ("quota-backend-bytes", LogValue::from(self.quota_bytes())),
            ("max-request-bytes", LogValue::from(self.max_request_bytes)),
            ("max-concurrent-streams", LogValue::from(self.max_concurrent_streams)),
            ("pre-vote", LogValue::from(self.pre_vote)),
            ("feature-gates", LogValue::from(self.feature_gates.to_string())),
            (
                "initial-corrupt-check",
                LogValue::from(self.feature_gates.enabled(Feature::InitialCorruptCheck)),
            ),
            ("corrupt-check-time-interval", LogValue::from(self.corrupt_check_time.to_string())),
            ("compact-check-time-interval", LogValue::Nanos(self.compact_hash_check_time.nanos())),
            ("auto-compaction-mode", LogValue::from(&self.auto_compaction_mode)),
            ("auto-compaction-retention", retention.clone()),
            ("auto-compaction-interval", retention),
        ]);
    }

    /// Appends a log field with the name and current value of a flag.
    fn add_setting(&self, fields: &mut Vec<(&'static str, LogValue)>, flag: &str) {
        if let Some(row) = ROWS.iter().find(|row| row.flag == flag) {
            let value = (row.show)(self);
            let value = if row.is_bool { LogValue::Bool(value == "true") } else { value.into() };
            fields.push((row.flag, value));
        }
    }
}

/// The discovery settings included in the startup record. The password is deliberately omitted.
const DISCOVERY_FIELDS: [&str; 11] = [
    "discovery-token",
    "discovery-endpoints",
    "discovery-dial-timeout",
    "discovery-request-timeout",
    "discovery-keepalive-time",
    "discovery-keepalive-timeout",
    "discovery-insecure-transport",
    "discovery-insecure-skip-tls-verify",
    "discovery-cert",
    "discovery-key",
    "discovery-cacert",
];

fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}
