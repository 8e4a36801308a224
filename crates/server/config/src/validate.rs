//! Validates the configuration before startup. The checks use etcd's messages and run in etcd's
//! order, because only the first error is reported.
//!
//! See `cluster` for the bootstrap checks, which may need DNS, and `support` for settings that have
//! no effect.

use std::collections::BTreeSet;
use std::path::PathBuf;

use quoin_gocompat::{Url, quote};
use quoin_log::{Level, LineFormat, LogOutput, LogRecord, LogSettings, Rotation, record};

use super::gates::Feature;
use super::rotation;
use super::settings::Config;

/// The logger name used by etcd 3.4 and earlier.
const OLD_LOGGER: &str = "capnslog";

/// The `--log-outputs` value that selects the systemd journal.
const JOURNAL: &str = "systemd/journal";

/// The maximum election timeout, in milliseconds.
const MAX_ELECTION_MS: usize = 50_000;

/// The maximum number of voters under autopilot.
const AUTOPILOT_SIZE_MAX: usize = 9;
/// The minimum grace period, in election timeouts. A shorter one would replace restarting members.
const GRACE_ELECTIONS_MIN: u128 = 10;

/// The maximum trace sampling rate.
const MAX_SAMPLING_PER_MILLION: isize = 1_000_000;

/// The error message for `--listen-client-urls` without `--advertise-client-urls`.
pub(super) const UNSET_ADVERTISE_CLIENT_URLS: &str =
    "--advertise-client-urls is required when --listen-client-urls is set explicitly";

/// A check that is independent of the others. It appends its warnings to the list.
type RuleCheck = fn(&Config, &mut Vec<LogRecord>) -> Result<(), String>;

/// One validation step. Startup stops at the first that fails, and `--check-config` runs all.
pub(super) struct ValidationRule {
    /// The flags that the rule examines, which locate its error in the configuration file.
    pub(super) flags: &'static [&'static str],
    pub(super) check: RuleCheck,
}

const fn rule(flags: &'static [&'static str], check: RuleCheck) -> ValidationRule {
    ValidationRule { flags, check }
}

pub(super) const RULES: &[ValidationRule] = &[
    rule(&["listen-peer-urls"], |it, _| bindable(&it.listen_peer_urls)),
    rule(&["listen-client-urls"], |it, _| bindable(&it.listen_client_urls)),
    rule(&["listen-client-http-urls"], |it, _| bindable(&it.listen_client_http_urls)),
    rule(&["listen-client-http-urls"], Config::validate_http_urls),
    rule(&["listen-metrics-urls"], |it, _| bindable(&it.listen_metrics_urls)),
    rule(&["initial-advertise-peer-urls"], |it, _| it.validate_advertised_peer_urls()),
    rule(&["advertise-client-urls"], |it, _| it.validate_advertised_client_urls()),
    rule(&["discovery-srv", "discovery-endpoints"], |it, _| it.validate_bootstrap()),
    rule(&["autopilot-size"], |it, _| it.validate_autopilot()),
    rule(&["found-once"], |it, _| it.validate_found_once()),
    rule(&["election-timeout", "heartbeat-interval"], |it, _| it.validate_timing()),
    rule(&["listen-client-urls"], |it, _| it.validate_client_urls()),
    rule(&["auto-compaction-mode"], |it, _| it.validate_compaction_mode()),
    rule(&["enable-console"], |it, _| it.validate_console()),
    rule(&["distributed-tracing-sampling-rate", "feature-gates"], Config::validate_features),
    rule(&["max-client-connections"], |it, _| {
        positive("max-client-connections", it.max_client_connections)
    }),
    rule(&["max-client-rpcs"], |it, _| positive("max-client-rpcs", it.max_client_rpcs)),
    rule(&["max-watchers-per-stream"], |it, _| {
        positive("max-watchers-per-stream", it.max_watchers_per_stream)
    }),
    rule(&["network-threads"], |it, _| match it.network_threads {
        0..=64 => Ok(()),
        threads => Err(format!("--network-threads must be <=64 (set to {threads})")),
    }),
    rule(&["name"], Config::validate_name),
    rule(&["tls-min-version", "tls-max-version"], |it, _| it.validate_tls()),
];

