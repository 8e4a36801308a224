//! Passes on the operator's choice between histories, which `etcdutl cluster keep` writes.

use quoin_datadir::choice::{end_discard, requested_discard};
use quoin_log as log;

use super::StateMonitor;

impl StateMonitor {
    /// Publishes the histories that the operator has discarded in favor of this member's, so that
    /// their nodes learn of it from this member's report.
    ///
    /// Once no node in conflict has one of them, removes the file with the operator's choice.
    pub(super) fn pass_on_choice(&self) {
        let findings = self.findings.lock();
        let in_conflict: Vec<_> = findings.conflicts.iter().map(|other| other.history).collect();
        let was_pending = !findings.discards.is_empty();
        drop(findings);
        if in_conflict.is_empty() && !was_pending {
            return;
        }

        let fs = self.fs.as_ref();
        let mut discards = requested_discard(fs, &self.dir).unwrap_or_else(|error| {
            log::warn!("failed to follow the choice of a history", "error" => error.to_string());
            Vec::new()
        });
        let own = self.member.peek().history_id();
        discards.retain(|history| history.conflicts_with(own) && in_conflict.contains(history));

        let is_done = was_pending && discards.is_empty();
        self.findings.lock().discards = discards;
        if is_done && let Err(error) = end_discard(fs, &self.dir) {
            log::warn!("failed to follow the choice of a history", "error" => error.to_string());
        }
    }
}
