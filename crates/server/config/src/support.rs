//! Settings that are accepted for etcd compatibility but have no effect in quoin.
//!
//! Any that differ from their defaults are logged at startup. No etcd setting is rejected as
//! unsupported.

#[cfg(test)]
mod tests;

use super::gates::Feature;
use super::settings::{Config, row};

/// Flags that have no effect. This includes flags that only disable something that quoin does not
/// have.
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

/// File-only settings that have no effect: quoin never checks a client's address against its
/// certificate.
#[cfg(test)]
const IN_FILE_ONLY: [&str; 1] = ["client-transport-security.skip-client-san-verification"];

impl Config {
    /// Returns the no-effect settings that differ from their defaults, each as `--flag=value`, for
    /// logging.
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
