//! The leader's state and its tick handling.
//!
//! [`LeaderState`] holds the state, which is created on election and dropped on stepping down.
//! [`Leader`] borrows that state together with the few parts of the node that a leader may use. It
//! can append to the log and send messages, but cannot change the term, the vote or the role. To
//! step down, it returns a [`LeaderOutcome`] for `raft::election` to act on.
//!
//! Submodules:
//! - `proposals` appends entries.
//! - `replication` sends and commits them.
//! - `reads` confirms read index requests.
//! - `space` keeps entries away from full disks.
//! - `transfer` transfers leadership.
//! - `witness_grants` asks the witness for the grants of a [half](crate::witness).
//! - `members` reacts to membership changes.

mod members;
mod proposals;
mod reads;
mod removal;
mod replication;
mod space;
mod transfer;
mod witness_grants;

use std::collections::BTreeMap;

use self::removal::LeaderRemoval;
use self::witness_grants::GrantState;
use crate::config::Config;
use crate::log::Log;
use crate::message::Body;
use crate::notice::Notice;
use crate::outbox::Outbox;
use crate::progress::Progress;
use crate::quorum::Quorum;
use crate::reach::Reach;
use crate::read_only::ReadOnly;
use crate::space::SpaceState;
use crate::types::{ConfState, Index, NodeId, Term};
use crate::witness_link::WitnessLink;
use crate::write_queue::WriteQueue;

/// The state that a leader keeps during its term. The fields are private to this module and its
/// submodules.
#[derive(Clone, Debug)]
pub(crate) struct LeaderState {
    /// Replication progress of every member, including this node.
    progress: BTreeMap<NodeId, Progress>,
    reads: ReadOnly,
    grants: GrantState,
    /// Ticks since the last quorum check.
    check_elapsed: u32,
    heartbeat_elapsed: u32,
    /// The commit index at the last two quorum checks, older first.
    checked_commits: [Index; 2],
    /// The leadership transfer in progress, if any.
    transfer: Option<Transfer>,
    /// The ticks for which a follower has reached more voters than this node.
    outreached_ticks: u32,
    /// The voters to which a transfer has timed out, oldest first.
    failed_transferees: Vec<NodeId>,
    /// Set after the leader applies its own removal, while it waits for the voters to learn of it.
    removal: Option<LeaderRemoval>,
    /// The highest index that may hold an unapplied membership change.
    pending_conf_index: Index,
    /// Payload bytes that this leader has appended but not yet committed.
    uncommitted_bytes: u64,
}

impl LeaderState {
    /// Creates the state of a new leader, which starts by probing every member in `conf` at index
    /// `next`.
    pub(crate) fn new(conf: &ConfState, next: Index, max_inflight: usize, last_round: u64) -> Self {
        // Assume that every follower has the leader's whole log. That holds for most followers, and
        // the others reject the first append with a hint.
        let mut progress = BTreeMap::new();
        for &node in conf.voters.iter().chain(&conf.learners) {
            let is_learner = !conf.is_voter(node);
            progress.insert(node, Progress::new(next, is_learner, max_inflight));
        }

        Self {
            progress,
            reads: ReadOnly::new(last_round),
            grants: GrantState::default(),
            check_elapsed: 0,
            heartbeat_elapsed: 0,
            checked_commits: [Index::ZERO; 2],
            transfer: None,
            outreached_ticks: 0,
            failed_transferees: Vec::new(),
            removal: None,
            pending_conf_index: Index::ZERO,
            uncommitted_bytes: 0,
        }
    }

    /// Returns the replication progress of every member.
    pub(crate) fn progress(&self) -> &BTreeMap<NodeId, Progress> {
        &self.progress
    }

    /// Returns the voters that a grant of this term may exclude.
    pub(crate) fn excluded(&self) -> &[NodeId] {
        &self.grants.excluded
    }

    /// Returns the number of the latest read round.
    pub(crate) fn read_round(&self) -> u64 {
        self.reads.round()
    }

    /// Returns the highest index that may hold an unapplied membership change.
    pub(crate) fn pending_conf_index(&self) -> Index {
        self.pending_conf_index
    }

    /// Returns the ticks since the last quorum check.
    pub(crate) fn check_elapsed(&self) -> u32 {
        self.check_elapsed
    }

