//! Flags that etcd 3.7 has removed. quoin accepts them so that older start scripts and
//! configuration files keep working.
//!
//! Each use logs a warning that names the replacement. If both names are set, the current one wins.

use quoin_gocompat::parse_bool;
use quoin_gocompat::yaml::Node;
use quoin_log::{Record, record};

use super::gates::Feature;
use super::settings::{Config, row};
use super::value::Refusal;

/// A flag that etcd 3.7 has removed.
pub(super) struct Legacy {
    name: &'static str,
    fate: Fate,
}

/// How a legacy flag is handled.
enum Fate {
    /// The flag is an alias for this current flag.
    Renamed(&'static str),
    /// The flag is an alias for this feature gate.
    Gate(Feature),
    /// The feature was removed, and any value is ignored.
    Nothing { is_bool: bool },
    /// The feature was removed. These values are ignored, and any other is an error.
    NothingIf(&'static [&'static str]),
    /// The flag sets the log level to debug.
    Debug,
}

use Fate::{Debug, Gate, Nothing, NothingIf, Renamed};

const TABLE: &[Legacy] = &[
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
    old("experimental-enable-v2v3", NothingIf(&[""])),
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
    old("log-package-levels", Nothing { is_bool: false }),
    old("proxy", NothingIf(&["off"])),
    old("proxy-dial-timeout", Nothing { is_bool: false }),
    old("proxy-failure-wait", Nothing { is_bool: false }),
    old("proxy-read-timeout", Nothing { is_bool: false }),
    old("proxy-refresh-interval", Nothing { is_bool: false }),
    old("proxy-write-timeout", Nothing { is_bool: false }),
];

const fn old(name: &'static str, fate: Fate) -> Legacy {
    Legacy { name, fate }
}

/// Looks up a legacy flag by name.
pub(super) fn find(name: &str) -> Option<&'static Legacy> {
    TABLE.iter().find(|legacy| legacy.name == name)
}

/// Returns the names of all legacy flags.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    TABLE.iter().map(|legacy| legacy.name)
}

impl Legacy {
    /// Returns whether the flag is boolean and can be given without a value.
    pub(super) fn is_bool(&self) -> bool {
        match self.fate {
            Renamed(target) => row(target).is_some_and(|row| row.is_bool),
            Gate(_) | Debug => true,
            Nothing { is_bool } => is_bool,
            NothingIf(_) => false,
        }
    }

    /// Returns the current flag that replaces this one and takes precedence over it.
    pub(super) fn target(&self) -> Option<&'static str> {
        match self.fate {
            Renamed(target) => Some(target),
            Gate(_) => Some("feature-gates"),
            Debug => Some("log-level"),
            Nothing { .. } | NothingIf(_) => None,
        }
    }

    /// Applies a command-line value to the flag's replacement. Returns the warning to log.
    pub(super) fn set(&self, config: &mut Config, text: &str) -> Result<Record, String> {
        match self.fate {
            Renamed(target) => {
                if let Some(row) = row(target) {
                    (row.set)(config, text)?;
                }
            }
            Gate(_) | Debug => {
                let on = parse_bool(text).map_err(|error| error.flag_text())?;
                self.switch(config, on);
            }
            Nothing { .. } => {}
            NothingIf(accepted) => check_nothing(accepted, text)?,
        }
        Ok(self.note())
    }

    /// Applies a configuration file value to the flag's replacement. Returns the warning to log.
    pub(super) fn load(&self, config: &mut Config, node: &Node) -> Result<Record, Refusal> {
        match self.fate {
            Renamed(target) => {
                let Some(row) = row(target) else { return Ok(self.note()) };
                match node {
                    // In old configuration files, `log-output` is a single string rather than a
                    // list.
                    Node::Text(text) if self.name == "log-output" => {
                        (row.set)(config, text).map_err(Refusal::Value)?;
                    }
                    _ => (row.load)(config, node)?,
                }
            }
            Gate(_) | Debug => match node {
                Node::Bool(on) => self.switch(config, *on),
                other => return Err(Refusal::Type(other.type_name().to_owned())),
            },
            Nothing { .. } => {}
            NothingIf(accepted) => match node {
                Node::Text(text) => check_nothing(accepted, text).map_err(Refusal::Value)?,
                // etcd's YAML parser reads an unquoted `off` as a boolean.
                Node::Bool(false) if accepted.contains(&"off") => {}
                other => return Err(Refusal::Type(other.type_name().to_owned())),
            },
        }
        Ok(self.note())
    }

    fn switch(&self, config: &mut Config, on: bool) {
        match self.fate {
            Gate(feature) => config.feature_gates.switch(feature, on),
            Debug if on => "debug".clone_into(&mut config.log_level),
            Debug | Renamed(_) | Nothing { .. } | NothingIf(_) => {}
        }
    }

    fn note(&self) -> Record {
        let name = self.name;
        match self.fate {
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
            Nothing { .. } | NothingIf(_) => {
                record!(Warn, "flag is no longer supported - ignoring", "flag" => name)
            }
        }
    }
}

fn check_nothing(accepted: &[&str], text: &str) -> Result<(), String> {
    if accepted.contains(&text) {
        return Ok(());
    }
    let accepted = accepted.join(", ");
    Err(format!("this feature has been removed; only {accepted:?} is accepted"))
}
