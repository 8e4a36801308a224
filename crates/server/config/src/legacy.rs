//! Flags that etcd 3.7 has removed. quoin accepts them so that older start scripts and
//! configuration files keep working.
//!
//! Each use logs a warning that names the replacement. If both names are set, the current one wins.

use quoin_gocompat::parse_bool;
use quoin_log::{LogRecord, record};
use quoin_yaml::YamlNode;

use super::gates::Feature;
use super::settings::{Config, row};
use super::value::LoadValueError;

/// A flag that etcd 3.7 has removed.
pub(super) struct LegacyFlag {
    name: &'static str,
    action: LegacyAction,
}

/// How a legacy flag is handled.
enum LegacyAction {
    /// The flag is an alias for this current flag.
    Renamed(&'static str),
    /// The flag is an alias for this feature gate.
    Gate(Feature),
    /// The feature was removed, and any value is ignored.
    Ignored { is_bool: bool },
    /// The feature was removed. These values are ignored, and any other is an error.
    IgnoredIf(&'static [&'static str]),
    /// The flag sets the log level to debug.
    Debug,
}

use LegacyAction::{Debug, Gate, Ignored, IgnoredIf, Renamed};

const TABLE: &[LegacyFlag] = &[
    old("debug", Debug),
    old("experimental-backend-bbolt-freelist-type", Renamed("backend-bbolt-freelist-type")),
    old(
        "experimental-bootstrap-defrag-threshold-megabytes",
        Renamed("bootstrap-defrag-threshold-megabytes"),
    ),
    old("experimental-compact-hash-check-enabled", Gate(Feature::CompactHashCheck)),
    old("experimental-compact-hash-check-time", Renamed("compact-hash-check-time")),
    old("experimental-compaction-batch-limit", Renamed("compaction-batch-limit")),
    old("experimental-compaction-sleep-interval", Renamed("compaction-sleep-interval")),
    old("experimental-corrupt-check-time", Renamed("corrupt-check-time")),
    old("experimental-distributed-tracing-address", Renamed("distributed-tracing-address")),
    old("experimental-distributed-tracing-instance-id", Renamed("distributed-tracing-instance-id")),
    old(
        "experimental-distributed-tracing-sampling-rate",
        Renamed("distributed-tracing-sampling-rate"),
    ),
    old(
        "experimental-distributed-tracing-service-name",
        Renamed("distributed-tracing-service-name"),
    ),
    old("experimental-downgrade-check-time", Renamed("downgrade-check-time")),
    old("experimental-enable-distributed-tracing", Renamed("enable-distributed-tracing")),
    old("experimental-enable-lease-checkpoint", Gate(Feature::LeaseCheckpoint)),
    old("experimental-enable-lease-checkpoint-persist", Gate(Feature::LeaseCheckpointPersist)),
    old("experimental-enable-v2v3", IgnoredIf(&[""])),
    old("experimental-initial-corrupt-check", Gate(Feature::InitialCorruptCheck)),
    old("experimental-max-learners", Renamed("max-learners")),
    old("experimental-memory-mlock", Renamed("memory-mlock")),
    old(
        "experimental-peer-skip-client-san-verification",
        Renamed("peer-skip-client-san-verification"),
    ),
    old("experimental-set-member-localaddr", Gate(Feature::SetMemberLocalAddr)),
    old("experimental-snapshot-catchup-entries", Renamed("snapshot-catchup-entries")),
    old("experimental-snapshot-catch-up-entries", Renamed("snapshot-catchup-entries")),
    old("experimental-stop-grpc-service-on-defrag", Gate(Feature::StopGRPCServiceOnDefrag)),
    old(
        "experimental-txn-mode-write-with-shared-buffer",
        Gate(Feature::TxnModeWriteWithSharedBuffer),
    ),
    old("experimental-warning-apply-duration", Renamed("warning-apply-duration")),
    old("experimental-warning-unary-request-duration", Renamed("warning-unary-request-duration")),
    old("experimental-watch-progress-notify-interval", Renamed("watch-progress-notify-interval")),
    old("log-output", Renamed("log-outputs")),
    old("log-package-levels", Ignored { is_bool: false }),
    old("proxy", IgnoredIf(&["off"])),
    old("proxy-dial-timeout", Ignored { is_bool: false }),
    old("proxy-failure-wait", Ignored { is_bool: false }),
    old("proxy-read-timeout", Ignored { is_bool: false }),
    old("proxy-refresh-interval", Ignored { is_bool: false }),
    old("proxy-write-timeout", Ignored { is_bool: false }),
];

/// What `--check-config` reports about a legacy flag.
pub(super) struct LegacyAdvice {
    pub(super) message: String,
    /// Whether the flag still works, and `message` names its replacement.
    pub(super) has_replacement: bool,
}

