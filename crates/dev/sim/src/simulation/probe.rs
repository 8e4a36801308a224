//! State of the probes that check whether the cluster has recovered, and of the drill.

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

/// The progress of the drill.
#[derive(Debug, Default)]
pub(super) struct Drill {
    pub(super) step: DrillStep,
    pub(super) started_at: Time,
    /// When the current step may act again.
    pub(super) acts_at: Time,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum DrillStep {
    #[default]
    NotStarted,
    FillMinority,
    /// The disks of a minority are full until this time.
    WriteWithoutMinority {
        until: Time,
    },
    /// The drill pauses until the cluster is healthy again.
    MinorityCatchesUp,
    Fill,
    Delete,
    /// Compact up to this revision.
    Compact(i64),
    Done,
}

impl Drill {
    pub(super) fn is_running(&self) -> bool {
        !matches!(self.step, DrillStep::NotStarted | DrillStep::MinorityCatchesUp | DrillStep::Done)
    }

    pub(super) fn go_to(&mut self, step: DrillStep) {
        self.step = step;
        self.acts_at = 0;
    }
}