fn positive(flag: &str, limit: u32) -> Result<(), String> {
    if limit == 0 { Err(format!("--{flag} must be at least 1")) } else { Ok(()) }
}

impl Config {
    /// Parses and returns the logging settings.
    ///
    /// # Errors
    ///
    /// Returns etcd's error message if a logging flag is invalid.
    pub fn log_settings(&self) -> Result<LogSettings, String> {
        let is_old = match self.logger.as_str() {
            "zap" => false,
            OLD_LOGGER => true,
            other => return Err(format!("unknown logger option {}", quote(other))),
        };

        self.check_log_outputs()?;
        let level = Level::parse(&self.log_level)
            .ok_or_else(|| format!("unrecognized level: {}", quote(&self.log_level)))?;
        let format = match self.log_format.as_str() {
            _ if is_old => LineFormat::Capnslog,
            "json" | "" => LineFormat::Json,
            "console" => LineFormat::Console,
            other => {
                return Err(format!("unknown log format: {other}, supported values json, console"));
            }
        };

        // Like etcd, parse the rotation settings only if rotation is enabled.
        let rotation =
            self.enable_log_rotation.then(|| rotation::parse(&self.log_rotation_config_json));
        let rotation = rotation.transpose()?;
        Ok(LogSettings { level, format, outputs: self.parsed_log_outputs(), rotation })
    }

    /// Returns the rotation settings of the audit log.
    ///
    /// # Errors
    /// Fails if `--audit-log-rotation-config-json` is invalid.
    pub fn audit_log_rotation(&self) -> Result<Rotation, String> {
        rotation::parse(&self.audit_log_rotation_config_json)
            .map_err(|reason| format!("--audit-log-rotation-config-json: {reason}"))
    }

    fn check_log_outputs(&self) -> Result<(), String> {
        let outputs = &self.log_outputs;
        if outputs.len() > 1 && outputs.contains("default") {
            return Err("multi logoutput for \"default\" is not supported yet".to_owned());
        }

        let is_file =
            |output: &&String| !matches!(output.as_str(), "default" | "stderr" | "stdout");
        let files = outputs.iter().filter(is_file).count();
        if self.enable_log_rotation && (files > 1 || (files == 0 && outputs.len() <= 1)) {
            let flag = "--log-rotate-config-json";
            return Err(format!(
                "--log-outputs requires a single file path when {flag} is defined"
            ));
        }

        if outputs.len() > 1 && outputs.contains(JOURNAL) {
            let quoted: Vec<String> = outputs.iter().map(quote).collect();
            let quoted = quoted.join(" ");
            return Err(format!(
                "running with systemd/journal but other '--log-outputs' values ([{quoted}]) are \
                 configured with 'default'; override 'default' value with something else"
            ));
        }
        Ok(())
    }

    fn parsed_log_outputs(&self) -> BTreeSet<LogOutput> {
        let discard = "/dev/null";
        if self.log_outputs.contains(discard) {
            return BTreeSet::from([LogOutput::File(PathBuf::from(discard))]);
        }
        let parse = |output: &String| match output.as_str() {
            "default" | "stderr" => LogOutput::Stderr,
            JOURNAL => LogOutput::Journal,
            "stdout" => LogOutput::Stdout,
            path => LogOutput::File(PathBuf::from(path)),
        };
        let outputs: BTreeSet<LogOutput> = self.log_outputs.iter().map(parse).collect();
        if outputs.is_empty() { BTreeSet::from([LogOutput::Stderr]) } else { outputs }
    }

    /// Validates everything except the logging settings. Appends warnings to `notes`, even on
    /// failure.
    pub(super) fn validate(&self, notes: &mut Vec<LogRecord>) -> Result<(), String> {
        if self.logger == OLD_LOGGER {
            let message = "deprecated logger is set; use zap instead";
            notes.push(record!(Warn, message, "logger" => &self.logger));
        }
        RULES.iter().try_for_each(|rule| (rule.check)(self, notes))
    }

    fn validate_client_urls(&self) -> Result<(), String> {
        if self.advertise_client_urls.is_empty() {
            return Err(UNSET_ADVERTISE_CLIENT_URLS.to_owned());
        }
        Ok(())
    }