const fn old(name: &'static str, action: LegacyAction) -> LegacyFlag {
    LegacyFlag { name, action }
}

/// Looks up a legacy flag by name.
pub(super) fn find(name: &str) -> Option<&'static LegacyFlag> {
    TABLE.iter().find(|legacy| legacy.name == name)
}

/// Returns what to use instead of `name`, or `None` if it is not a legacy flag.
pub(super) fn advice(name: &str) -> Option<LegacyAdvice> {
    let instead = match find(name)?.action {
        Renamed(target) => target.to_owned(),
        Gate(feature) => format!("the feature gate {}", feature.name()),
        Debug => "log-level".to_owned(),
        Ignored { .. } | IgnoredIf(_) => {
            let message = format!("{name} is obsolete and has no effect");
            return Some(LegacyAdvice { message, has_replacement: false });
        }
    };
    let message = format!("{name} is obsolete; use {instead}");
    Some(LegacyAdvice { message, has_replacement: true })
}

/// Returns the names of all legacy flags.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    TABLE.iter().map(|legacy| legacy.name)
}

impl LegacyFlag {
    /// Returns whether the flag is boolean and can be given without a value.
    pub(super) fn is_bool(&self) -> bool {
        match self.action {
            Renamed(target) => row(target).is_some_and(|row| row.is_bool),
            Gate(_) | Debug => true,
            Ignored { is_bool } => is_bool,
            IgnoredIf(_) => false,
        }
    }

    /// Returns the current flag that replaces this one and takes precedence over it.
    pub(super) fn target(&self) -> Option<&'static str> {
        match self.action {
            Renamed(target) => Some(target),
            Gate(_) => Some("feature-gates"),
            Debug => Some("log-level"),
            Ignored { .. } | IgnoredIf(_) => None,
        }
    }

    /// Applies a command-line value to the flag's replacement. Returns the warning to log.
    pub(super) fn set(&self, config: &mut Config, text: &str) -> Result<LogRecord, String> {
        match self.action {
            Renamed(target) => {
                if let Some(row) = row(target) {
                    (row.set)(config, text)?;
                }
            }
            Gate(_) | Debug => {
                let on = parse_bool(text).map_err(|error| error.flag_text())?;
                self.switch(config, on);
            }
            Ignored { .. } => {}
            IgnoredIf(accepted) => check_ignored_value(accepted, text)?,
        }
        Ok(self.note())
    }

    /// Applies a configuration file value to the flag's replacement. Returns the warning to log.
    pub(super) fn load(
        &self,
        config: &mut Config,
        node: &YamlNode,
    ) -> Result<LogRecord, LoadValueError> {
        match self.action {
            Renamed(target) => {
                let Some(row) = row(target) else { return Ok(self.note()) };
                match node {
                    // In old configuration files, `log-output` is a single string rather than a
                    // list.
                    YamlNode::Text(text) if self.name == "log-output" => {
                        (row.set)(config, text).map_err(LoadValueError::Value)?;
                    }
                    _ => (row.load)(config, node)?,
                }
            }
            Gate(_) | Debug => match node {
                YamlNode::Bool(on) => self.switch(config, *on),
                _ => return Err(LoadValueError::Type),
            },
            Ignored { .. } => {}
            IgnoredIf(accepted) => match node {
                YamlNode::Text(text) => {
                    check_ignored_value(accepted, text).map_err(LoadValueError::Value)?
                }
                // etcd's YAML parser reads an unquoted `off` as a boolean.
                YamlNode::Bool(false) if accepted.contains(&"off") => {}
                _ => return Err(LoadValueError::Type),
            },
        }
        Ok(self.note())
    }

    fn switch(&self, config: &mut Config, on: bool) {
        match self.action {
            Gate(feature) => config.feature_gates.set_gate(feature, on),
            Debug if on => "debug".clone_into(&mut config.log_level),
            Debug | Renamed(_) | Ignored { .. } | IgnoredIf(_) => {}
        }
    }

    fn note(&self) -> LogRecord {
        let name = self.name;
        match self.action {
            Renamed(target) => {
                record!(Warn, "flag has been renamed", "flag" => name, "use" => target)
            }
            Gate(feature) => {
                let gate = feature.name();
                record!(Warn, "flag was replaced by a feature gate", "flag" => name, "gate" => gate)
            }
            Debug => {
                record!(Warn, "flag has been renamed", "flag" => name, "use" => "log-level")
            }
            Ignored { .. } | IgnoredIf(_) => {
                record!(Warn, "flag is no longer supported - ignoring", "flag" => name)
            }
        }
    }
}

fn check_ignored_value(accepted: &[&str], text: &str) -> Result<(), String> {
    if accepted.contains(&text) {
        return Ok(());
    }
    let accepted = accepted.join(", ");
    Err(format!("this feature has been removed; only {accepted:?} is accepted"))
}
