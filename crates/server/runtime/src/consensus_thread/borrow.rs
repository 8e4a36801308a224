//! Runs turns on a thread that has borrowed the node. See `lending`.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use quoin_critical_task::AbortOnPanic;

use super::ConsensusThread;
use crate::inputs::Input;
use crate::lending::{Errand, LendableNode};

/// The most requests or entries that a borrower takes. A larger batch pays for a wakeup, and lets
/// the threads work in parallel.
const BORROWED_BATCH_MAX: u64 = 8;

/// The state, which the consensus thread locks while it is awake, and removes when it stops.
///
/// This is std's mutex for its poisoning: after a borrower's panic, the node may be half updated,
/// and no thread of an embedded server may run it again.
pub(super) type SharedConsensus = Mutex<Option<ConsensusThread>>;

impl LendableNode for SharedConsensus {
    /// Runs `errand` on the calling thread, which saves waking the consensus thread. Returns the
    /// errand if the node is busy or stopped, and `None` if it was taken.
    fn try_run(&self, errand: Errand) -> Option<Errand> {
        let Ok(mut guard) = self.try_lock() else { return Some(errand) };
        let Some(consensus) = guard.as_mut().filter(|it| it.can_lend()) else {
            return Some(errand);
        };

        let _abort = AbortOnPanic;
        if !consensus.run_errand(errand) {
            let member = Arc::clone(&consensus.deps.member);
            drop(guard);
            member.wake();
        }
        None
    }
}

impl ConsensusThread {
    /// Returns whether another thread may run the node: only if the consensus thread waits for
    /// nothing but its next regular tick. A message must also not overtake the queued ones.
    fn can_lend(&self) -> bool {
        self.receiver.is_empty()
            && self.batch.is_empty()
            && !self.is_resting
            && self.stopping_since.is_none()
            && self.admission.waiting == 0
            && !self.node.wants_turn()
    }

    /// Handles `errand` and runs turns on a thread that has borrowed the node, as long as the work
    /// is small. Returns false if work remains for the consensus thread.
    fn run_errand(&mut self, errand: Errand) -> bool {
        // Only the log thread may apply entries. The other borrowers are event loops.
        let mut entries_max = 0;
        match errand {
            Errand::Requests => {
                self.fill_batch();
                if !self.batch.is_light(BORROWED_BATCH_MAX as usize) {
                    return false;
                }
                self.pass_batch();
            }
            Errand::Message(message) => self.react(Input::Message(message)),
            Errand::Synced => entries_max = BORROWED_BATCH_MAX,
        }
        self.check_space();

        self.start_turns();
        loop {
            self.load_durable();
            self.node.persisted(self.loaded_durable);
            let unapplied = self.node.raft().commit().0 - self.node.store().applied().index;
            if unapplied > entries_max {
                return false;
            }

            let Ok(is_idle) = self.turn() else { return false };
            if is_idle {
                return self.can_lend();
            }
            if Instant::now() >= self.turns_until {
                return false;
            }
        }
    }
}
