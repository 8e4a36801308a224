//! Passes client requests from the request queue to the node. Non-urgent writes go through
//! `admission`.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quoin_node::{Completion, RequestFailure, Urgency, WriteDelay};
use quoin_store::Applied;

use super::ConsensusThread;
use crate::admission::{AdmissionDecision, AdmissionTicket};
use crate::inputs::Input;
use crate::requests::QueuedRequest;
use crate::responses::{ResponseBatch, RuntimeWaiters, Waiter};

/// A non-urgent write that has not been proposed yet.
pub(super) struct PendingWrite {
    id: u64,
    data: Bytes,
    waiter: Waiter<Applied>,
    arrival_tick: u64,
}

impl PendingWrite {
    pub(super) fn fail(self, failure: RequestFailure) -> Completion<RuntimeWaiters> {
        Completion::Write(self.waiter, Err(failure))
    }
}

impl ConsensusThread {
    /// Passes new requests to the node, then proposes the queued writes that fit the window.
    /// Returns true if it proposed a queued write.
    pub(super) fn admit(&mut self, requests: impl Iterator<Item = QueuedRequest>) -> bool {
        self.admission.set_delay(self.node.backlog().delay());

        let mut rejections = ResponseBatch::default();
        let now = self.deps.member.ticks();
        for request in requests {
            let QueuedRequest::Propose { id, data, urgency: Urgency::Normal, demand, waiter } =
                request
            else {
                self.react(request.into());
                continue;
            };

            let bytes = data.len();
            let write = PendingWrite { id, data, waiter, arrival_tick: now };
            match self.admission.offer(write, demand, bytes) {
                AdmissionDecision::Admitted(write, ticket) => self.propose(write, ticket),
                AdmissionDecision::Queued => {}
                AdmissionDecision::Rejected(write) => self.reject(&mut rejections, write),
            }
        }

        let mut has_proposed = false;
        while let Some((write, ticket)) = self.admission.admit_next() {
            // Short waits are common under load, and asking may lock the client's connection.
            if write.arrival_tick < now && write.waiter.is_abandoned() {
                self.admission.cancel(ticket);
                rejections.add(write.fail(RequestFailure::NeverProposed));
            } else {
                self.propose(write, ticket);
                has_proposed = true;
            }
        }

        if self.admission.queued_delay() != WriteDelay::None {
            self.deps.member.metrics.store.delayed_turns.add(1);
        }
        has_proposed
    }

    /// Returns true if queued writes have waited for a checkpoint, and some may no longer have to.
    pub(super) fn has_delay_changed(&self) -> bool {
        let delay = self.admission.queued_delay();
        delay != WriteDelay::None && delay != self.node.backlog().delay()
    }

    /// Rejects the writes that have been queued too long, and updates memory bounds and metrics.
    pub(super) fn tick_admission(&mut self, now: Instant) {
        let mut rejections = ResponseBatch::default();
        for write in self.admission.tick(now) {
            self.reject(&mut rejections, write);
        }

        self.fit_memory();

        let metrics = &self.deps.member.metrics.consensus;
        metrics.writes_queued.set(self.admission.waiting as i64);
        metrics.writes_queued_bytes.set(self.admission.waiting_bytes as i64);
    }

    /// Fits the node and the queues into the current memory limit.
    fn fit_memory(&mut self) {
        let memory = self.deps.member.memory();
        if memory != self.node.options().memory {
            self.node.set_memory(memory);
        }

        let is_limited = memory.limit_bytes().is_some();
        let used_bytes = if is_limited { quoin_platform::memory_used() } else { Some(0) };
        if let Some(used_bytes) = used_bytes {
            self.admission.fit(memory, used_bytes);
            self.node.set_memory_used(used_bytes);
        }
    }

    /// Sends a turn's responses. A write stays in the admission window until its network thread has
    /// delivered the response. Otherwise, if those threads are the bottleneck, a flood would pile
    /// up there ahead of other clients.
    pub(super) fn respond(&self, responses: ResponseBatch) {
        let member = Arc::clone(&self.deps.member);
        responses.send(move |tickets| {
            if member.requests.push_tickets(tickets) {
                member.wake();
            }
        });
    }

    /// Passes an admitted write to the node. Its waiter carries `ticket`, its share of the
    /// admission window, until the response is delivered.
    fn propose(&mut self, write: PendingWrite, ticket: AdmissionTicket) {
        let PendingWrite { id, data, mut waiter, .. } = write;
        waiter.ticket = ticket;
        self.react(Input::Propose { id, data, urgency: Urgency::Normal, waiter });
    }

    fn reject(&self, rejections: &mut ResponseBatch, write: PendingWrite) {
        self.deps.member.metrics.consensus.writes_shed.add(1);
        rejections.add(write.fail(RequestFailure::Overloaded));
    }
}
