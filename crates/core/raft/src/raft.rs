//! The `Raft` type: its state, its construction and message dispatch.
//!
//! Each part of the state is a separate type that keeps its fields private and exposes only legal
//! transitions, so protocol code cannot break that type's invariants.
//!
//! Sibling modules implement the rest of `Raft`: `election` runs elections, `follower`
//! handles a leader's messages, and `output` builds `Ready` values. See [`leader`](crate::leader)
//! for the leader's logic.
//!
//! Invariants:
//! - A leader only appends to its log and never modifies existing entries.
//! - Behavior depends only on the inputs and the seed.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::ballot::Ballot;
use crate::config::{Config, Restored};
use crate::error::{ProposalDropped, ReadDropped, RestoreError, StepError};
use crate::leader::Leader;
use crate::log::Log;
use crate::lost_log::LostLog;
use crate::membership::ActiveConf;
use crate::message::{Body, Message, Proposal};
use crate::notice::{Notice, VoteDecision, VoteKind};
use crate::outbox::Outbox;
use crate::quorum::Quorum;
use crate::reach::Reach;
use crate::ready::SoftState;
use crate::role::{Failover, RoleState};
use crate::space::SpaceState;
use crate::subscription::RelayState;
use crate::timer::ElectionTimer;
use crate::types::{ConfChange, ConfState, Entry, EntryId, EntryKind, Index, NodeId, Term};
use crate::validate;
use crate::witness_link::WitnessLink;
use crate::write_queue::WriteQueue;

/// One node of a Raft group.
///
/// Feed it ticks, messages and proposals. After each batch of inputs, take [`Ready`](crate::Ready)
/// values until there are none, and report progress with [`Raft::persisted`] and
/// [`Raft::set_applied`].
#[derive(Clone, Debug)]
pub struct Raft {
    pub(crate) config: Config,
    /// The current term and vote.
    pub(crate) ballot: Ballot,
    pub(crate) timer: ElectionTimer,
    /// The current role and its role-specific state.
    pub(crate) role: RoleState,
    pub(crate) log: Log,
    pub(crate) membership: ActiveConf,
    /// Progress in recovering from a lost log, if any.
    pub(crate) lost_log: LostLog,
    /// See [`Raft::set_abstains`].
    pub(crate) abstains: bool,
    /// See [`Raft::set_declines_to_lead`].
    pub(crate) declines_to_lead: bool,
    /// The ticks since this node last knew a leader.
    pub(crate) leaderless_ticks: u32,
    /// The election in progress because the leader is down, if any.
    pub(crate) failover: Option<Failover>,
    /// The voters that were reported down or timed out since this node last heard from a leader,
    /// and have sent nothing since. If elected, it does not wait for them. Empty on a leader.
    pub(crate) suspects: BTreeSet<NodeId>,
    pub(crate) reach: Reach,
    pub(crate) relay: RelayState,
    pub(crate) space: SpaceState,
    pub(crate) witness: Option<WitnessLink>,
    /// Storage writes in flight.
    pub(crate) writes: WriteQueue,
    /// Output that the driver has not taken yet.
    pub(crate) outbox: Outbox,
    /// The last response to an append, with the number of the `Ready` that carries it.
    pub(crate) last_response: Option<(Message, u64)>,
    /// The soft state as of the previous `Ready`.
    pub(crate) last_soft_state: SoftState,
}

impl Raft {
    /// Starts a node as a follower with no known leader.
    ///
    /// A crash between two writes of one batch can leave the hard state behind the log, so this
    /// repairs two cases:
    /// - The commit index is raised to the applied index, the compacted index and the index that
    ///   the entries prove to be committed.
    /// - The term is raised to the last entry's term, with no vote.
    ///
    /// # Errors
    /// Fails if `config` is invalid, or if `restored` is inconsistent or lacks entries that must be
    /// durable.
    pub fn new(config: Config, restored: Restored) -> Result<Self, RestoreError> {
        let Restored { hard_state, conf, first, entries, applied, lost_log } = restored;
        validate::config(&config)?;
        validate::restored(&hard_state, first, &entries, applied)?;

        // Entries are written before the hard state of the same batch, so the stored commit index
        // may lag. Applied and compacted entries were committed regardless.
        let commit = hard_state.commit.max(applied).max(first.index).max(proven_commit(&entries));
        let log = Log::new(first, entries, commit, applied);

        // Clearing the vote is safe: votes are sent only after their hard state is durable, so no
        // other node saw a vote from a lost hard state.
        let term = hard_state.term.max(log.last().term);
        let vote = if term > hard_state.term { NodeId::NONE } else { hard_state.vote };

        let mut raft = Self {
            ballot: Ballot::new(term, vote),
            timer: ElectionTimer::new(&config),
            role: RoleState::new(),
            log,
            membership: ActiveConf::new(conf),
            lost_log: LostLog::restored(lost_log, hard_state.term),
            abstains: false,
            declines_to_lead: false,
            leaderless_ticks: 0,
            failover: None,
            suspects: BTreeSet::new(),
            reach: Reach::default(),
            relay: RelayState::default(),
            space: SpaceState::default(),
            witness: None,
            writes: WriteQueue::new(hard_state, config.election_ticks),
            outbox: Outbox::new(config.id),
            last_response: None,
            last_soft_state: SoftState::default(),
            config,
        };

        raft.become_follower(term, NodeId::NONE);
        let peers = raft.conf().members();
        let last = raft.log.last();
        raft.outbox.notice(Notice::Started { peers, term, commit, applied, last });

        // The node may have crashed after the refill completed but before the driver recorded that.
        raft.finish_refilling_if_caught_up();
        Ok(raft)
    }

