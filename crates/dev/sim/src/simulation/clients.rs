//! Simulated clients, which send one request at a time and abandon it after a timeout.

use quoin_api::error::Error;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{RangeRequest, RangeResponse};
use quoin_api::mvccpb::KeyValue;
use quoin_node::{ClientWaiters as _, Completion, LeaseCall, LeaseTime, RequestFailure, Urgency};
use quoin_store::{Applied, EntryReply, V2Outcome};

use super::request::{PendingRequest, SimClient};
use super::{ProcessEvent, SimEvent, Simulation, TraceEvent};
use crate::check::watches::Incarnation;
use crate::check::{CheckResult, ensure};
use crate::coverage::Mark;
use crate::member::{Requests, SimInput, SimWaiter};
use crate::queue::MS;
use crate::sabotage::Sabotage;
use crate::workload::{ClientKnowledge, ClientRequest, entry, v2};

/// The fake response to a renewal under the `PhantomRenewal` bug.
const PHANTOM: LeaseTime = LeaseTime { granted_s: 600, remaining_s: 600 };

impl Simulation {
    /// Sends a client's next request, unless the healing phase has started.
    pub(super) fn next_request(&mut self, client: usize) {
        if self.healing.is_some() {
            return;
        }
        let SimClient { knowledge, member, .. } = &mut self.clients[client];
        if self.rng.chance(100) {
            *member = self.rng.below(self.members.len());
        }
        let (send_request, mut member) = (self.workload.next(knowledge, self.now), *member);
        // Real members forward lease requests to the leader, so send most of them there.
        if matches!(send_request, ClientRequest::Lease(_)) && self.rng.chance(800) {
            member = self.leader().unwrap_or(member);
        }
        let request = self.send_request(member, send_request, Some(client));
        self.clients[client].waits_for = Some(request);
        let timeout = self.plan.load.request_timeout;
        self.queue.push(self.now + timeout, SimEvent::ClientTimeout { client, request });
    }

    /// Sends a request to a member and returns the request number.
    pub(super) fn send_request(
        &mut self,
        member: usize,
        send_request: ClientRequest,
        client: Option<usize>,
    ) -> u64 {
        self.next_request += 1;
        let number = self.next_request;
        self.requests.insert(
            number,
            PendingRequest {
                client,
                member,
                operation: send_request,
                waiter: SimWaiter::new(number),
                id: 0,
                arrival_tick: 0,
                arrived_at: 0,
            },
        );
        let after = self.rng.between(MS / 10, 3 * MS);
        self.queue.push(self.now + after, SimEvent::RequestArrival { member, request: number });
        number
    }

    pub(super) fn time_out(&mut self, client: usize, request: u64) {
        if self.clients[client].waits_for == Some(request) {
            self.abandon(request);
            // Try a random member next.
            self.clients[client].member = self.rng.below(self.members.len());
            self.schedule_next_request(Some(client), request);
        }
    }

    /// Notifies a request's member that the client has left.
    fn abandon(&mut self, number: u64) {
        let Some(request) = self.requests.get(&number) else { return };
        self.attempts.client_left(request.id);
        if !self.has_bug(Sabotage::AbandonedWriteRetried) {
            request.waiter.leave();
        }
    }

