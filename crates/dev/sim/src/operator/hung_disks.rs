//! Cuts the power of a member that has applied more than its hung disk has stored.

use quoin_raft::NodeId;

use super::OperatorRun;
use crate::check::CheckResult;
use crate::coverage::Mark;

impl OperatorRun {
    /// Hangs the disk of the running member `id` during `write`, and then restarts that member on
    /// the files that it had before.
    pub(super) fn lose_unsynced(
        &mut self,
        id: NodeId,
        write: impl FnOnce(&mut Self) -> CheckResult,
    ) -> CheckResult {
        self.note(&format!("the disk of {id} hangs, and it loses power"));
        let stored = self.machines[&id].capture();
        self.process(id).is_disk_hung = true;
        write(self)?;

        if self.node(id).is_some_and(|node| node.is_ahead_of_log()) {
            let mark =
                if self.has_forks() { Mark::ForkLostUnsynced } else { Mark::SiteLostUnsynced };
            self.coverage.hit(mark);
        }
        let machine = self.machine(id);
        machine.stopped = stored;
        machine.process = None;
        self.start(id)
    }
}
