//! State of the probes that check whether the cluster has recovered.

use std::collections::BTreeMap;

use crate::queue::Time;

/// The state of the healing phase.
#[derive(Debug)]
pub(crate) struct HealingPhase {
    pub(super) since: Time,
    pub(super) probes: BTreeMap<usize, RecoveryProbe>,
}

impl HealingPhase {
    pub(super) fn starting_at(since: Time) -> Self {
        Self { since, probes: BTreeMap::new() }
    }
}

/// The progress of one member's health probe.
#[derive(Debug, Default)]
pub(super) struct RecoveryProbe {
    pub(super) waits_for: Option<(u64, Time)>,
    /// Number of successful probe requests: first a write, then a read.
    pub(super) succeeded: usize,
}
