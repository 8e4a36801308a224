//! What only a leader has, and its clock.
//!
//! [`Leadership`] is the state: it begins empty with each leadership and ends with it. [`Leader`]
//! is a leader at work: that state beside the few things of the node that a leader may read or
//! write. It can append to the log and send; it cannot touch the term, the vote or its own role. If
//! it must step down, it says so with an [`Outlook`], and `raft::election` does it.
//!
//! The rules are in the modules below: `proposals` fills the log, `replication` moves it, `reads`
//! confirms reads, `transfer` hands over, `members` follows changes of the membership.

mod members;
mod proposals;
mod reads;
mod removal;
mod replication;
mod transfer;

use std::collections::BTreeMap;

use self::removal::Removal;
use crate::config::Config;
use crate::log::Log;
use crate::message::Body;
use crate::notice::Notice;
use crate::outbox::Outbox;
use crate::progress::Progress;
use crate::quorum::{self, VoteResult};
use crate::read_only::ReadOnly;
use crate::types::{ConfState, Index, NodeId, Term};
use crate::write_queue::WriteQueue;

/// The state of one leadership. Only the modules below this one can read or write it.
#[derive(Clone, Debug)]
pub(crate) struct Leadership {
    /// All members, this node included.
    progress: BTreeMap<NodeId, Progress>,
    reads: ReadOnly,
    /// Ticks since the last quorum check.
    check_elapsed: u32,
    heartbeat_elapsed: u32,
    /// Set while the leader hands over.
    transfer: Option<Transfer>,
    /// Set when the leader was removed and waits for the others to learn it.
    removal: Option<Removal>,
    /// The last index that may hold a membership change that is not applied.
    pending_conf_index: Index,
    /// The payload bytes proposed here and not yet committed.
    uncommitted_bytes: u64,
}

impl Leadership {
    /// Begins to lead members of whom nothing is known but that they exist.
    pub(crate) fn new(conf: &ConfState, next: Index, max_inflight: usize, last_round: u64) -> Self {
        let voters = conf.voters.iter().map(|&node| (node, false));
        let learners = conf.learners.iter().map(|&node| (node, true));
        // The guess is that all logs end where the leader's does. That is right for most followers,
        // and the others refuse the first append and say where they are.
        let new = |is_learner| Progress::new(next, is_learner, max_inflight);
        Self {
            progress: voters.chain(learners).map(|(node, learns)| (node, new(learns))).collect(),
            reads: ReadOnly::new(last_round),
            check_elapsed: 0,
            heartbeat_elapsed: 0,
            transfer: None,
            removal: None,
            pending_conf_index: Index::ZERO,
            uncommitted_bytes: 0,
        }
    }

    /// Returns what is known of every member.
    pub(crate) fn progress(&self) -> &BTreeMap<NodeId, Progress> {
        &self.progress
    }

    /// Returns the latest read round.
    pub(crate) fn read_round(&self) -> u64 {
        self.reads.round()
    }

    /// Returns the last index that may hold a membership change that is not applied.
    pub(crate) fn pending_conf_index(&self) -> Index {
        self.pending_conf_index
    }

    /// Returns the ticks since the last quorum check.
    pub(crate) fn check_elapsed(&self) -> u32 {
        self.check_elapsed
    }

    /// Returns the node to which the leader hands over, or none.
    pub(crate) fn transferee(&self) -> NodeId {
        self.transfer.map_or(NodeId::NONE, |transfer| transfer.to)
    }
}

/// A transfer of leadership that is under way.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    to: NodeId,
    reason: TransferReason,
}

/// Why a leader hands over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransferReason {
    /// It was asked to.
    Request,
    /// Its disk hangs.
    Stall,
}

/// Whether a leader may continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Outlook {
    /// It continues.
    Leads,
    /// It must become a follower, in the same term.
    StepsDown,
}

/// A leader at work.
#[derive(Debug)]
pub(crate) struct Leader<'a> {
    pub(crate) config: &'a Config,
    pub(crate) term: Term,
    pub(crate) conf: &'a ConfState,
    pub(crate) writes: &'a WriteQueue,
    pub(crate) log: &'a mut Log,
    pub(crate) outbox: &'a mut Outbox,
    pub(crate) own: &'a mut Leadership,
}

impl Leader<'_> {
    /// Counts a tick: checks the quorum, and sends heartbeats when they are due.
    pub(crate) fn tick(&mut self) -> Outlook {
        self.own.check_elapsed = self.own.check_elapsed.saturating_add(1);
        self.own.heartbeat_elapsed = self.own.heartbeat_elapsed.saturating_add(1);
        if self.own.check_elapsed >= self.config.election_ticks {
            self.own.check_elapsed = 0;
            // The transferee had an election timeout to win. If it is gone, clients must not wait
            // for it any longer: this leader takes proposals again.
            self.own.transfer = None;
            // The others had as long to learn of the removal. Who has not is down or cut off,
            // and a leader that does not count must not lead for ever.
            if self.own.removal.is_some() {
                return self.resign();
            }
            if self.config.check_quorum && self.check_quorum() == Outlook::StepsDown {
                return Outlook::StepsDown;
            }
        }
        self.hand_over_if_stalled();
        if self.own.heartbeat_elapsed >= self.config.heartbeat_ticks {
            self.own.heartbeat_elapsed = 0;
            self.broadcast_heartbeat();
        }
        Outlook::Leads
    }

    /// Steps down if no majority was heard of since the last check. Cut off from the others, this
    /// leader can commit nothing, and they may have elected another one: clients that wait here
    /// should find it.
    fn check_quorum(&mut self) -> Outlook {
        let id = self.config.id;
        let progress = &self.own.progress;
        let is_active = |node: NodeId| {
            Some(node == id || progress.get(&node).is_some_and(Progress::is_recently_active))
        };
        if quorum::vote_result(&self.conf.voters, is_active) != VoteResult::Won {
            self.outbox.notice(Notice::QuorumLost);
            return Outlook::StepsDown;
        }
        // Each check asks for a new sign of life.
        for (&node, progress) in &mut self.own.progress {
            progress.set_recently_active(node == id);
        }
        Outlook::Leads
    }

    fn send(&mut self, to: NodeId, body: Body) {
        self.outbox.send(to, self.term, body);
    }

    /// Returns all members but this node.
    fn others(&self) -> Vec<NodeId> {
        self.own.progress.keys().copied().filter(|&node| node != self.config.id).collect()
    }

    /// Returns what is known of another member.
    fn follower_mut(&mut self, node: NodeId) -> Option<&mut Progress> {
        self.own.progress.get_mut(&node).filter(|_| node != self.config.id)
    }
}
