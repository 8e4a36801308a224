//! Time and clients of an operator run.

use bytes::Bytes;
use quoin_node::{Node, Urgency};
use quoin_raft::NodeId;

use super::OperatorRun;
use crate::check::{CheckResult, Violation, ensure};
use crate::member::{SimInput, SimWaiter};
use crate::queue::{MS, Time};
use crate::workload::{ClientKnowledge, ClientRequest, Workload, entry, v2};

const TICK: Time = 100 * MS;
/// Maximum ticks for a fault-free cluster to converge.
const SETTLE_TICKS_MAX: usize = 1000;
/// Number of ticks that usually suffices for an election.
const ELECTION_TICKS: usize = 60;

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

    /// Proposes a write on `member`.
    pub(super) fn request(&mut self, member: NodeId, request: &ClientRequest) -> CheckResult {
        let data = self.encode(request);
        self.propose(member, data)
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
                    self.request(leader, &put)?;
                }
                if self.histories.last_index() > before && self.is_settled() {
                    return self.check_states().and_then(|()| self.check_members());
                }
            }
            self.tick()?;
        }
        Err(format!("the cluster does not recover: {:?}", self.describe_members()).into())
    }

    /// Returns the status of each member, for a violation's message.
    pub(super) fn describe_members(&self) -> Vec<String> {
        let describe = |machine: &super::OperatorMachine| match &machine.process {
            Some(process) => format!("{:?}", process.node.status()),
            None => format!("exited: {:?}", machine.exit),
        };
        self.machines.values().map(describe).collect()
    }

    fn is_settled(&self) -> bool {
        let last = self.histories.last_index();
        let has_all = |node: &Node<_>| {
            node.status().applied == last && node.raft().last_entry().index == last
        };
        self.machines
            .iter()
            .all(|(id, it)| !it.is_rebuilding && self.node(*id).is_some_and(has_all))
    }

    /// Checks the state of every running member, key by key.
    pub(super) fn check_states(&self) -> CheckResult {
        for (id, machine) in &self.machines {
            let Some(process) = &machine.process else { continue };
            let view = process.node.store().view();
            if view.applied().index == 0 {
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
