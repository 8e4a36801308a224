//! Global invariant checks for the simulation, with access to all nodes and disks.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoin_raft::{Body, ConfState, Index, Message, NodeId, ReadState, Role, Term};

use crate::harness::{Disk, Member};

/// The leaders, votes, commits and reads observed so far in a run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct History {
    leaders: BTreeMap<Term, NodeId>,
    /// The vote of each node in each term.
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// The term of each committed entry.
    committed: BTreeMap<Index, Term>,
    /// The state hash and membership after each index, which must be identical on all nodes.
    states: BTreeMap<Index, (u64, ConfState)>,
    /// The highest commit index checked on each node.
    checked: BTreeMap<NodeId, Index>,
    /// For each read, the global commit index at the time of its request.
    reads: Vec<Index>,
}

impl History {
    /// Resets the checked index of a crashed node, so that its log is verified again.
    pub(crate) fn forget(&mut self, id: u64) {
        self.checked.remove(&NodeId(id));
    }

    /// Checks that a vote or acknowledgment is sent only when it is durable on the sender's disk.
    pub(crate) fn check_durable_before_send(&mut self, message: &Message, sender: &Member) {
        let Message { to, from, term, body } = message;
        let durable = sender.disk.hard_state;
        match body {
            Body::VoteResponse { reject: false, .. } => {
                let vote = *self.votes.entry((*from, *term)).or_insert(*to);
                assert_eq!(vote, *to, "{from} votes twice in term {term}");
                assert!((durable.term, durable.vote) == (*term, *to) || durable.term > *term);
            }
            Body::Vote { .. } => {
                let vote = *self.votes.entry((*from, *term)).or_insert(*from);
                assert_eq!(vote, *from, "{from} votes twice in term {term}");
                assert!((durable.term, durable.vote) == (*term, *from) || durable.term > *term);
            }
            Body::AppendResponse { index, reject: None } => {
                assert!(durable.term >= *term);
                let held = *index <= sender.disk.first.index
                    || sender.disk.term_at(*index).is_some()
                    || durable.term > *term;
                assert!(held, "{from} acknowledges {index}, which is not on its disk");
            }
            Body::AppendResponse { .. }
            | Body::Append { .. }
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
            | Body::Subscribe { .. }
            | Body::Feed { .. }
            | Body::ReadIndexResponse { .. } => {}
        }
    }

    /// Checks that each term has one leader, whose log has all committed entries. Returns true if
    /// `member` is a newly elected leader.
    pub(crate) fn check_leader(&mut self, member: &Member) -> bool {
        let (id, term) = (member.config.id, member.raft.term());
        if member.raft.role() != Role::Leader {
            return false;
        }
        if let Some(&leader) = self.leaders.get(&term) {
            assert_eq!(leader, id, "two leaders in term {term}");
            return false;
        }
        self.leaders.insert(term, id);
        let first = member.raft.first_index();
        for (&index, &committed) in self.committed.range(first..) {
            let held = member.raft.term_at(index);
            assert_eq!(held, Some(committed), "leader {id} of term {term} lacks {index}");
        }
        true
    }

    /// Checks that the entries that `member` has committed agree with all other nodes and are on
    /// the disks of a majority. Returns the number of newly committed entries.
    pub(crate) fn check_commit(&mut self, member: &Member, all: &BTreeMap<u64, Member>) -> u64 {
        let mut newly_committed = 0;
        let compacted = member.raft.first_index().prev();
        let checked = self.checked.entry(member.config.id).or_default();
        let mut index = compacted.max(*checked);
        while index < member.raft.commit() {
            index = index.next();
            let term = member.raft.term_at(index).expect("a committed entry is in the log");
            let committed = *self.committed.entry(index).or_insert_with(|| {
                newly_committed += 1;
                check_majority(member, index, term, all);
                term
            });
            assert_eq!(committed, term, "{} commits another entry {index}", member.config.id);
        }
        *checked = index;
        newly_committed
    }

    /// Checks that all nodes reach the same state at the same applied index.
    pub(crate) fn check_applied(&mut self, member: &Member) {
        let app = &member.app;
        let state = || (app.hash, app.conf.clone());
        let (hash, conf) = self.states.entry(app.applied.index).or_insert_with(state);
        assert_eq!(*hash, app.hash, "{} differs at {:?}", member.config.id, app.applied);
        assert_eq!(*conf, app.conf, "{} differs at {:?}", member.config.id, app.applied);
    }

    /// Records the minimum read index for a read requested now, and returns its context.
    pub(crate) fn expect_read(&mut self) -> Bytes {
        self.reads.push(self.committed.keys().next_back().copied().unwrap_or_default());
        Bytes::copy_from_slice(&(self.reads.len() as u64 - 1).to_be_bytes())
    }

    /// Checks that a read covers everything committed before it was requested.
    pub(crate) fn check_read(&self, read: &ReadState) {
        let number = u64::from_be_bytes(read.context[..].try_into().unwrap());
        let expected = self.reads[number as usize];
        assert!(read.index >= expected, "read at {}, but {expected} is committed", read.index);
    }
}

/// Checks the log matching property: logs that share an entry share all earlier entries.
pub(crate) fn logs_match(disks: &[&Disk]) {
    for (at, left) in disks.iter().enumerate() {
        for right in &disks[at + 1..] {
            let mut shared = false;
            for entry in left.entries.iter().rev() {
                let Some(term) = right.term_at(entry.index) else { continue };
                shared |= term == entry.term;
                assert!(!shared || term == entry.term, "logs diverge before a shared entry");
            }
        }
    }
}

/// Checks that the first node to commit an entry is the leader, and that a majority has the entry
/// on disk.
fn check_majority(member: &Member, index: Index, term: Term, all: &BTreeMap<u64, Member>) {
    let voters = &member.raft.conf().voters;
    let holds = |node: &NodeId| {
        let other = &all[&node.0];
        let disk = &other.disk;
        // The node had the entry when it acknowledged it, and the leader does not know of the loss
        // yet.
        let has_lost = other.raft.is_refilling()
            && (disk.hard_state.term == Term::ZERO || disk.hard_state.term > member.raft.term());
        has_lost || index <= disk.first.index || disk.term_at(index) == Some(term)
    };
    let copies = voters.iter().filter(|node| holds(node)).count();
    let is_leader = member.raft.role() == Role::Leader;
    assert!(is_leader, "{} commits {index} before its leader", member.config.id);
    assert!(copies > voters.len() / 2, "{index} is committed with {copies} copies");
}