    /// Returns the target of the leadership transfer in progress, or `NodeId::NONE`.
    pub(crate) fn transferee(&self) -> NodeId {
        self.transfer.map_or(NodeId::NONE, |transfer| transfer.to)
    }
}

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    to: NodeId,
    reason: TransferReason,
}

/// The reason for a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransferReason {
    /// The driver or another node requested it.
    Request,
    /// The leader lacks disk space.
    Space,
    /// The leader's disk has stalled.
    Stall,
    /// The transferee reaches more voters.
    Reach,
}

/// Whether a leader keeps its role after handling an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum LeaderOutcome {
    /// The node remains the leader.
    Continue,
    /// The node must become a follower in the same term.
    StepDown,
}

/// A borrowed view of a node in the leader role, limited to the state that a leader may access.
#[derive(Debug)]
pub(crate) struct Leader<'a> {
    pub(crate) config: &'a Config,
    pub(crate) term: Term,
    pub(crate) conf: &'a ConfState,
    pub(crate) witness: Option<&'a WitnessLink>,
    pub(crate) writes: &'a WriteQueue,
    pub(crate) log: &'a mut Log,
    pub(crate) space: &'a mut SpaceState,
    pub(crate) reach: &'a mut Reach,
    pub(crate) outbox: &'a mut Outbox,
    pub(crate) state: &'a mut LeaderState,
}

impl Leader<'_> {
    /// Advances the leader's timers by one tick, running the quorum check and sending heartbeats
    /// when due.
    pub(crate) fn tick(&mut self) -> LeaderOutcome {
        self.state.check_elapsed = self.state.check_elapsed.saturating_add(1);
        self.state.heartbeat_elapsed = self.state.heartbeat_elapsed.saturating_add(1);
        for progress in self.state.progress.values_mut() {
            progress.tick(self.log.last_index());
        }
        self.tick_grants();

        if self.state.check_elapsed >= self.config.election_ticks {
            self.state.check_elapsed = 0;
            self.state.checked_commits = [self.state.checked_commits[1], self.log.commit()];
            self.abort_overdue_transfer();

            // The voters had an election timeout to learn of the removal. The rest are down or
            // partitioned, and a removed leader must not lead indefinitely.
            if self.state.removal.is_some() {
                return self.resign();
            }
            if self.config.check_quorum && self.check_quorum() == LeaderOutcome::StepDown {
                return LeaderOutcome::StepDown;
            }
        }

        self.transfer_if_stalled();
        self.transfer_if_outreached();
        if self.state.heartbeat_elapsed >= self.config.heartbeat_ticks {
            self.state.heartbeat_elapsed = 0;
            self.broadcast_heartbeat();
        }
        LeaderOutcome::Continue
    }

    /// Returns `LeaderOutcome::StepDown` unless a quorum was active since the last check.
    ///
    /// A partitioned leader cannot commit, and the others may have elected a new leader. Stepping
    /// down lets its clients find that leader.
    fn check_quorum(&mut self) -> LeaderOutcome {
        let id = self.config.id;
        let progress = &self.state.progress;
        let is_active =
            |node| node == id || progress.get(&node).is_some_and(Progress::is_recently_active);
        if !self.quorum().is_active(is_active) {
            self.outbox.notice(Notice::QuorumLost);
            return LeaderOutcome::StepDown;
        }

        // Reset the flags, so that the next check requires new activity.
        for (&node, progress) in &mut self.state.progress {
            progress.set_recently_active(node == id);
        }
        LeaderOutcome::Continue
    }

    fn quorum(&self) -> Quorum<'_> {
        Quorum::new(&self.conf.voters, self.log, self.witness).with_support(self.witness_support())
    }

    fn send(&mut self, to: NodeId, body: Body) {
        self.outbox.send(to, self.term, body);
    }

    fn match_index(&self, node: NodeId) -> Index {
        self.state.progress.get(&node).map_or(Index::ZERO, Progress::match_index)
    }

    /// Returns the IDs of all members except this node.
    fn peers(&self) -> Vec<NodeId> {
        self.state.progress.keys().copied().filter(|&node| node != self.config.id).collect()
    }

    /// Returns the progress of `node`, or `None` if it is this node or not a member.
    fn follower_mut(&mut self, node: NodeId) -> Option<&mut Progress> {
        if node == self.config.id {
            return None;
        }
        self.state.progress.get_mut(&node)
    }
}