    /// Processes a message from another node. Stale messages and responses from non-members are
    /// ignored.
    ///
    /// # Errors
    /// Fails if the message is rejected; see [`StepError`]. The node must stop if
    /// [`StepError::is_fatal`] returns true.
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        validate::message(&message, self.config.id)?;
        let Message { to: _, from, term, body } = message;
        self.suspects.remove(&from);
        if let LostLog::AwaitingLeader { known } = self.lost_log {
            self.start_refilling(known, from, term, &body);
            return Ok(());
        }

        // Accept requests from non-members, because a new member can hear from a leader before
        // applying the entry that adds either of them. Responses count toward quorums, so they must
        // come from members.
        if is_response(&body) && !self.conf().contains(from) {
            return Ok(());
        }
        let followed = (self.ballot.term(), self.role.followed());
        // Forwarded requests carry no term, unless they are fenced.
        if term != Term::ZERO && !self.check_term(from, term, &body) {
            return Ok(());
        }
        self.dispatch(from, term, body)?;

        // A new leader assumes that every follower has space.
        if self.space.lacks_space && followed != (self.ballot.term(), self.role.followed()) {
            self.report_space(self.role.followed());
        }
        Ok(())
    }

    /// Proposes payloads to be appended all together or not at all. Success does not guarantee that
    /// they commit. Only their appearance in [`Ready::committed`] does.
    ///
    /// [`Ready::committed`]: crate::Ready::committed
    ///
    /// # Errors
    /// Fails if the proposals were dropped. Nothing was appended or forwarded.
    pub fn propose(&mut self, payloads: Vec<Bytes>) -> Result<(), ProposalDropped> {
        self.propose_or_forward(self.config.id, normal_proposals(payloads))
    }

    /// Like [`Self::propose`], but the payloads are *fenced*: only the leader of the current term
    /// can append them. Once an entry of a later term is committed, those that are not committed
    /// before it never will be.
    ///
    /// # Errors
    /// Fails if the proposals were dropped. Nothing was appended or forwarded.
    pub fn propose_fenced(&mut self, payloads: Vec<Bytes>) -> Result<(), ProposalDropped> {
        let leader = self.role.followed();
        if leader.is_none() || payloads.is_empty() {
            return self.propose(payloads);
        }

        let body = Body::Propose { entries: normal_proposals(payloads) };
        self.outbox.send(leader, self.ballot.term(), body);
        Ok(())
    }

    /// Proposes a membership change. If another change may still be pending, the leader appends an
    /// empty entry instead.
    ///
    /// # Errors
    /// Fails if the proposal was dropped. Nothing was appended or forwarded.
    pub fn propose_conf_change(&mut self, data: Bytes) -> Result<(), ProposalDropped> {
        let proposal = Proposal { kind: EntryKind::ConfChange, data };
        self.propose_or_forward(self.config.id, vec![proposal])
    }

    /// Applies a committed membership change and returns the membership as of its entry.
    ///
    /// Call this when applying each entry of kind [`EntryKind::ConfChange`], before
    /// [`Raft::set_applied`]. To reject the change, pass [`NodeId::NONE`] as its node. A change
    /// that would remove the last voter is ignored.
    ///
    /// While a snapshot is being installed, a change delivered before that snapshot still returns
    /// the membership as of its entry, but the snapshot's membership stays in effect.
    pub fn apply_conf_change(&mut self, change: ConfChange) -> ConfState {
        if self.membership.is_superseded() {
            return self.membership.apply(change).clone();
        }

        let before = self.conf().clone();
        let after = self.membership.apply(change).clone();
        if after != before
            && let Some(mut leader) = self.as_leader()
        {
            leader.apply_membership_change(change.node);
        }
        self.notice_members();
        after
    }

    /// Requests a read index for a linearizable read. Once that index is applied locally, the state
    /// reflects everything committed before this call.
    ///
    /// The result is a [`ReadState`](crate::ReadState) with the same `context` in a later
    /// [`Ready`](crate::Ready). The request can be lost, so retry with a new context after a
    /// timeout. All requests between two calls to [`Raft::ready`] share one heartbeat round.
    ///
    /// # Errors
    /// Fails if the request was dropped. No result will follow.
    pub fn read_index(&mut self, context: Bytes) -> Result<(), ReadDropped> {
        self.read_or_forward(self.config.id, context)
    }

    /// Discards the log up to and including `to`. Those entries must be applied and durable. A
    /// follower that still needs them receives a snapshot.
    ///
    /// # Panics
    /// Panics if `to` is not applied, or is beyond [`Self::durable_index`].
    pub fn compact(&mut self, to: Index) {
        self.log.compact(to);
    }

    /// Undoes [`Self::compact`] with entries read from storage, so that a follower that has the
    /// first entry can be sent the rest.
    ///
    /// Returns false and changes nothing unless the entries are consecutive and the last one is
    /// [`Self::last_compacted`].
    pub fn prepend(&mut self, entries: Vec<Entry>) -> bool {
        self.log.prepend(entries)
    }

    /// Reports that the state machine has applied the log up to `index`. A stale index is ignored.
    ///
    /// At most [`Config::max_committed_bytes_per_ready`] bytes of entries are delivered ahead of
    /// this index.
    ///
    /// # Panics
    /// Panics if `index` was not delivered in [`Ready::committed`](crate::Ready::committed).
    pub fn set_applied(&mut self, index: Index) {
        self.log.applied_to(index);
        if let Some(mut leader) = self.as_leader() {
            leader.use_witness();
        }
    }

    /// Sets how much memory entries may take that are applied before they are durable on this node.
    /// It is initially zero. See [`Ready::committed`](crate::Ready::committed).
    pub fn set_unsynced_bytes_max(&mut self, bytes: u64) {
        self.log.set_unsynced_bytes_max(bytes);
    }

    /// Reports that the follower `id` is unreachable, so that the leader stops pipelining appends
    /// to it.
    pub fn report_unreachable(&mut self, id: NodeId) {
        if let Some(mut leader) = self.as_leader() {
            leader.handle_unreachable(id);
        }
    }

    /// Reports whether a [`Body::Snapshot`] reached the follower `id`. The driver must report every
    /// snapshot, because the leader sends that follower no appends until then.
    pub fn report_snapshot(&mut self, id: NodeId, ok: bool) {
        if let Some(mut leader) = self.as_leader() {
            leader.handle_snapshot_report(id, ok);
        }
    }

    /// Reports that a [`Body::Snapshot`] was not sent. Call this instead of
    /// [`Self::report_snapshot`].
    ///
    /// When the follower next responds, the leader retries appending from [`Self::stalled_at`].
    pub fn defer_snapshot(&mut self, id: NodeId) {
        if let Some(mut leader) = self.as_leader() {
            leader.handle_deferred_snapshot(id);
        }
    }

    /// Returns the quorum rules for elections. A leader uses `Leader::quorum`.
    pub(crate) fn quorum(&self) -> Quorum<'_> {
        Quorum::new(&self.conf().voters, &self.log, self.witness.as_ref())
    }

    /// Borrows this node as a `Leader`, or returns `None` if it is not the leader.
    pub(crate) fn as_leader(&mut self) -> Option<Leader<'_>> {
        Some(Leader {
            config: &self.config,
            term: self.ballot.term(),
            conf: self.membership.conf(),
            witness: self.witness.as_ref().filter(|link| !link.is_retired),
            writes: &self.writes,
            log: &mut self.log,
            space: &mut self.space,
            reach: &mut self.reach,
            outbox: &mut self.outbox,
            state: self.role.leadership_mut()?,
        })
    }

    fn propose_or_forward(
        &mut self,
        from: NodeId,
        proposals: Vec<Proposal>,
    ) -> Result<(), ProposalDropped> {
        if proposals.is_empty() {
            return Ok(());
        }
        if let Some(mut leader) = self.as_leader() {
            return leader.propose(proposals);
        }

        let leader = self.leader();
        if leader.is_none() {
            return Err(ProposalDropped::NoLeader);
        }
        self.outbox.forward(leader, from, Body::Propose { entries: proposals });
        Ok(())
    }

    fn read_or_forward(&mut self, from: NodeId, context: Bytes) -> Result<(), ReadDropped> {
        if let Some(mut leader) = self.as_leader() {
            return leader.request_read(from, context);
        }

        let leader = self.leader();
        if leader.is_none() {
            return Err(ReadDropped::NoLeader);
        }
        self.outbox.forward(leader, from, Body::ReadIndex { context });
        Ok(())
    }

    /// Compares a message's term with the current term, stepping down if necessary. Returns false
    /// if the message needs no further processing.
    fn check_term(&mut self, from: NodeId, message_term: Term, body: &Body) -> bool {
        let term = self.ballot.term();
        if message_term > term {
            return self.check_later_term(from, message_term, body);
        }
        if message_term == term {
            return true;
        }

        match body {
            // Respond so that the stale leader learns the new term. Otherwise a node that rejoins
            // with a higher term could neither win an election nor follow that leader. A node that
            // lost its log likewise receives no entries until that leader steps down.
            Body::Append { .. } | Body::Heartbeat { .. } => {
                let has_lost_log = self.lost_log != LostLog::Intact;
                if self.config.check_quorum || self.config.pre_vote || has_lost_log {
                    let body = Body::AppendResponse { index: Index::ZERO, reject: None };
                    self.outbox.send_after_sync(from, term, body);
                }
            }
            // Reject with the current term, or a lagging pre-candidate would retry with its old
            // term forever.
            Body::PreVote { last_index, last_term } => {
                let last = EntryId { index: *last_index, term: *last_term };
                self.notice_vote(VoteKind::Pre, from, last, VoteDecision::Rejected);
                let body = Body::PreVoteResponse { reject: true, is_blank: self.is_blank() };
                self.outbox.send_after_sync(from, term, body);
            }
            // Without pre-vote or a leader, the candidate would need one election for each term
            // that this node has skipped.
            Body::Vote { .. } if self.leader().is_none() && message_term.next() < term => {
                let body = Body::VoteResponse { reject: true, is_blank: self.is_blank() };
                self.outbox.send_after_sync(from, term, body);
            }
            Body::AppendResponse { .. }
            | Body::HeartbeatResponse { .. }
            | Body::Vote { .. }
            | Body::VoteResponse { .. }
            | Body::PreVoteResponse { .. }
            | Body::Snapshot(_)
            | Body::Propose { .. }
            | Body::TransferLeader { .. }
            | Body::TimeoutNow
            | Body::ReadIndex { .. }
            | Body::Subscribe { .. }
            | Body::Feed { .. }
            | Body::ReadIndexResponse { .. } => {
                let kind = body.etcd_name();
                self.outbox.notice(Notice::EarlierTerm { kind, from, message_term, term });
            }
        }
        false
    }

    fn check_later_term(&mut self, from: NodeId, message_term: Term, body: &Body) -> bool {
        let leader = match body {
            // Ignore vote requests during the leader lease, unless they come from a leadership
            // transfer.
            Body::Vote { transfer: false, last_index, last_term }
            | Body::PreVote { last_index, last_term }
                if self.is_in_lease() =>
            {
                let poll =
                    if matches!(body, Body::Vote { .. }) { VoteKind::Real } else { VoteKind::Pre };
                let last = EntryId { index: *last_index, term: *last_term };
                let remaining_ticks = self.config.election_ticks - self.ticks_since_leader();
                self.notice_vote(poll, from, last, VoteDecision::InLease { remaining_ticks });
                if poll == VoteKind::Pre && self.role.leadership().is_none() {
                    self.reach.request_polls(&self.config);
                }
                return false;
            }
            // These carry a future term that no node has entered yet, so keep the current term.
            Body::PreVote { .. } | Body::PreVoteResponse { reject: false, .. } => return true,
            // Only a leader sends these.
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot(_) => from,
            Body::AppendResponse { .. }
            | Body::HeartbeatResponse { .. }
            | Body::Vote { .. }
            | Body::VoteResponse { .. }
            | Body::PreVoteResponse { reject: true, .. }
            | Body::Propose { .. }
            | Body::TransferLeader { .. }
            | Body::TimeoutNow
            | Body::ReadIndex { .. }
            | Body::Subscribe { .. }
            | Body::Feed { .. }
            | Body::ReadIndexResponse { .. } => NodeId::NONE,
        };

        let kind = body.etcd_name();
        let term = self.ballot.term();
        self.outbox.notice(Notice::LaterTerm { kind, from, message_term, term });
        self.become_follower(message_term, leader);
        true
    }

    fn dispatch(&mut self, from: NodeId, term: Term, body: Body) -> Result<(), StepError> {
        match body {
            Body::Append { prev_index, prev_term, entries, commit } => {
                self.follow(from)?;
                let prev = EntryId { index: prev_index, term: prev_term };
                return self.handle_append(from, prev, entries, commit);
            }
            Body::Heartbeat { commit, context, full_voter } => {
                self.follow(from)?;
                self.space.full_voter = full_voter;
                return self.handle_heartbeat(from, commit, context);
            }
            Body::Snapshot(snapshot) => {
                self.follow(from)?;
                self.handle_snapshot(from, snapshot);
            }
            Body::AppendResponse { index, reject } => {
                // Accepting this could commit entries that do not exist.
                if reject.is_none() && index > self.log.last_index() {
                    let reason = "it acknowledges entries that were never sent";
                    return Err(StepError::Malformed(reason));
                }
                if let Some(mut leader) = self.as_leader() {
                    leader.handle_append_response(from, index, reject);
                }
            }
            Body::HeartbeatResponse { context, lacks_space, receipt, reach } => {
                if let Some(mut leader) = self.as_leader() {
                    leader.handle_receipt(from, receipt);
                    leader.handle_reach(from, reach);
                }
                self.handle_heartbeat_response(from, &context, lacks_space);
            }
            Body::Vote { last_index, last_term, transfer: _ } => {
                self.handle_vote(from, EntryId { index: last_index, term: last_term });
            }
            Body::PreVote { last_index, last_term } => {
                self.handle_pre_vote(from, term, EntryId { index: last_index, term: last_term });
            }
            Body::VoteResponse { reject, is_blank } => {
                self.handle_vote_response(from, reject, is_blank);
            }
            Body::PreVoteResponse { reject, is_blank } => {
                self.handle_pre_vote_response(from, term, reject, is_blank);
            }
            Body::Propose { .. } if term != Term::ZERO && self.role.leadership().is_none() => {
                return Err(StepError::ProposalDropped(ProposalDropped::NoLeader));
            }
            Body::Propose { entries } => {
                self.propose_or_forward(from, entries).map_err(StepError::ProposalDropped)?;
            }
            Body::TransferLeader { transferee } => self.transfer_leader(transferee),
            Body::TimeoutNow => self.handle_timeout_now(from),
            Body::ReadIndex { context } => {
                self.read_or_forward(from, context).map_err(StepError::ReadDropped)?;
            }
            Body::ReadIndexResponse { index, context } => {
                self.handle_read_index_response(index, context);
            }
            Body::Subscribe { source, commit } => self.handle_subscribe(from, source, commit),
            Body::Feed { prev_index: index, prev_term: term, entries } => {
                return self.handle_feed(from, EntryId { index, term }, entries);
            }
        }
        Ok(())
    }
}