    fn validate_compaction_mode(&self) -> Result<(), String> {
        match self.auto_compaction_mode.as_str() {
            "revision" | "periodic" => Ok(()),
            "" => Err("undefined auto-compaction-mode".to_owned()),
            mode => Err(format!("unknown auto-compaction-mode {}", quote(mode))),
        }
    }

    fn validate_console(&self) -> Result<(), String> {
        if self.enable_console && !self.enable_grpc_gateway {
            return Err("--enable-console requires --enable-grpc-gateway=true".to_owned());
        }
        if self.console_writable && !self.enable_console {
            return Err("--console-writable requires --enable-console".to_owned());
        }
        Ok(())
    }

    fn validate_name(&self, notes: &mut Vec<LogRecord>) -> Result<(), String> {
        if self.name == "default" {
            notes.push(record!(
                Warn,
                "it isn't recommended to use default name, please set a value for --name. Note \
                 that etcd might run into issue when multiple members have the same default name",
                "name" => &self.name,
            ));
        }
        Ok(())
    }

    fn validate_http_urls(&self, notes: &mut Vec<LogRecord>) -> Result<(), String> {
        let http = &self.listen_client_http_urls;
        let is_taken = |url: &&Url| {
            self.listen_client_urls.iter().any(|other| other.address() == url.address())
        };
        if let Some(url) = http.iter().find(is_taken) {
            return Err(format!(
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the same \
                 url {url}"
            ));
        }
        if http.is_empty() {
            notes.push(record!(
                Warn,
                "Running http and grpc server on single port. This is not recommended for \
                 production."
            ));
        }
        Ok(())
    }

    fn validate_advertised_peer_urls(&self) -> Result<(), String> {
        reachable(&self.initial_advertise_peer_urls).map_err(|reason| {
            let urls = quote(url_strings(&self.initial_advertise_peer_urls).join(","));
            format!("--initial-advertise-peer-urls {urls} must be \"host:port\" ({reason})")
        })
    }

    fn validate_advertised_client_urls(&self) -> Result<(), String> {
        reachable(&self.advertise_client_urls).map_err(|reason| {
            let urls = quote(url_strings(&self.advertise_client_urls).join(","));
            format!(
                "--advertise-client-urls {urls} must be in the format \"host:port\", \
                 \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" ({reason})"
            )
        })
    }

    fn validate_bootstrap(&self) -> Result<(), String> {
        let has_endpoints = !self.discovery_endpoints.is_empty();
        let methods =
            [!self.initial_cluster.is_empty(), !self.discovery_srv.is_empty(), has_endpoints];
        if methods.iter().filter(|way| **way).count() > 1 {
            return Err("multiple discovery or bootstrap flags are set. Choose one of \
                        \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\""
                .to_owned());
        }
        if self.discovery_token.is_empty() == has_endpoints {
            return Err("both --discovery-token and --discovery-endpoints must be set".to_owned());
        }
        if self.discovery_endpoints.iter().any(|endpoint| endpoint.trim().is_empty()) {
            return Err("--discovery-endpoints must not contain empty endpoints".to_owned());
        }
        Ok(())
    }

    fn validate_found_once(&self) -> Result<(), String> {
        if self.found_once && self.uses_v3_discovery() {
            return Err("--found-once cannot be combined with --discovery-endpoints".to_owned());
        }
        Ok(())
    }

    fn validate_autopilot(&self) -> Result<(), String> {
        let is_enabled = self.autopilot_size > 0;
        let grace_ms_min = GRACE_ELECTIONS_MIN * self.election_timeout as u128;

        let reason = if is_enabled == self.autopilot_peers.is_empty() {
            "both --autopilot-size and --autopilot-peers must be set"
        } else if !is_enabled && self.autopilot_retire {
            "--autopilot-retire requires --autopilot-size"
        } else if !is_enabled {
            return Ok(());
        } else if self.autopilot_size > AUTOPILOT_SIZE_MAX {
            "--autopilot-size must be at most 9"
        } else if self.name == "default" {
            "--autopilot-size requires a unique --name, by which a member is recognized after it \
             has lost its disk"
        } else if self.initial_cluster_token == Self::default().initial_cluster_token {
            "--autopilot-size requires an --initial-cluster-token that no other cluster has"
        } else if !self.discovery_srv.is_empty() || !self.discovery_endpoints.is_empty() {
            "--autopilot-size cannot be combined with --discovery-srv or --discovery-endpoints"
        } else if self.autopilot_grace.std().as_millis() < grace_ms_min {
            "--autopilot-grace must be at least 10 times --election-timeout"
        } else {
            let checked = self.autopilot_peers.iter().try_for_each(Url::check_reachable);
            return checked.map_err(|reason| format!("--autopilot-peers is invalid ({reason})"));
        };
        Err(reason.to_owned())
    }

