//! Settings that are accepted because etcd has them and that change nothing here.
//!
//! Each is named in the log where it differs from its default. None is refused any more: what etcd
//! does for a setting is done.

#[cfg(test)]
mod tests;

use super::gates::Feature;
use super::settings::{Config, row};

/// Settings that change nothing here. Those that only forbid something are among them because it is
/// not there.
const WITHOUT_EFFECT: &[&str] = &[
    "backend-batch-interval",
    "backend-batch-limit",
    "backend-bbolt-freelist-type",
    "bootstrap-defrag-threshold-megabytes",
    "client-cert-file",
    "client-key-file",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "max-snapshots",
    "memory-mlock",
    "raft-read-timeout",
    "raft-write-timeout",
    "socket-reuse-address",
    "unsafe-no-fsync",
];

/// Settings without a flag that change nothing: the addresses in certificates of clients are never
/// held against those from which they come.
#[cfg(test)]
const IN_FILE_ONLY: [&str; 1] = ["client-transport-security.skip-client-san-verification"];

impl Config {
    /// Returns the settings that differ from their defaults and change nothing, each as
    /// `--flag=value`, for one line of the log.
    pub fn without_effect(&self) -> Vec<String> {
        let mut list: Vec<String> =
            WITHOUT_EFFECT.iter().filter_map(|flag| self.changed(flag)).collect();
        let is_idle = |gate: &Feature| {
            !matches!(
                gate,
                Feature::AllAlpha
                    | Feature::AllBeta
                    | Feature::CompactHashCheck
                    | Feature::InitialCorruptCheck
                    | Feature::LeaseCheckpoint
                    | Feature::SetMemberLocalAddr
            )
        };
        let gates = self.feature_gates.changed().filter(is_idle);
        list.extend(gates.map(|gate| {
            let on = self.feature_gates.enabled(gate);
            format!("--feature-gates={}={on}", gate.name())
        }));
        list
    }

    /// Returns `--flag=value` if the setting differs from its default.
    fn changed(&self, flag: &str) -> Option<String> {
        let row = row(flag)?;
        let value = (row.show)(self);
        (value != (row.show)(&Self::default())).then(|| format!("--{flag}={value}"))
    }
}