fn normal_proposals(payloads: Vec<Bytes>) -> Vec<Proposal> {
    payloads.into_iter().map(|data| Proposal { kind: EntryKind::Normal, data }).collect()
}

/// Returns the index of the second-to-last membership change, or zero. That entry must be
/// committed, because a leader appends a change only after applying the previous one.
///
/// A crash can persist the entries of a write but lose its commit index. A node that then used the
/// voters from two changes ago could win a majority of them, while a majority of the current voters
/// follows another leader.
fn proven_commit(entries: &[Entry]) -> Index {
    let is_change = |entry: &&Entry| match entry.kind {
        EntryKind::Normal => false,
        EntryKind::ConfChange | EntryKind::ConfChangeV2 => true,
    };
    entries.iter().rev().filter(is_change).nth(1).map_or(Index::ZERO, |entry| entry.index)
}

/// Returns true if `body` is a response to a request from this node.
fn is_response(body: &Body) -> bool {
    match body {
        Body::AppendResponse { .. }
        | Body::HeartbeatResponse { .. }
        | Body::VoteResponse { .. }
        | Body::PreVoteResponse { .. }
        | Body::Subscribe { .. }
        | Body::Feed { .. }
        | Body::ReadIndexResponse { .. } => true,
        Body::Append { .. }
        | Body::Heartbeat { .. }
        | Body::Vote { .. }
        | Body::PreVote { .. }
        | Body::Snapshot(_)
        | Body::Propose { .. }
        | Body::TransferLeader { .. }
        | Body::TimeoutNow
        | Body::ReadIndex { .. } => false,
    }
}