    /// Handles a request's arrival at its member.
    pub(super) fn request_arrived(&mut self, member: usize, number: u64) -> CheckResult {
        if self.lacks_space_for(member, number) {
            self.reject_for_space(member, number);
            return Ok(());
        }

        let incarnation = Incarnation { member, number: self.members[member].incarnation };
        let Some(request) = self.requests.get_mut(&number) else { return Ok(()) };
        let Some(process) = &mut self.members[member].process else {
            let client = request.client;
            self.requests.remove(&number);
            if let Some(client) = client {
                self.clients[client].member = self.rng.below(self.members.len());
            }
            self.schedule_next_request(client, number);
            return Ok(());
        };

        request.arrival_tick = process.ticks;
        request.arrived_at = self.now;
        self.linearizability.record_call(number, &request.operation);

        let waiter = request.waiter.clone();
        let propose =
            |id, data, waiter| SimInput::Propose { id, data, urgency: Urgency::Normal, waiter };
        let (what, input) = match &request.operation {
            ClientRequest::Write(write) => {
                request.id = process.ids.next();
                self.history.write_started(request.id)?;
                self.attempts.write_started(request.id, incarnation);
                let data = entry(write, request.id);
                ("write", propose(request.id, data, waiter))
            }
            ClientRequest::V2(write) => {
                request.id = process.ids.next();
                self.history.write_started(request.id)?;
                self.attempts.write_started(request.id, incarnation);
                let data = v2::entry(write, request.id);
                ("v2 request", propose(request.id, data, waiter))
            }
            ClientRequest::Read(_) | ClientRequest::Members => {
                self.history.read_started(number);
                // Half of the reads take the read index path, as health checks always do.
                if process.is_sole_and_current && number.is_multiple_of(2) {
                    self.coverage.hit(Mark::SoleMemberRead);
                    return self.serve(member, number);
                }
                let is_early =
                    self.has_bug(Sabotage::ReadBeforeFirstCommit) && self.is_new_leader(member);
                if self.has_bug(Sabotage::UnconfirmedRead) || is_early {
                    return self.serve(member, number);
                }
                ("read", SimInput::Read(number))
            }
            ClientRequest::SerializableRead(_) => return self.serve_serializable(member, number),
            ClientRequest::Change(change) => {
                request.id = process.ids.next();
                let id = request.id;
                let promotes = change.promotes().map(quoin_raft::NodeId);
                let data = change.encode(id);
                ("membership change", SimInput::ChangeMembers { id, data, promotes, waiter })
            }
            ClientRequest::Lease(LeaseCall::Renew(_))
                if self.plan.sabotage == Some(Sabotage::PhantomRenewal) =>
            {
                return self.lease_completed(member, number, Some(PHANTOM));
            }
            ClientRequest::Lease(call) => ("lease", SimInput::Lease(*call, number)),
        };

        self.note(TraceEvent::Requested { member, request: number, what });
        self.input(member, input);
        Ok(())
    }

    fn reject_for_space(&mut self, member: usize, number: u64) {
        let request = self.requests.remove(&number).expect("the request has just arrived");
        self.note(TraceEvent::Responded { member, request: number, what: "no space" });
        self.request_ended(member, number, false);
        self.schedule_next_request(request.client, number);
    }

    /// Reports the result of a request to the probe or task that sent it, if any.
    fn request_ended(&mut self, member: usize, number: u64, has_succeeded: bool) {
        if has_succeeded {
            self.probed(member, number);
        } else {
            self.probe_failed(member, number);
        }
    }

    /// Checks a member's response to a request and passes it to the client.
    pub(super) fn handle_completion(
        &mut self,
        member: usize,
        completion: Completion<Requests>,
    ) -> CheckResult {
        match completion {
            Completion::Write(waiter, Ok(applied)) => self.applied(member, waiter.number, &applied),
            Completion::Write(waiter, Err(failure)) => {
                if failure == RequestFailure::NeverProposed && Requests::is_abandoned(&waiter) {
                    self.coverage.hit(Mark::AbandonedWriteDropped);
                }
                self.failed(member, waiter.number, failure)
            }
            Completion::Read(number, Ok(())) => {
                if self.rng.chance(200) {
                    // A different thread serves the read, and it may be delayed.
                    let after = self.rng.between(0, 20 * MS);
                    self.schedule_in_process(member, after, ProcessEvent::Serve(number));
                    return Ok(());
                }
                self.serve(member, number)
            }
            Completion::Lease(number, Ok(time)) => self.lease_completed(member, number, time),
            Completion::LeaseList(never, _) => match never {},
            Completion::Read(number, Err(failure)) | Completion::Lease(number, Err(failure)) => {
                self.failed(member, number, failure)
            }
        }
    }

