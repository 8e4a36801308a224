//! The simulated peer transport. Messages travel as `raftpb` bytes, and the real transport's
//! rule decides which are resent after a connection breaks.
//!
//! Outgoing votes and append acknowledgments are checked against the sender's disk, because they
//! promise that data is durable.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::{raftpb, resend};
use quoin_node::wire;
use quoin_raft::{Body, Index, Message, NodeId};

use super::forgery::is_learner;
use super::{SimEvent, Simulation, TraceEvent};
use crate::check::{CheckResult, Violation, ensure};
use crate::coverage::Mark;
use crate::member::SimInput;
use crate::network::SendOutcome;
use crate::queue::MS;
use crate::sabotage::Sabotage;
use crate::trace::hash_of;

impl Simulation {
    /// Sends a message after checking that the state it depends on is durable.
    pub(super) fn send(&mut self, from: usize, message: Message) -> CheckResult {
        self.check_durability(from, &message)?;
        let Some(to) = self.position(message.to) else {
            return ensure(is_learner(message.to), || {
                format!("a message for {}, which is not a member", message.to)
            });
        };
        self.plant_heartbeat_response(from, &message);
        let mut message = self.plant_in_feed(from, message);
        self.drop_unknown_receipt(&mut message);
        let kind = kind_of(&message.body);
        let peer = message.to;
        let message = wire::encode(message);
        let bytes = Bytes::from(message.encode_to_vec());

        let always_resends = self.has_bug(Sabotage::ProposalResent);
        let may_resend = |delivery| resend::may_resend(&message, delivery) || always_resends;
        let outcome = self.network.send(from, to, self.now, may_resend, &mut self.coverage);
        let SendOutcome { arrivals, loss_reported: noticed } = outcome;
        let (hash, copies) = (hash_of(&bytes), arrivals.len());
        self.note(TraceEvent::Sent { from, to, kind, hash, copies });
        for at in arrivals {
            self.queue.push(at, SimEvent::Arrival { to, message: bytes.clone() });
        }
        if noticed {
            self.schedule_in_process(from, MS, SimInput::Unreachable(peer).into());
        }
        Ok(())
    }

    /// Models etcd, which neither sends nor reads a receipt or a reach.
    fn drop_unknown_receipt(&self, message: &mut Message) {
        let is_unknown = self.is_old(message.from) || self.is_old(message.to);
        if is_unknown && let Body::HeartbeatResponse { receipt, reach, .. } = &mut message.body {
            *receipt = Index::ZERO;
            *reach = 0;
        }
    }

    fn check_durability(&mut self, from: usize, message: &Message) -> CheckResult {
        let id = self.members[from].id;
        let log = self.members[from].shadow.durable();
        let (hard_state, last) = (log.hard_state(), log.last().index);
        let Message { to, term, body, .. } = message;
        // A message from an earlier term may be sent late, because its recipient will ignore it.
        let is_exempt = hard_state.term > *term || self.plan.only_consequences;

        match body {
            Body::VoteResponse { reject: false, .. } => {
                self.agreement.votes(id, *term, *to)?;
                let durable = hard_state.term == *term && hard_state.vote == *to;
                ensure(durable || is_exempt, || {
                    format!("{id} votes for {to} in term {term} with {hard_state:?} on disk")
                })
            }
            Body::Vote { .. } => {
                self.agreement.votes(id, *term, id)?;
                let durable = hard_state.term == *term && hard_state.vote == id;
                ensure(durable || is_exempt, || {
                    format!("{id} campaigns in term {term} with {hard_state:?} on disk")
                })
            }
            Body::AppendResponse { index, reject: None }
            | Body::Subscribe { commit: index, .. } => ensure(*index <= last || is_exempt, || {
                format!("{id} acknowledges entry {index} to {to} with {last} on disk")
            }),
            Body::Append { .. }
            | Body::AppendResponse { .. }
            | Body::Heartbeat { .. }
            | Body::HeartbeatResponse { .. }
            | Body::VoteResponse { .. }
            | Body::PreVote { .. }
            | Body::PreVoteResponse { .. }
            | Body::Snapshot(_)
            | Body::Propose { .. }
            | Body::TransferLeader { .. }
            | Body::TimeoutNow
            | Body::ReadIndex { .. }
            | Body::Feed { .. }
            | Body::ReadIndexResponse { .. } => Ok(()),
        }
    }

    /// Makes the transport of `observer` report soon that the process of `peer` is gone.
    pub(super) fn report_down(&mut self, observer: usize, peer: usize) {
        let (after, id) = (self.rng.between(0, 40 * MS), self.members[peer].id);
        self.schedule_in_process(observer, after, SimInput::PeerDown(id).into());
    }

    pub(super) fn receive(&mut self, to: usize, bytes: Bytes) -> CheckResult {
        if self.members[to].process.is_none() {
            return Ok(());
        }
        let hash = hash_of(&bytes);
        let message = read(bytes)?;
        self.note(TraceEvent::Received { to, from: message.from.0, hash });
        if matches!(&message.body, Body::Feed { entries, .. } if !entries.is_empty()) {
            self.coverage.hit(Mark::ReplicaFed);
        }
        self.plant_read_response(to, &message)?;
        let message = self.plant_in_message(to, message);
        self.input(to, SimInput::Message(message));
        Ok(())
    }
}

pub(super) fn read(bytes: Bytes) -> Result<Message, Violation> {
    let message = raftpb::Message::decode(bytes).map_err(|error| error.to_string())?;
    let message = wire::decode(message).map_err(|error| error.to_string())?;
    ensure(message.from != NodeId::NONE, || "a message has no sender".to_owned())?;
    Ok(message)
}

fn kind_of(body: &Body) -> &'static str {
    match body {
        Body::Append { entries, .. } if entries.is_empty() => "probe",
        Body::Append { .. } => "append",
        Body::AppendResponse { reject: None, .. } => "appended",
        Body::AppendResponse { .. } => "append rejected",
        Body::Heartbeat { .. } => "heartbeat",
        Body::HeartbeatResponse { .. } => "heartbeat response",
        Body::Vote { .. } => "vote",
        Body::VoteResponse { reject: false, .. } => "vote granted",
        Body::VoteResponse { .. } => "vote rejected",
        Body::PreVote { .. } => "pre-vote",
        Body::PreVoteResponse { reject: false, .. } => "pre-vote granted",
        Body::PreVoteResponse { .. } => "pre-vote rejected",
        Body::Snapshot(_) => "snapshot",
        Body::Propose { .. } => "propose",
        Body::TransferLeader { .. } => "transfer leader",
        Body::TimeoutNow => "timeout now",
        Body::ReadIndex { .. } => "read index",
        Body::ReadIndexResponse { .. } => "read index response",
        Body::Subscribe { .. } => "subscribe",
        Body::Feed { .. } => "feed",
    }
}
