//! The table of server settings. Each row defines a flag, field, type, default, configuration file
//! key and help text.
//!
//! Flag parsing, the environment, the file loader and `--help` all use this table, so they cannot
//! disagree. A flag's environment variable is `ETCD_` plus its name in upper case with underscores.
//! The file key is the flag name unless the row has an `at` clause; `at ""` means that the setting
//! has no file key. A row with an empty flag name is available only in the file.
//!
//! Each help text must make sense on its own. A setting that etcd lacks has the clause
//! `origin Quoin`, which enables unit suffixes and appends "quoin only." to its help.
//!
//! See `flags` for flags that are not settings (`--version`, `--config-file`) and `legacy` for
//! removed flags.

use std::collections::BTreeSet;

use quoin_gocompat::{GoDuration, Url, parse_size};
use quoin_yaml::YamlNode;

use super::gates::FeatureGates;
use super::value::{ClusterState, Hosts, LoadValueError, Origins, Setting};

/// The project that defines a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SettingOrigin {
    /// etcd has the setting too, so its values keep etcd's syntax.
    Etcd,
    /// Only quoin has the setting.
    Quoin,
}

/// One setting in the table, with type-erased accessors.
pub(super) struct SettingRow {
    pub(super) flag: &'static str,
    /// The dotted key path in the configuration file. Empty if the setting has no file key.
    pub(super) key: &'static str,
    pub(super) group: &'static str,
    pub(super) help: &'static str,
    origin: SettingOrigin,
    pub(super) is_bool: bool,
    pub(super) go_type: &'static str,
    pub(super) set: fn(&mut Config, &str) -> Result<(), String>,
    pub(super) load: fn(&mut Config, &YamlNode) -> Result<(), LoadValueError>,
    pub(super) show: fn(&Config) -> String,
}

impl SettingRow {
    /// Converts a duration or size with a unit suffix to flag syntax. Returns `None` unless this is
    /// a quoin-only setting: etcd's own settings take no units in the file, so that the file stays
    /// valid for etcd.
    pub(super) fn with_unit(&self, text: &str) -> Option<String> {
        if self.origin == SettingOrigin::Etcd {
            return None;
        }
        if self.flag.ends_with("-bytes") {
            return parse_size(text).map(|bytes| bytes.to_string());
        }
        (self.go_type == GoDuration::GO_TYPE).then(|| text.to_owned())
    }
}

/// Looks up a row by flag name.
pub(super) fn row(flag: &str) -> Option<&'static SettingRow> {
    ROWS.iter().find(|row| row.flag == flag && !flag.is_empty())
}

fn url(text: &str) -> Vec<Url> {
    vec![Url::parse(text).expect("the defaults are well formed")]
}

fn text(text: &str) -> String {
    text.to_owned()
}

fn secs(seconds: i64) -> GoDuration {
    GoDuration::from_secs(seconds)
}

fn millis(millis: i64) -> GoDuration {
    GoDuration::from_millis(millis)
}

/// Expands to a row's complete help text.
macro_rules! help_text {
    ($help:literal) => {
        $help
    };
    ($help:literal, Quoin) => {
        concat!($help, " quoin only.")
    };
}

