//! Autopilot's recent decisions, which `etcdctl diagnose` reads from the metrics page.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// Number of decisions that are kept.
const DECISIONS_MAX: usize = 16;

/// The recent activity of this member's autopilot.
#[derive(Debug, Default)]
pub struct AutopilotMetrics(Mutex<AutopilotActivity>);

/// A copy of [`AutopilotMetrics`].
#[derive(Clone, Debug, Default)]
pub struct AutopilotActivity {
    /// Each distinct decision with its Unix time in seconds, oldest first.
    pub decisions: VecDeque<(String, f64)>,
    /// The reason why a necessary change is not possible.
    pub waiting: Option<String>,
}

impl AutopilotMetrics {
    /// Records a decision that was carried out at `time_s`.
    pub fn decided(&self, decision: String, time_s: f64) {
        let decisions = &mut self.0.lock().decisions;
        decisions.retain(|(known, _)| *known != decision);
        if decisions.len() == DECISIONS_MAX {
            decisions.pop_front();
        }
        decisions.push_back((decision, time_s));
    }

    /// Replaces the reason for waiting.
    pub fn set_waiting(&self, reason: Option<String>) {
        self.0.lock().waiting = reason;
    }

    /// Returns the current values.
    pub fn activity(&self) -> AutopilotActivity {
        self.0.lock().clone()
    }
}
