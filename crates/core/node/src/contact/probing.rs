//! Starts a node's probes, and returns its requests while it is stranded.

use quoin_raft::NodeId;

use super::{Contact, ContactProbe};
use crate::leases::ReadIndexWaiter;
use crate::node::Node;
use crate::{ClientWaiters, Completion, RequestFailure};

impl<C: ClientWaiters> Node<C> {
    /// Records the voters to which the transport has a connection.
    pub(crate) fn set_connected(&mut self, voters: &[NodeId]) {
        self.contact.has_alternative = self.raft.could_do_without(|id| voters.contains(&id));
    }

    /// Starts a probe if one is due, and returns requests while the member is stranded.
    pub(crate) fn tick_contact(&mut self) {
        if self.contact.contact(self.now, &self.options) == Contact::Stranded {
            self.return_requests();
        }

        if self.is_probe_due() {
            let probe = ContactProbe { started_at: self.now, commit: self.raft.commit() };
            self.contact.unanswered.get_or_insert(probe);
            self.contact.is_pending = true;
            self.push_read(ReadIndexWaiter::Probe);
        }
    }

    /// An idle member probes once per election timeout, for its watchers.
    fn is_probe_due(&self) -> bool {
        if self.contact.is_pending {
            return false;
        }

        let idle_ticks = self.now - self.contact.succeeded_at;
        let is_in_doubt = self.writes.waiting() > 0
            || self.reads.len() > 0
            || self.raft.misses_heartbeats()
            || idle_ticks >= u64::from(self.options.election_ticks);
        self.contact.unanswered.is_some() || (is_in_doubt && !self.is_sole_voter())
    }

    fn return_requests(&mut self) {
        let writes = self.writes.take_queued(C::is_retried);
        self.fail_unproposed(writes);

        self.reads.retain(|reader| {
            let ReadIndexWaiter::Client(waiter) = reader else { return true };
            let (retried, has_rest) = C::take_retried(waiter);
            let failure = Err(RequestFailure::NeverProposed);
            self.completions.extend(retried.map(|it| Completion::Read(it, failure)));
            has_rest
        });
    }
}
