//! Time, messages and clients of an operator run.

use bytes::Bytes;
use quoin_node::{Urgency, wire};
use quoin_raft::{Body, Message, NodeId};
use quoin_store::ReceivedDatabase;

use super::{OperatorRun, unexpected};
use crate::check::{CheckResult, Violation, ensure};
use crate::member::{SimInput, SimWaiter};
use crate::queue::{MS, Time};
use crate::simulation::data_dir;
use crate::workload::{ClientKnowledge, ClientRequest, Workload, entry, v2};

const TICK: Time = 100 * MS;
/// Maximum ticks for a fault-free cluster to converge.
const SETTLE_TICKS_MAX: usize = 1000;
/// Number of ticks that usually suffices for an election.
const ELECTION_TICKS: usize = 60;
/// Maximum number of messages that one input may trigger.
const MESSAGES_MAX: usize = 100_000;

/// A Raft message in flight. A snapshot message also carries its database.
#[derive(Debug)]
pub(super) struct Packet {
    pub(super) message: Message,
    pub(super) database: Option<Bytes>,
}

impl OperatorRun {
    /// Sends random client writes. One member may be isolated partway through, so that the next
    /// action finds it lagging or with uncommitted entries.
    pub(super) fn serve(&mut self) -> CheckResult {
        let ids = self.ids();
        let requests = self.rng.between(0, 40);
        let cut_at = self.rng.between(0, 100);
        for number in 0..requests {
            if number == cut_at && ids.len() > 1 {
                let id = *self.rng.pick(&ids);
                self.note(&format!("{id} is isolated"));
                self.isolated = Some(id);
            }
            let (id, data) = (*self.rng.pick(&ids), self.next_write());
            self.propose(id, data)?;
            if self.rng.chance(300) {
                self.tick()?;
            }
        }
        self.isolated = None;
        Ok(())
    }

    /// Returns the encoded next client write, or empty bytes if the workload produced a read.
    pub(super) fn next_write(&mut self) -> Bytes {
        let view = self.histories.latest();
        let pairs = view.range(&Workload::everything()).map(|it| it.kvs).unwrap_or_default();
        let pair = pairs.get(self.rng.below(pairs.len().max(1))).cloned();
        let knowledge = ClientKnowledge { revision: view.revision(), pair, file: None };
        let ask = self.workload.next(&knowledge, self.now);
        self.encode(&ask)
    }

    /// Encodes a write under the next request ID.
    pub(super) fn encode(&mut self, ask: &ClientRequest) -> Bytes {
        self.last_request += 1;
        match ask {
            ClientRequest::Write(write) => entry(write, self.last_request),
            ClientRequest::V2(write) => v2::entry(write, self.last_request),
            ClientRequest::Change(change) => change.encode(self.last_request),
            ClientRequest::Read(_)
            | ClientRequest::Members
            | ClientRequest::SerializableRead(_)
            | ClientRequest::Lease(_) => Bytes::new(),
        }
    }

    /// Proposes `data` on `member`. `data` must be the most recently encoded write.
    pub(super) fn propose(&mut self, member: NodeId, data: Bytes) -> CheckResult {
        if data.is_empty() {
            return Ok(());
        }
        let id = self.last_request;
        self.submit(
            member,
            SimInput::Propose { id, data, urgency: Urgency::Normal, waiter: SimWaiter::new(id) },
        )
    }

    /// Passes an input to a member and delivers all resulting messages.
    pub(super) fn submit(&mut self, id: NodeId, input: SimInput) -> CheckResult {
        self.react(id, input)?;
        for _ in 0..MESSAGES_MAX {
            let Some(packet) = self.network.pop_front() else { return Ok(()) };
            self.deliver(packet)?;
        }
        Err("the members never stop exchanging messages".to_owned().into())
    }

