//! Forges messages that no quoin member would send: stale snapshots, messages from non-members,
//! malformed proposals, and etcd's forwarded learner additions.
//!
//! Only the learner additions may have any effect.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest};
use quoin_api::raftpb;
use quoin_node::wire;
use quoin_raft::{
    Body, ConfState, Entry, EntryKind, Index, Message, NodeId, Proposal, RaftSnapshot,
    SnapshotMeta, Term,
};
use quoin_store::{EntryData, Member};

use super::{SimEvent, Simulation, TraceEvent};
use crate::check::CheckResult;
use crate::event::SnapshotInTransit;
use crate::queue::MS;

/// Maximum number of entries by which a forged snapshot is ahead of the committed log.
const AHEAD_MAX: u64 = 20;
/// The ID of a sender that is not a member.
pub(super) const NON_MEMBER: NodeId = NodeId(0xbad);
/// Forged learners have IDs between this value and twice this value.
const LEARNERS: u64 = 1 << 32;

impl Simulation {
    /// Sends `victim` a snapshot of the committed log plus some forged entries. The message has
    /// term 1, which never has a leader.
    pub(super) fn send_stale_snapshot(&mut self, victim: usize) -> CheckResult {
        let Some(process) = &self.members[victim].process else { return Ok(()) };
        let last = self.agreement.last();
        let is_past_first_term = process.node.status().term > Term(1);
        if self.members.len() == 1 || last == Index::ZERO || !is_past_first_term {
            return Ok(());
        }

        let mut store = self.agreement.replay(last.0, 0)?;
        let index = last.0 + self.faults.between(1, AHEAD_MAX);
        for index in last.0 + 1..=index {
            let data = forged_entry();
            let applied = store.apply(index, 1, EntryData::Normal(&data));
            applied.map_err(|fatal| fatal.to_string())?;
        }

        let ids = |learners: bool| {
            let members = store.membership().members();
            members.filter(|member| member.is_learner == learners).map(|member| member.id).collect()
        };
        let known = quoin_store::StoredConfState { voters: ids(false), learners: ids(true) };
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let conf = ConfState { voters: nodes(&known.voters), learners: nodes(&known.learners) };
        let checkpoint = store.checkpoint(known);

        let origin = quoin_store::TransferOrigin { process: self.now, term: 1 };
        let (form, chunks) = self.encode_snapshot(victim, origin, &checkpoint)?;
        let from = (victim + self.faults.between(1, self.members.len() as u64 - 1) as usize)
            % self.members.len();
        let meta = SnapshotMeta { index: Index(index), term: Term(1), conf };
        let body = Body::Snapshot(RaftSnapshot { meta, data: checkpoint.snap_file().v2_store });
        let (to, sender) = (self.members[victim].id, self.members[from].id);
        let message = Message { to, from: sender, term: Term(1), body };
        let header = Bytes::from(wire::encode(message).encode_to_vec());
        // `u32::MAX` matches no process, so the impersonated sender is never notified.
        let snapshot = SnapshotInTransit {
            from,
            from_incarnation: u32::MAX,
            header,
            form,
            chunks,
            truncated: false,
        };

        self.note(TraceEvent::StaleSnapshot { member: victim, index });
        self.queue.push(self.now + MS, SimEvent::SnapshotArrival { to: victim, snapshot });
        Ok(())
    }
}