    fn lease_completed(
        &mut self,
        member: usize,
        number: u64,
        time: Option<LeaseTime>,
    ) -> CheckResult {
        let Some(request) = self.requests.remove(&number) else {
            return Err(format!("request {number} received a second response").into());
        };
        let ClientRequest::Lease(call) = request.operation else {
            return Err(format!("request {number} is not a lease request").into());
        };
        self.leases.check_response(call, time, request.arrived_at, self.now)?;
        if matches!(call, LeaseCall::Renew(_)) && time.is_some() {
            self.coverage.hit(Mark::LeaseRenewed);
        }
        self.note(TraceEvent::Responded { member, request: number, what: "lease" });
        self.schedule_next_request(request.client, number);
        Ok(())
    }

    fn applied(&mut self, member: usize, number: u64, applied: &Applied) -> CheckResult {
        let result = applied.reply();
        // The machine crashed while reading a previous value, so no response is sent.
        if result == Err(Error::Corrupt) && self.members[member].disk.stopped() {
            return Ok(());
        }

        let Some(request) = self.requests.remove(&number) else {
            return Err(format!("request {number} received a second response").into());
        };
        ensure(applied.request_id == request.id, || {
            format!("request {:x} received the response to {:x}", request.id, applied.request_id)
        })?;

        if let ClientRequest::Change(_) = &request.operation {
            self.note(TraceEvent::Responded { member, request: number, what: "members changed" });
            return match &result {
                Ok(EntryReply::Members(members)) => self.check_members(members),
                // A concurrent membership change has invalidated this one.
                Ok(_) | Err(_) => Ok(()),
            };
        }

        match &result {
            Ok(reply) => self.linearizability.completed(number, reply.clone()),
            Err(_) => self.linearizability.record_rejection(number),
        }
        self.history.write_completed(request.id, &result)?;
        self.note(TraceEvent::Responded { member, request: number, what: "applied" });
        self.coverage.hit(Mark::WriteCompleted);

        match &result {
            Ok(reply) => {
                self.count_reply(reply);
                if let Some(client) = request.client {
                    learn_from_reply(&mut self.clients[client].knowledge, reply);
                }
            }
            Err(Error::NoSpace) => self.coverage.hit(Mark::AlarmRejected),
            Err(_) => self.coverage.hit(Mark::WriteFailed),
        }

        // An alarm of the workload stays until an operator disarms it.
        let is_blocked = result == Err(Error::NoSpace) && !self.plan.load.alarms;
        self.request_ended(request.member, number, !is_blocked);
        self.schedule_next_request(request.client, number);
        Ok(())
    }

    fn count_reply(&mut self, reply: &EntryReply) {
        match reply {
            EntryReply::Compaction(_) => self.coverage.hit(Mark::Compacted),
            EntryReply::Txn(txn) if !txn.succeeded => self.coverage.hit(Mark::TxnFailed),
            EntryReply::V2(Ok(V2Outcome::Event(_))) => self.coverage.hit(Mark::V2Changed),
            EntryReply::V2(Err(_)) => self.coverage.hit(Mark::V2Failed),
            EntryReply::Alarm(list) if !list.alarms.is_empty() => {
                self.coverage.hit(Mark::AlarmListed)
            }
            EntryReply::None
            | EntryReply::Range(_)
            | EntryReply::Put(_)
            | EntryReply::DeleteRange(_)
            | EntryReply::Txn(_)
            | EntryReply::LeaseGrant(_)
            | EntryReply::LeaseRevoke(_)
            | EntryReply::LeaseCheckpoint(_)
            | EntryReply::Alarm(_)
            | EntryReply::Auth(..)
            | EntryReply::Members(_)
            | EntryReply::V2(Ok(V2Outcome::Read | V2Outcome::None)) => {}
        }
    }