    fn deliver(&mut self, Packet { mut message, database }: Packet) -> CheckResult {
        self.apply_local_limit(&mut message);
        let (from, to) = (message.from, message.to);
        let is_cut = self.isolated.is_some_and(|id| id == from || id == to);
        let process = self.machines.get(&to).and_then(|machine| machine.process.as_ref());
        let disk = process.filter(|_| !is_cut).map(|process| process.disk.clone());
        let Body::Snapshot(snapshot) = &message.body else {
            return if disk.is_some() {
                self.react(to, SimInput::Message(message))
            } else {
                Ok(())
            };
        };
        let (Some(disk), Some(database)) = (disk, database) else {
            return self.react(from, SimInput::SnapshotSent(to, false));
        };
        let received = ReceivedDatabase::begin(std::sync::Arc::new(disk), &data_dir().store());
        let mut received = received.map_err(unexpected)?;
        received.push(&database).map_err(unexpected)?;
        let loaded = received.finish(&wire::announced(snapshot)).map_err(unexpected)?;
        self.react(to, SimInput::Snapshot(message, Box::new(loaded.store)))?;
        self.react(from, SimInput::SnapshotSent(to, true))
    }

    pub(super) fn tick(&mut self) -> CheckResult {
        self.now += TICK;
        self.ids().into_iter().try_for_each(|id| self.submit(id, SimInput::Tick))
    }

    /// Ticks until there is a leader, for at most `ELECTION_TICKS`.
    pub(super) fn await_leader(&mut self) -> CheckResult {
        for _ in 0..ELECTION_TICKS {
            self.tick()?;
            if self.leader().is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the leader, if it has committed an entry of its term and no member is in a later
    /// term.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let nodes = self.machines.values().filter_map(|it| Some(&it.process.as_ref()?.node));
        let newest = nodes.max_by_key(|node| (node.status().term, node.status().is_leader))?;
        let raft = newest.raft();
        let leads = newest.status().is_leader && raft.term_at(raft.commit()) == Some(raft.term());
        leads.then_some(newest.options().id)
    }

    /// Runs until a new write is committed and every member has applied the whole history, then
    /// checks the members' states.
    pub(super) fn settle(&mut self) -> CheckResult {
        let before = self.histories.last_index();
        for _ in 0..SETTLE_TICKS_MAX {
            if let Some(leader) = self.leader() {
                if self.histories.last_index() == before {
                    let put = self.workload.plain_put();
                    let data = self.encode(&put);
                    self.propose(leader, data)?;
                }
                if self.histories.last_index() > before && self.is_settled() {
                    return self.check_states().and_then(|()| self.check_members());
                }
            }
            self.tick()?;
        }
        let describe = |machine: &super::OperatorMachine| match &machine.process {
            Some(process) => format!("{:?}", process.node.status()),
            None => format!("exited: {:?}", machine.exit),
        };
        let members: Vec<String> = self.machines.values().map(describe).collect();
        Err(format!("the cluster does not recover: {members:?}").into())
    }

    fn is_settled(&self) -> bool {
        let last = self.histories.last_index();
        self.machines.values().all(|machine| {
            let node = machine.process.as_ref().map(|process| &process.node);
            let has_all = |node: &quoin_node::Node<_>| {
                node.status().applied == last && node.raft().last_entry().index == last
            };
            !machine.is_rebuilding && node.is_some_and(has_all)
        })
    }

    /// Checks the state of every running member, key by key.
    pub(super) fn check_states(&self) -> CheckResult {
        for (id, machine) in &self.machines {
            let Some(process) = &machine.process else { continue };
            let view = process.node.store().view();
            if view.applied().0 == 0 {
                continue;
            }
            let checked = self.histories.current().check_state(&view, machine.is_corrupt);
            checked.map_err(|violation| diverged(*id, &violation))?;
        }
        Ok(())
    }

    fn check_members(&self) -> CheckResult {
        let members = self.histories.latest().membership().members().map(|it| NodeId(it.id));
        let members: Vec<NodeId> = members.collect();
        ensure(members == self.ids(), || {
            format!("the members are {members:?}, but the operator asked for {:?}", self.ids())
        })
    }
}

pub(super) fn diverged(id: NodeId, violation: &Violation) -> Violation {
    format!("member {id} diverges: {violation}").into()
}