impl Simulation {
    /// Sends `victim` a Raft message from a non-member.
    pub(super) fn send_as_non_member(&mut self, victim: usize) {
        let machine = &self.members[victim];
        let Some(process) = &machine.process else { return };
        let to = machine.id;
        let raft = process.node.raft();
        let last = raft.last_entry();
        let commit = raft.commit();
        let ahead = self.faults.between(0, 3);
        let term = Term(raft.term().0 + ahead);
        let next = last.index.next();

        let (kind, body) = match self.faults.between(0, 4) {
            0 => {
                // Extend the log with a forged entry and claim that it is committed.
                let entry = Entry { term, index: next, data: forged_entry(), ..Entry::default() };
                let (prev_index, prev_term) = (last.index, last.term);
                let entries = vec![entry];
                ("append", Body::Append { prev_index, prev_term, entries, commit: next })
            }
            1 => (
                "heartbeat",
                Body::Heartbeat { commit: next, context: Bytes::new(), full_voter: NodeId::NONE },
            ),
            2 => {
                let (last_index, last_term) = (next, term);
                ("vote", Body::Vote { last_index, last_term, transfer: true })
            }
            3 => ("timeout now", Body::TimeoutNow),
            _ => (
                "heartbeat",
                Body::Heartbeat { commit, context: Bytes::new(), full_voter: NodeId::NONE },
            ),
        };

        let message = Message { to, from: NON_MEMBER, term, body };
        self.note(TraceEvent::NonMemberMessage { member: victim, kind });
        self.arrive(victim, message);
    }

    /// Forwards a malformed proposal to `victim`, impersonating another member.
    pub(super) fn send_bad_proposal(&mut self, victim: usize) {
        let members = self.members.len();
        if members == 1 {
            return;
        }
        let from = (victim + 1 + self.faults.below(members - 1)) % members;
        let proposal = |kind, data| Proposal { kind, data };
        let entries = match self.faults.between(0, 2) {
            0 => vec![proposal(EntryKind::Normal, Bytes::from_static(b"\xff\xff"))],
            1 => vec![
                proposal(EntryKind::Normal, forged_entry()),
                proposal(EntryKind::ConfChangeV2, Bytes::new()),
            ],
            _ => vec![proposal(EntryKind::ConfChange, Bytes::from_static(b"\xff"))],
        };
        let body = Body::Propose { entries };
        let (to, from) = (self.members[victim].id, self.members[from].id);
        self.note(TraceEvent::BadProposal { member: victim });
        self.arrive(victim, Message { to, from, term: Term::ZERO, body });
    }

    /// Forwards a proposal to add a learner to `victim`, as etcd would. The learner never starts.
    pub(super) fn add_learner(&mut self, victim: usize) {
        let members = self.members.len();
        if members == 1 {
            return;
        }

        let from = (victim + 1 + self.faults.below(members - 1)) % members;
        let id = LEARNERS + self.faults.between(1, LEARNERS - 1);
        let peer_urls = vec![format!("http://learner-{id}.example.com:2380")];
        let learner = Member { id, peer_urls, is_learner: true, ..Member::default() };
        let change = raftpb::ConfChange {
            r#type: raftpb::ConfChangeType::ConfChangeAddLearnerNode.into(),
            node_id: id,
            context: learner.to_json(Some(false)).into(),
            id: 0,
        };

        let body = Body::Propose {
            entries: vec![Proposal {
                kind: EntryKind::ConfChange,
                data: change.encode_to_vec().into(),
            }],
        };
        let (to, from) = (self.members[victim].id, self.members[from].id);
        self.note(TraceEvent::Learner { member: victim, id });
        self.arrive(victim, Message { to, from, term: Term::ZERO, body });
    }

    fn arrive(&mut self, to: usize, message: Message) {
        let message = Bytes::from(wire::encode(message).encode_to_vec());
        self.queue.push(self.now + MS, SimEvent::Arrival { to, message });
    }
}

/// Returns whether `id` is a forged learner, which never starts.
pub(super) fn is_learner(id: NodeId) -> bool {
    id.0 / LEARNERS == 1
}

/// Returns the payload of a forged entry, which must never be committed.
fn forged_entry() -> Bytes {
    let (key, value) = (Bytes::from_static(b"unknown_sender"), Bytes::from_static(b"data"));
    let put = Some(PutRequest { key, value, ..PutRequest::default() });
    Bytes::from(InternalRaftRequest { put, ..InternalRaftRequest::default() }.encode_to_vec())
}