macro_rules! settings {
    ($( $group:literal { $(
        $flag:literal $field:ident: $type:ty = $default:expr,
        $(at $key:literal,)? $(origin $origin:ident,)? $help:literal;
    )* } )*) => {
        /// The server configuration, from flags, the environment or a configuration file.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Config {
            $( $( #[doc = help_text!($help $(, $origin)?)] pub $field: $type, )* )*
            /// Whether `enable-v2` was set to true explicitly, rather than by default.
            pub v2_is_explicit: bool,
            /// The stage set by `v2-deprecation`, or empty if unset.
            pub v2_deprecation: String,
            /// The password of root for a new cluster, if a variable has it instead of a file.
            pub initial_root_password: String,
        }

        impl Default for Config {
            fn default() -> Self {
                Self {
                    $( $( $field: $default, )* )*
                    v2_is_explicit: false,
                    v2_deprecation: String::new(),
                    initial_root_password: String::new(),
                }
            }
        }

        /// Every setting, in the order of the help text.
        pub(super) static ROWS: &[SettingRow] = &[ $( $( SettingRow {
            flag: $flag,
            key: [$( $key, )? $flag][0],
            group: $group,
            help: help_text!($help $(, $origin)?),
            origin: [$( SettingOrigin::$origin, )? SettingOrigin::Etcd][0],
            is_bool: <$type as Setting>::IS_BOOL,
            go_type: <$type as Setting>::GO_TYPE,
            set: |config, text| config.$field.set(text),
            load: |config, node| config.$field.load(node),
            show: |config| config.$field.show(),
        }, )* )* ];
    };
}

settings! {
    "Member" {
        "name" name: String = text("default"),
            "Human-readable name of this member. Must be unique within the cluster.";
        "data-dir" data_dir: String = String::new(),
            "Path to the data directory. Empty means ${name}.etcd.";
        "wal-dir" wal_dir: String = String::new(),
            "Path to a dedicated directory for the write-ahead log (WAL). Empty means \
             member/wal in the data directory.";
        "snapshot-count" snapshot_count: u64 = 10_000,
            "Number of applied Raft entries that triggers a checkpoint of the state to \
             disk. A large store with few changes checkpoints less often.";
        "snapshot-catchup-entries" snapshot_catchup_entries: u64 = 5_000,
            "Number of Raft entries retained after a checkpoint, so that a slow follower \
             can catch up without a snapshot.";
        "snapshot-send-rate-bytes" snapshot_send_rate_bytes: u64 = 0,
            origin Quoin,
            "Maximum rate, in bytes per second, for sending a snapshot to a follower. 0 \
             means unlimited; other values are raised to at least 65536.";
        "heartbeat-interval" heartbeat_interval: usize = 100,
            "Interval, in milliseconds, between the leader's heartbeats.";
        "election-timeout" election_timeout: usize = 1_000,
            "Time, in milliseconds, without a heartbeat before a follower starts an \
             election. Must be at least five times --heartbeat-interval and at most \
             50000.";
        "initial-election-tick-advance" initial_election_tick_advance: bool = true,
            "Fast-forward the election timer at startup, so that the first election \
             starts sooner.";
        "listen-peer-urls" listen_peer_urls: Vec<Url> = url("http://localhost:2380"),
            "Comma-separated URLs to listen on for peer traffic.";
        "listen-client-urls" listen_client_urls: Vec<Url> = url("http://localhost:2379"),
            "Comma-separated URLs to listen on for client traffic. They serve both gRPC \
             and HTTP, unless --listen-client-http-urls is set.";
        "listen-client-http-urls" listen_client_http_urls: Vec<Url> = Vec::new(),
            "Comma-separated URLs to listen on for HTTP client traffic. If set, \
             --listen-client-urls serves only gRPC.";
        "max-snapshots" max_snapshots: usize = 5,
            "No effect; accepted for etcd compatibility. quoin always keeps the five \
             newest snapshot files. Deprecated since etcd 3.6.";
        "max-wals" max_wals: usize = 5,
            "WAL file retention. 0 keeps all files. With any other value, files are \
             deleted once they are no longer needed, except that a member with \
             --backup-to keeps this many (at least 2).";
        "memory-mlock" memory_mlock: bool = false,
            "No effect; accepted for etcd compatibility. quoin has no memory-mapped \
             database to lock in RAM.";
        "quota-backend-bytes" quota_backend_bytes: i64 = 0,
            "Size of the stored data, in bytes, at which the NOSPACE alarm is raised and \
             writes are rejected. 0 means 2 GiB; a negative value disables the quota.";
        "auto-disarm" auto_disarm: bool = false,
            origin Quoin,
            "Automatically disarm this member's NOSPACE alarm once the stored data is \
             below 90% of --quota-backend-bytes.";
        "memory-budget-bytes" memory_budget_bytes: usize = 32 << 20,
            origin Quoin,
            "Size, in bytes, of the in-memory cache of records that are already on disk. \
             The newest records stay cached.";
        "scrub-interval" scrub_interval: GoDuration = secs(24 * 60 * 60),
            origin Quoin,
            "Interval between background scans of all stored data for corruption. 0 \
             disables the scans.";
        "snap-db-max-age" snap_db_max_age: GoDuration = secs(1),
            origin Quoin,
            "Interval at which changes are written to member/snap/db, the copy of the data \
             in etcd's format. 0 replaces that file with a marker that etcd rejects.";
        "state-check-interval" state_check_interval: GoDuration = secs(5),
            origin Quoin,
            "Interval between comparisons of this member's state hash with those of its \
             peers. 0 disables the check.";
        "backend-bbolt-freelist-type" backend_bbolt_freelist_type: String = text("map"),
            "No effect; accepted for etcd compatibility. quoin has no bbolt freelist \
             (array or map).";
        "backend-batch-interval" backend_batch_interval: GoDuration = secs(0),
            "No effect; accepted for etcd compatibility. quoin has no bbolt transactions \
             to batch by time.";
        "backend-batch-limit" backend_batch_limit: isize = 0,
            "No effect; accepted for etcd compatibility. quoin has no bbolt transactions \
             to batch by operation count.";
        "max-txn-ops" max_txn_ops: usize = 128,
            "Maximum number of operations in a transaction.";
        "max-request-bytes" max_request_bytes: usize = 1_572_864,
            "Maximum size, in bytes, of a client request.";
        "max-concurrent-streams" max_concurrent_streams: u32 = u32::MAX,
            "Maximum number of concurrent HTTP/2 streams on one client connection.";
        "max-client-connections" max_client_connections: u32 = 1 << 16,
            origin Quoin,
            "Maximum number of client connections, if the open file limit allows that \
             many.";
        "max-client-rpcs" max_client_rpcs: u32 = 1 << 17,
            origin Quoin,
            "Maximum number of RPCs and open streams of all clients.";
        "max-watchers-per-stream" max_watchers_per_stream: u32 = 1 << 17,
            origin Quoin,
            "Maximum number of watchers on one watch stream. A network thread holds eight \
             times as many, and at least 1048576.";
        "network-threads" network_threads: u32 = 0,
            origin Quoin,
            "Number of threads that serve clients, at most 64. 0 uses up to 16: \
             GOMAXPROCS if it is set, or else the number of CPUs.";
        "grpc-keepalive-min-time" grpc_keepalive_min_time: GoDuration = secs(5),
            "Minimum interval between keepalive pings from a client. Clients that ping \
             more often are disconnected.";
        "grpc-keepalive-interval" grpc_keepalive_interval: GoDuration = secs(7_200),
            "Idle time after which the server sends a keepalive ping to a client. 0 \
             disables server pings.";
        "grpc-keepalive-timeout" grpc_keepalive_timeout: GoDuration = secs(20),
            "Time to wait for a client's response to a keepalive ping before closing the \
             connection. 0 disables server pings.";
        "socket-reuse-port" socket_reuse_port: bool = false, at "socket-options.reuse-port",
            "Set SO_REUSEPORT on listeners, which allows binding a port that is already in use.";
        "socket-reuse-address" socket_reuse_address: bool = false,
            at "socket-options.reuse-address",
            "No effect; accepted for etcd compatibility. quoin can always bind an \
             address in the TIME_WAIT state.";
        "enable-grpc-gateway" enable_grpc_gateway: bool = true,
            "Enable the gRPC gateway, which serves the v3 API as JSON over HTTP.";
        "raft-read-timeout" raft_read_timeout: GoDuration = secs(5), at "",
            "No effect; accepted for etcd compatibility. quoin uses a fixed read timeout \
             for peer connections.";
        "raft-write-timeout" raft_write_timeout: GoDuration = secs(5), at "",
            "No effect; accepted for etcd compatibility. quoin uses a fixed write \
             timeout for peer connections.";
        "feature-gates" feature_gates: FeatureGates = FeatureGates::default(),
            "Comma-separated name=true|false pairs that enable or disable alpha and beta \
             features, such as InitialCorruptCheck=true.";
    }
    "Clustering" {
        "initial-advertise-peer-urls" initial_advertise_peer_urls: Vec<Url>
            = url("http://localhost:2380"),
            "Comma-separated peer URLs that this member advertises to the rest of the cluster.";
        "initial-cluster" initial_cluster: String = text("default=http://localhost:2380"),
            "Initial cluster membership for bootstrapping: comma-separated name=URL \
             pairs, one for each peer URL of each member.";
        "initial-cluster-state" initial_cluster_state: ClusterState = ClusterState::New,
            "Whether this member bootstraps a new cluster ('new') or joins a cluster to \
             which it has been added ('existing'). Used only on the first start.";
        "initial-cluster-token" initial_cluster_token: String = text("etcd-cluster"),
            "Token that identifies the cluster during bootstrap. Members with different \
             tokens never join the same cluster, even if they use the same addresses.";
        "advertise-client-urls" advertise_client_urls: Vec<Url> = url("http://localhost:2379"),
            "Comma-separated client URLs that this member advertises to clients. \
             Required if --listen-client-urls is set.";
        "discovery-token" discovery_token: String = String::new(), at "discovery-config.token",
            "Token that identifies the cluster to bootstrap in the v3 discovery service. \
             Requires --discovery-endpoints.";
        "discovery-endpoints" discovery_endpoints: BTreeSet<String> = BTreeSet::new(),
            at "discovery-config.client.endpoints",
            "Comma-separated gRPC endpoints of the v3 discovery service. Requires \
             --discovery-token.";
        "discovery-dial-timeout" discovery_dial_timeout: GoDuration = secs(2),
            at "discovery-config.client.dial-timeout",
            "Timeout for connecting to the v3 discovery service.";
        "discovery-request-timeout" discovery_request_timeout: GoDuration = secs(5),
            at "discovery-config.client.request-timeout",
            "Timeout for a request to the v3 discovery service.";
        "discovery-keepalive-time" discovery_keepalive_time: GoDuration = secs(2),
            at "discovery-config.client.keepalive-time",
            "Idle time after which a keepalive ping is sent to the v3 discovery service.";
        "discovery-keepalive-timeout" discovery_keepalive_timeout: GoDuration = secs(6),
            at "discovery-config.client.keepalive-timeout",
            "Time to wait for the v3 discovery service to respond to a keepalive ping \
             before closing the connection.";
        "discovery-insecure-transport" discovery_insecure_transport: bool = true,
            at "discovery-config.client.secure.insecure-transport",
            "Connect to the v3 discovery service without TLS. Ignored if another \
             discovery TLS flag is set.";
        "discovery-insecure-skip-tls-verify" discovery_insecure_skip_tls_verify: bool = false,
            at "discovery-config.client.secure.insecure-skip-tls-verify",
            "Skip verification of the v3 discovery service's TLS certificate. Use only \
             for testing.";
        "discovery-cert" discovery_cert: String = String::new(),
            at "discovery-config.client.secure.cert",
            "Path to the TLS client certificate presented to the v3 discovery service.";
        "discovery-key" discovery_key: String = String::new(),
            at "discovery-config.client.secure.key",
            "Path to the private key for --discovery-cert.";
        "discovery-cacert" discovery_cacert: String = String::new(),
            at "discovery-config.client.secure.cacert",
            "Path to the CA bundle used to verify the v3 discovery service's TLS certificate.";
        "discovery-user" discovery_user: String = String::new(),
            at "discovery-config.client.auth.username",
            "User name, or name:password, for authenticating to the v3 discovery service.";
        "discovery-password" discovery_password: String = String::new(),
            at "discovery-config.client.auth.password",
            "Password for --discovery-user. If set, --discovery-user is read as a name only.";
        "discovery-srv" discovery_srv: String = String::new(),
            "DNS domain whose SRV records list the initial cluster members.";
        "discovery-srv-name" discovery_srv_name: String = String::new(),
            "Suffix appended to the service name in the DNS SRV queries of --discovery-srv.";
        "strict-reconfig-check" strict_reconfig_check: bool = true,
            "Reject membership changes that would cause the cluster to lose quorum.";
        "pre-vote" pre_vote: bool = true,
            "Enable Raft pre-vote: a member checks that it could win before starting an \
             election, so that it does not disrupt the cluster when it rejoins after a \
             partition.";
        "auto-compaction-mode" auto_compaction_mode: String = text("periodic"),
            "How to interpret --auto-compaction-retention: 'periodic' for a period of \
             time, 'revision' for a number of revisions.";
        "auto-compaction-retention" auto_compaction_retention: String = text("0"),
            "Amount of history that automatic compaction keeps. With \
             --auto-compaction-mode=periodic, a duration such as 30m or a number of \
             hours; with revision, a number of revisions. 0 disables automatic \
             compaction.";
    }
    "Security" {
        "cert-file" cert_file: String = String::new(), at "client-transport-security.cert-file",
            "Path to the TLS server certificate presented to clients.";
        "key-file" key_file: String = String::new(), at "client-transport-security.key-file",
            "Path to the private key for --cert-file.";
        "client-cert-auth" client_cert_auth: bool = false,
            at "client-transport-security.client-cert-auth",
            "Require clients to present a TLS certificate signed by a trusted CA (see \
             --trusted-ca-file).";
        "client-cert-file" client_cert_file: String = String::new(),
            at "client-transport-security.client-cert-file",
            "No effect; accepted for etcd compatibility. quoin needs no client \
             certificate for its own client URLs, because it never connects to them.";
        "client-key-file" client_key_file: String = String::new(),
            at "client-transport-security.client-key-file",
            "No effect; accepted for etcd compatibility. In etcd, the private key for \
             --client-cert-file.";
        "client-crl-file" client_crl_file: String = String::new(), at "",
            "Path to the certificate revocation list (CRL) for client certificates.";
        "client-cert-allowed-hostname" client_cert_allowed_hostname: Vec<String> = Vec::new(),
            at "client-transport-security.allowed-hostname",
            "Comma-separated host names. If set, a client certificate must be valid for \
             one of them.";
        "" client_cert_allowed_cn: Vec<String> = Vec::new(),
            at "client-transport-security.allowed-cn",
            "List of common names. If set, a client certificate must have one of them as \
             its CN. Available only in the configuration file.";
        "" client_skip_client_san_verification: bool = false,
            at "client-transport-security.skip-client-san-verification",
            "No effect; accepted for etcd compatibility. quoin never checks a client's \
             address against its certificate. Available only in the configuration file.";
        "trusted-ca-file" trusted_ca_file: String = String::new(),
            at "client-transport-security.trusted-ca-file",
            "Path to the CA bundle used to verify client certificates.";
        "auto-tls" auto_tls: bool = false, at "client-transport-security.auto-tls",
            "Generate a self-signed TLS certificate for client connections.";
        "peer-cert-file" peer_cert_file: String = String::new(),
            at "peer-transport-security.cert-file",
            "Path to the TLS certificate presented to peers.";
        "peer-key-file" peer_key_file: String = String::new(),
            at "peer-transport-security.key-file",
            "Path to the private key for --peer-cert-file.";
        "peer-client-cert-auth" peer_client_cert_auth: bool = false,
            at "peer-transport-security.client-cert-auth",
            "Require connecting peers to present a TLS certificate signed by a trusted \
             CA (see --peer-trusted-ca-file).";
        "peer-client-cert-file" peer_client_cert_file: String = String::new(),
            at "peer-transport-security.client-cert-file",
            "Path to the TLS client certificate for outgoing peer connections. Empty \
             means the certificate in --peer-cert-file.";
        "peer-client-key-file" peer_client_key_file: String = String::new(),
            at "peer-transport-security.client-key-file",
            "Path to the private key for --peer-client-cert-file.";
        "peer-trusted-ca-file" peer_trusted_ca_file: String = String::new(),
            at "peer-transport-security.trusted-ca-file",
            "Path to the CA bundle used to verify peer certificates.";
        "peer-cert-allowed-cn" peer_cert_allowed_cn: Vec<String> = Vec::new(),
            at "peer-transport-security.allowed-cn",
            "Comma-separated common names. If set, a connecting peer's certificate must \
             have one of them as its CN.";
        "peer-cert-allowed-hostname" peer_cert_allowed_hostname: Vec<String> = Vec::new(),
            at "peer-transport-security.allowed-hostname",
            "Comma-separated host names. If set, a connecting peer's certificate must be \
             valid for one of them.";
        "peer-auto-tls" peer_auto_tls: bool = false, at "peer-transport-security.auto-tls",
            "Generate a self-signed TLS certificate for peer connections.";
        "self-signed-cert-validity" self_signed_cert_validity: usize = 1,
            "Validity, in years, of the self-signed certificates generated by --auto-tls \
             and --peer-auto-tls.";
        "peer-verify-sender" peer_verify_sender: bool = false,
            origin Quoin,
            "Require a connecting peer's certificate to be valid for a host in that \
             member's peer URLs. Requires --peer-trusted-ca-file.";
        "peer-crl-file" peer_crl_file: String = String::new(), at "",
            "Path to the certificate revocation list (CRL) for peer certificates.";
        "peer-skip-client-san-verification" peer_skip_client_san_verification: bool = false,
            at "peer-transport-security.skip-client-san-verification",
            "Skip checking a connecting peer's address against the subject alternative \
             names (SANs) in its certificate.";
        "cipher-suites" cipher_suites: Vec<String> = Vec::new(),
            "Comma-separated TLS 1.2 cipher suites for client and peer connections, in \
             order of preference. Empty selects secure defaults.";
        "tls-min-version" tls_min_version: String = text("TLS1.2"),
            "Minimum TLS version: TLS1.2 or TLS1.3.";
        "tls-max-version" tls_max_version: String = String::new(),
            "Maximum TLS version: TLS1.2 or TLS1.3. Empty means the newest supported version.";
        "cors" cors: Origins = Origins::default(),
            "Comma-separated origins allowed to make cross-origin (CORS) requests from a \
             browser. * allows all origins.";
        "host-whitelist" host_whitelist: Hosts = Hosts::any(),
            "Comma-separated host names accepted in the Host header of HTTP client \
             requests without TLS. Empty or * accepts all hosts.";
    }
    "Auth" {
        "auth-token" auth_token: String = text("simple"),
            "Type and options of authentication tokens: 'simple', or \
             'jwt,pub-key=PATH,priv-key=PATH,sign-method=METHOD,ttl=DURATION'.";
        "bcrypt-cost" bcrypt_cost: usize = 10,
            "Cost factor of the bcrypt hash for user passwords, from 4 to 31.";
        "auth-token-ttl" auth_token_ttl: usize = 300,
            "Time, in seconds, after its last use at which a 'simple' authentication \
             token expires.";
        "initial-root-password-file" initial_root_password_file: String = String::new(),
            origin Quoin,
            "Path to a file with the password of user root. A member that bootstraps a new \
             cluster creates that user and enables authentication before it serves clients. \
             Used only on the first start.";
    }
    "Profiling and Monitoring" {
        "enable-pprof" enable_pprof: bool = false,
            "Serve runtime profiles at /debug/pprof/ on the client URLs.";
        "enable-console" enable_console: bool = false,
            origin Quoin,
            "Serve the web console at /console/ on the client URLs. Requires \
             --enable-grpc-gateway.";
        "console-writable" console_writable: bool = false,
            origin Quoin,
            "Show the web console's controls for changing keys, leases, users, roles and limits. \
             Permissions are always determined by the user's roles. Requires \
             --enable-console.";
        "metrics" metrics: String = text("basic"),
            "Level of detail of the exported metrics: 'basic', or 'extensive' to add a \
             latency histogram for each gRPC method.";
        "listen-metrics-urls" listen_metrics_urls: Vec<Url> = Vec::new(),
            "Comma-separated additional URLs to listen on that serve only /metrics and \
             the health endpoints.";
    }
    "Logging" {
        "logger" logger: String = text("zap"),
            "Logger type: 'zap', or 'capnslog' (deprecated) for the log format of etcd \
             3.4 and earlier.";
        "log-outputs" log_outputs: BTreeSet<String> = BTreeSet::from([text("default")]),
            "Comma-separated log destinations: 'stderr', 'stdout' or paths of files to \
             append to. 'default' (standard error) and 'systemd/journal' cannot be \
             combined with other destinations.";
        "log-level" log_level: String = text("info"),
            "Minimum log level: debug, info, warn, error, panic or fatal.";
        "log-format" log_format: String = text("json"),
            "Log line format: 'json' or 'console'.";
        "enable-log-rotation" enable_log_rotation: bool = false,
            "Rotate the log file as configured by --log-rotation-config-json. Requires \
             exactly one file path in --log-outputs.";
        "log-rotation-config-json" log_rotation_config_json: String = text(DEFAULT_LOG_ROTATION),
            "Settings for --enable-log-rotation, as a JSON object: maxsize (file size in \
             MiB), maxage (days to keep rotated files), maxbackups (number of rotated \
             files to keep), localtime (use local time in file names) and compress (gzip \
             rotated files). 0 for maxage or maxbackups means no limit.";
        "audit-log" audit_log: String = String::new(),
            origin Quoin,
            "Path to the audit log, which records the user, source address, keys and \
             result of each client request, but never values or passwords. Empty disables \
             audit logging.";
        "audit-log-rotation-config-json" audit_log_rotation_config_json: String =
            text(r#"{"maxsize": 100, "maxbackups": 10}"#),
            origin Quoin,
            "Rotation settings for --audit-log, as a JSON object with the same fields as \
             --log-rotation-config-json: maxsize (MiB), maxage (days), maxbackups, \
             localtime and compress.";
        "warning-unary-request-duration" warning_unary_request_duration: GoDuration = millis(300),
            "Log a warning when a unary gRPC request takes longer than this.";
        "warning-apply-duration" warning_apply_duration: GoDuration = millis(100),
            "Log a warning when applying a request takes longer than this.";
    }
    "Backups" {
        "backup-to" backup_to: String = String::new(),
            origin Quoin,
            "URL to which this member continuously backs up its data: file:///path or \
             s3://bucket/prefix. Empty disables continuous backups.";
        "backup-key-file" backup_key_file: String = String::new(),
            origin Quoin,
            "Path to the encryption keys for --backup-to, one key of 64 hexadecimal \
             digits per line. The first key encrypts, and all keys decrypt. Empty \
             disables encryption.";
        "backup-log-interval" backup_log_interval: GoDuration = secs(5),
            origin Quoin,
            "Maximum delay before a committed write is uploaded to the --backup-to \
             location.";
        "backup-snapshot-interval" backup_snapshot_interval: GoDuration = secs(6 * 60 * 60),
            origin Quoin,
            "Interval between full snapshots uploaded to the --backup-to location.";
        "backup-retention" backup_retention: GoDuration = secs(7 * 24 * 60 * 60),
            origin Quoin,
            "How far back the --backup-to location must be restorable. Older backup data \
             is deleted; 0 keeps everything.";
        "backup-verify" backup_verify: bool = true,
            origin Quoin,
            "Run a test restore after each snapshot uploaded to the --backup-to \
             location.";
        "backup-scratch-dir" backup_scratch_dir: String = String::new(),
            origin Quoin,
            "Directory for the temporary files of --backup-to. Empty means a location \
             inside the data directory.";
    }
    "Distributed tracing" {
        "enable-distributed-tracing" enable_distributed_tracing: bool = false,
            "Enable distributed tracing of requests with OpenTelemetry.";
        "distributed-tracing-address" distributed_tracing_address: String = text("localhost:4317"),
            "Address of the OpenTelemetry collector that receives traces. Used with \
             --enable-distributed-tracing.";
        "distributed-tracing-service-name" distributed_tracing_service_name: String = text("etcd"),
            "Service name reported in distributed traces. Must be the same on all members.";
        "distributed-tracing-instance-id" distributed_tracing_instance_id: String = String::new(),
            "Instance ID reported in distributed traces. Must be unique for each member.";
        "distributed-tracing-sampling-rate" distributed_tracing_sampling_rate: isize = 0,
            "Number of requests per million to sample for distributed tracing, from 0 to 1000000.";
    }
    "Features" {
        "corrupt-check-time" corrupt_check_time: GoDuration = secs(0),
            "Interval between corruption checks, which compare the members' key-value \
             hashes. 0 disables the check.";
        "compact-hash-check-time" compact_hash_check_time: GoDuration = secs(60),
            "Interval between comparisons of the members' compaction hashes. Used only \
             if the CompactHashCheck feature gate is enabled.";
        "compaction-batch-limit" compaction_batch_limit: isize = 0,
            "No effect; accepted for etcd compatibility. quoin sizes its compaction \
             batches automatically.";
        "compaction-sleep-interval" compaction_sleep_interval: GoDuration = secs(0),
            "No effect; accepted for etcd compatibility. quoin compacts without blocking requests.";
        "watch-progress-notify-interval" watch_progress_notify_interval: GoDuration = secs(0),
            "Interval between progress notifications for watches that request them. 0 \
             means 10m; the minimum is 100ms.";
        "bootstrap-defrag-threshold-megabytes" bootstrap_defrag_threshold_megabytes: usize = 0,
            "No effect; accepted for etcd compatibility. quoin's store never needs \
             defragmentation.";
        "max-learners" max_learners: isize = 1,
            "Maximum number of learner members in the cluster.";
        "auto-promote" auto_promote: bool = false,
            origin Quoin,
            "While this member is the leader, automatically promote each learner that \
             has caught up to a voting member.";
        "autopilot-size" autopilot_size: usize = 0,
            origin Quoin,
            "Number of voting members that the cluster maintains by itself: it bootstraps \
             itself, adds new members and replaces lost ones. 0 disables autopilot. \
             Requires --autopilot-peers, a unique --name and a unique \
             --initial-cluster-token.";
        "autopilot-peers" autopilot_peers: Vec<Url> = Vec::new(),
            origin Quoin,
            "Comma-separated peer URLs at which autopilot looks for other members. \
             A host name stands for all of its addresses.";
        "autopilot-grace" autopilot_grace: GoDuration = secs(10 * 60),
            origin Quoin,
            "Time for which a member must be down, or a voting member unstable, before \
             autopilot removes it. A voting member is removed only if a spare can replace it, \
             and a read replica stays.";
        "autopilot-retire" autopilot_retire: bool = false,
            origin Quoin,
            "Ask autopilot to promote a spare in place of this member, and then to remove it. \
             The member exits once it is removed.";
        "autopilot-insecure" autopilot_insecure: bool = false,
            origin Quoin,
            "Allow autopilot on a peer port that does not verify certificates. Any host that \
             reaches the port can then join and read all data.";
        "found-once" found_once: bool = false,
            origin Quoin,
            "Bootstrap a cluster only if 'etcdutl cluster found' has allowed it in the data \
             directory. Otherwise a member without data waits to join. On by default with \
             autopilot.";
        "leader-priority" leader_priority: u32 = 0,
            origin Quoin,
            "Leadership moves to the healthy voting member with the highest priority.";
        "witness" witness: String = String::new(),
            origin Quoin,
            "URL of a witness that lets half of an even number of voting members continue: \
             s3://bucket/path, or the URL of an 'etcd witness' server. Applies if the cluster has \
             no witness.";
        "read-replica" read_replica: bool = false,
            origin Quoin,
            "Join as a read replica, which serves clients but never votes. Requires \
             autopilot or a prior 'etcdctl member add --read-replica'. Used only on the \
             first start.";
        "downgrade-check-time" downgrade_check_time: GoDuration = secs(5),
            "Interval between checks of whether a cluster downgrade has completed.";
    }
    "Legacy" {
        "enable-v2" enable_v2: bool = true,
            "Serve the etcd v2 API. Unless this flag is set, the API is off for data from etcd \
             and with --enable-grpc-gateway=false, and needs root under v3 authentication. With \
             the flag, only v2 authentication protects v2 keys.";
    }
    "Unsafe" {
        "force-new-cluster" force_new_cluster: bool = false,
            "Remove all other members and start a single-member cluster from this \
             member's data. Writes that only the other members have are lost.";
        "unsafe-no-fsync" unsafe_no_fsync: bool = false,
            "No effect; accepted for etcd compatibility. quoin always syncs writes to disk.";
    }
}

/// The default value of `--log-rotation-config-json`.
const DEFAULT_LOG_ROTATION: &str =
    r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;