    /// Serves a linearizable read from the published view.
    pub(super) fn serve(&mut self, member: usize, number: u64) -> CheckResult {
        let Some(request) = self.requests.remove(&number) else {
            return Err(format!("read {number} received a second response").into());
        };

        let view = self.process(member).view.clone();
        let index = usize::try_from(view.applied().index).expect("a log fits in memory");
        let response = match &request.operation {
            ClientRequest::Read(range) => {
                let response = view.range(range);
                if let Ok(response) = &response {
                    self.linearizability.completed(number, EntryReply::Range(response.clone()));
                }
                self.history.read_completed(number, index, range, &response)?;
                self.coverage.hit(Mark::ReadCompleted);
                response.ok()
            }
            ClientRequest::Members => {
                let members = view.membership().members().count();
                self.history.member_list_completed(number, index, members)?;
                self.coverage.hit(Mark::MembersListed);
                None
            }
            ClientRequest::Write(_)
            | ClientRequest::V2(_)
            | ClientRequest::SerializableRead(_)
            | ClientRequest::Lease(_)
            | ClientRequest::Change(_) => {
                return Err(format!("request {number} is not a read").into());
            }
        };

        let waited = self.process(member).ticks - request.arrival_tick;
        if waited > self.plan.limits.read_retry_ticks {
            self.coverage.hit(Mark::ReadRetried);
        }
        self.note(TraceEvent::Responded { member, request: number, what: "read" });
        self.learn_range(request.client, response);
        self.request_ended(request.member, number, true);
        self.schedule_next_request(request.client, number);
        Ok(())
    }

    fn serve_serializable(&mut self, member: usize, number: u64) -> CheckResult {
        let Some(request) = self.requests.remove(&number) else { return Ok(()) };
        let ClientRequest::SerializableRead(range) = &request.operation else { return Ok(()) };
        let view = &self.process(member).view;
        let response = view.range(range);
        let index = usize::try_from(view.applied().index).expect("a log fits in memory");
        if self.history.check_range(index, range, &response)? {
            self.coverage.hit(Mark::StaleRead);
        }
        self.note(TraceEvent::Responded { member, request: number, what: "serializable read" });
        self.learn_range(request.client, response.ok());
        self.schedule_next_request(request.client, number);
        Ok(())
    }

    fn failed(&mut self, member: usize, number: u64, failure: RequestFailure) -> CheckResult {
        let Some(request) = self.requests.remove(&number) else {
            return Err(format!("request {number} failed after its response").into());
        };

        let what = match failure {
            RequestFailure::NeverProposed => "never proposed",
            RequestFailure::Timeout => "timeout",
            RequestFailure::LeaderFailed => "leader failed",
            RequestFailure::LeaderChanged => "leader changed",
            RequestFailure::NotLeader => "not leader",
            RequestFailure::ProposalDropped => "proposal dropped",
            RequestFailure::LearnerNotReady => "learner not ready",
            RequestFailure::Overloaded => "overloaded",
            RequestFailure::Withdrawn => "withdrawn",
            RequestFailure::Stopped => "stopped",
        };
        self.note(TraceEvent::Responded { member, request: number, what });

        match (&request.operation, failure) {
            (
                ClientRequest::Write(_) | ClientRequest::V2(_),
                RequestFailure::Timeout | RequestFailure::LeaderFailed,
            ) if self.has_bug(Sabotage::TimeoutMeansRefused) => {
                self.history.write_rejected(request.id)?;
            }
            (
                ClientRequest::Write(_) | ClientRequest::V2(_),
                RequestFailure::NeverProposed
                | RequestFailure::Overloaded
                | RequestFailure::Withdrawn,
            ) => {
                self.coverage.hit(Mark::NeverProposed);
                self.linearizability.record_rejection(number);
                self.history.write_rejected(request.id)?;
            }
            (ClientRequest::Read(_) | ClientRequest::Members, RequestFailure::LeaderChanged) => {
                return Err(format!("read {number} failed instead of being retried").into());
            }
            (ClientRequest::Read(_), RequestFailure::NeverProposed) => {
                self.coverage.hit(Mark::ReadReturned)
            }
            (ClientRequest::Lease(_), RequestFailure::NotLeader) => {
                self.coverage.hit(Mark::LeaseOnFollower)
            }
            (
                ClientRequest::Write(_)
                | ClientRequest::V2(_)
                | ClientRequest::Read(_)
                | ClientRequest::Members
                | ClientRequest::SerializableRead(_)
                | ClientRequest::Lease(_)
                | ClientRequest::Change(_),
                _,
            ) => {}
        }

        if let Some(client) = request.client {
            self.clients[client].member = self.rng.below(self.members.len());
        }
        self.request_ended(request.member, number, false);
        self.schedule_next_request(request.client, number);
        Ok(())
    }