    fn validate_timing(&self) -> Result<(), String> {
        let heartbeat = self.heartbeat_interval;
        let election = self.election_timeout;

        if heartbeat == 0 {
            return Err(format!("--heartbeat-interval must be >0 (set to {heartbeat}ms)"));
        }
        if election == 0 {
            return Err(format!("--election-timeout must be >0 (set to {election}ms)"));
        }

        if heartbeat.saturating_mul(5) > election {
            return Err(format!(
                "--election-timeout[{election}ms] should be at least as 5 times as \
                 --heartbeat-interval[{heartbeat}ms]"
            ));
        }
        if election > MAX_ELECTION_MS {
            return Err(format!(
                "--election-timeout[{election}ms] is too long, and should be set less than \
                 {MAX_ELECTION_MS}ms"
            ));
        }
        Ok(())
    }

    fn validate_features(&self, notes: &mut Vec<LogRecord>) -> Result<(), String> {
        let rate = self.distributed_tracing_sampling_rate;
        let wrong_rate = match rate {
            ..0 => Some("tracing sampling rate must be positive".to_owned()),
            _ if rate > MAX_SAMPLING_PER_MILLION => {
                Some(format!("tracing sampling rate must be less than {MAX_SAMPLING_PER_MILLION}"))
            }
            _ => None,
        };
        if let Some(reason) = wrong_rate.filter(|_| self.enable_distributed_tracing) {
            return Err(format!("distributed tracing configurition is not valid: ({reason})"));
        }

        let checkpoint = self.feature_gates.enabled(Feature::LeaseCheckpoint);
        let persist = self.feature_gates.enabled(Feature::LeaseCheckpointPersist);
        if checkpoint && !persist {
            notes.push(record!(
                Warn,
                "Detected that checkpointing is enabled without persistence. Consider enabling \
                 feature gate LeaseCheckpointPersist"
            ));
        }
        if persist && !checkpoint {
            return Err("enabling feature gate LeaseCheckpointPersist requires enabling feature \
                        gate LeaseCheckpoint"
                .to_owned());
        }

        let age = self.snap_db_max_age;
        if age.nanos() < 0 {
            return Err(format!("--snap-db-max-age must be >=0 (set to {age})"));
        }
        let interval = self.compact_hash_check_time;
        if interval.nanos() <= 0 {
            return Err(format!("--compact-hash-check-time must be >0 (set to {interval})"));
        }
        Ok(())
    }

    fn validate_tls(&self) -> Result<(), String> {
        let (min, max) = (&self.tls_min_version, &self.tls_max_version);
        let (min_rank, max_rank) = (tls_rank(min)?, tls_rank(max)?);
        if max_rank.is_some() && min_rank > max_rank {
            return Err(format!("min version ({min}) is greater than max version ({max})"));
        }
        if min == "TLS1.3" && !self.cipher_suites.is_empty() {
            return Err("cipher suites cannot be configured when only TLS1.3 is enabled".to_owned());
        }
        Ok(())
    }
}

fn bindable(urls: &[Url]) -> Result<(), String> {
    urls.iter().try_for_each(Url::check_bindable)
}

fn reachable(urls: &[Url]) -> Result<(), String> {
    urls.iter().try_for_each(Url::check_reachable)
}

/// Converts URLs to strings.
pub fn url_strings(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}

/// Returns the minor version of TLS 1.x, or `None` for an empty string.
fn tls_rank(version: &str) -> Result<Option<u8>, String> {
    match version {
        "" => Ok(None),
        "TLS1.2" => Ok(Some(2)),
        "TLS1.3" => Ok(Some(3)),
        other => {
            let other = quote(other);
            Err(format!("unexpected TLS version {other} (must be one of: TLS1.2, TLS1.3)"))
        }
    }
}