    fn learn_range(&mut self, client: Option<usize>, response: Option<RangeResponse>) {
        if let (Some(client), Some(response)) = (client, response) {
            learn_from_range(&mut self.clients[client].knowledge, &response);
        }
    }

    /// Schedules the client's next request after its think time, if it is still waiting for
    /// `request`.
    fn schedule_next_request(&mut self, client: Option<usize>, request: u64) {
        let Some(client) = client else { return };
        if self.clients[client].waits_for == Some(request) {
            self.clients[client].waits_for = None;
            let pause = self.rng.around(self.plan.load.think_time);
            self.queue.push(self.now + pause, SimEvent::NextRequest { client });
        }
    }

    /// Adds the outcomes of membership changes and of writes without a response to the coverage.
    pub(super) fn count_outcomes(&mut self) {
        let unknown = self.history.unknown();
        (0..unknown.committed).for_each(|_| self.coverage.hit(Mark::UnknownCommitted));
        (0..unknown.lost).for_each(|_| self.coverage.hit(Mark::UnknownLost));
        let members = self.history.model().members().counts();
        for (count, mark) in [
            (members.learners_added, Mark::LearnerAdded),
            (members.learners_rejected, Mark::LearnerRejected),
            (members.voters_added, Mark::VoterAdded),
            (members.promoted, Mark::LearnerPromoted),
            (members.removed, Mark::MemberRemoved),
        ] {
            (0..count).for_each(|_| self.coverage.hit(mark));
        }
    }
}

fn learn_from_reply(knowledge: &mut ClientKnowledge, reply: &EntryReply) {
    match reply {
        EntryReply::Put(put) => {
            learn_pair(knowledge, put.prev_kv.as_ref());
            learn_revision(knowledge, put.header.map_or(0, |header| header.revision));
        }
        EntryReply::Txn(txn) => {
            learn_revision(knowledge, txn.header.map_or(0, |header| header.revision));
            for operation in &txn.responses {
                if let Some(Response::ResponseRange(range)) = &operation.response {
                    learn_from_range(knowledge, range);
                }
            }
        }
        EntryReply::Range(range) => learn_from_range(knowledge, range),
        EntryReply::V2(Ok(V2Outcome::Event(event))) if event.node.value.is_some() => {
            knowledge.file = Some(event.node.clone());
        }
        EntryReply::None
        | EntryReply::DeleteRange(_)
        | EntryReply::Compaction(_)
        | EntryReply::LeaseGrant(_)
        | EntryReply::LeaseRevoke(_)
        | EntryReply::LeaseCheckpoint(_)
        | EntryReply::Alarm(_)
        | EntryReply::Auth(..)
        | EntryReply::Members(_)
        | EntryReply::V2(_) => {}
    }
}

fn learn_from_range(knowledge: &mut ClientKnowledge, range: &RangeResponse) {
    learn_revision(knowledge, range.header.map_or(0, |header| header.revision));
    learn_pair(knowledge, range.kvs.last());
}

fn learn_revision(knowledge: &mut ClientKnowledge, revision: i64) {
    knowledge.revision = knowledge.revision.max(revision);
}

fn learn_pair(knowledge: &mut ClientKnowledge, pair: Option<&KeyValue>) {
    if let Some(pair) = pair {
        knowledge.pair = Some(pair.clone());
    }
}

/// Returns a linearizable read of all keys, used to probe for recovery.
pub(super) fn read_everything() -> ClientRequest {
    let range: RangeRequest = crate::workload::Workload::everything();
    ClientRequest::Read(range)
}
