//! One node of a Raft group: its state, its construction, and the dispatch of messages.
//!
//! The state is grouped by who may change it. Every group keeps its fields to itself and offers
//! only the changes that are legal, so a rule cannot break the promise of a group that it does not
//! own.
//!
//! The rules are in the modules below, and nothing outside of them can reach the fields: `election`
//! decides who leads, `follower` takes what a leader sends, `output` hands out the results. What a
//! leader does is in [`leader`](crate::leader).
//!
//! Invariants:
//! - A leader appends to its log and never changes what is there.
//! - Nothing that this module does depends on anything but its inputs and the seed.

use bytes::Bytes;

use crate::ballot::Ballot;
use crate::config::{Config, Restored};
use crate::error::{ProposalDropped, ReadDropped, RestoreError, StepError};
use crate::leader::Leader;
use crate::log::Log;
use crate::lost_log::LostLog;
use crate::membership::Membership;
use crate::message::{Body, Message, Proposal};
use crate::notice::{Notice, Poll, VoteAnswer};
use crate::outbox::Outbox;
use crate::ready::SoftState;
use crate::role::RoleState;
use crate::timer::ElectionTimer;
use crate::types::{ConfChange, ConfState, Entry, EntryId, EntryKind, Index, NodeId, Term};
use crate::validate;
use crate::write_queue::WriteQueue;

/// One node of a Raft group.
///
/// Feed it ticks, messages and proposals; after each batch of them take [`Ready`](crate::Ready)
/// values until there is none, and report what became of them with [`Raft::persisted`] and
/// [`Raft::set_applied`].
#[derive(Clone, Debug)]
pub struct Raft {
    pub(crate) config: Config,
    /// Term and vote.
    pub(crate) ballot: Ballot,
    /// How long this node has waited for a leader.
    pub(crate) timer: ElectionTimer,
    /// Follower, candidate or leader, with the state that only this role has.
    pub(crate) role: RoleState,
    pub(crate) log: Log,
    pub(crate) membership: Membership,
    /// Whether the node has forgotten what it promised.
    pub(crate) lost_log: LostLog,
    /// What is on its way to the disk.
    pub(crate) writes: WriteQueue,
    /// What waits to be sent.
    pub(crate) outbox: Outbox,
    /// Leader and role as they were handed out last.
    pub(crate) last_soft_state: SoftState,
}

impl Raft {
    /// Starts a node, as a follower that knows no leader.
    ///
    /// A commit index that lags behind the applied or compacted index, or behind what the entries
    /// prove, is raised to it, and a term that lags behind the last entry's is raised without a
    /// vote: both may be left by a crash between two writes of one batch.
    ///
    /// # Errors
    /// The settings make no sense, or what was restored contradicts itself: entries that must
    /// be durable are missing.
    pub fn new(config: Config, restored: Restored) -> Result<Self, RestoreError> {
        let Restored { hard_state, conf, first, entries, applied, lost_log } = restored;
        validate::config(&config)?;
        validate::restored(&hard_state, first, &entries, applied)?;
        // Entries are written before the hard state of the same batch. What is applied or compacted
        // was committed, whatever the older hard state says.
        let commit = hard_state.commit.max(applied).max(first.index).max(proven_commit(&entries));
        let log = Log::new(first, entries, commit, applied);
        // A lost hard state cannot have carried a vote that anybody knows of: votes leave after it
        // is durable.
        let (term, vote) = match log.last().term {
            last_term if last_term > hard_state.term => (last_term, NodeId::NONE),
            _ => (hard_state.term, hard_state.vote),
        };
        let mut raft = Self {
            ballot: Ballot::new(term, vote),
            timer: ElectionTimer::new(&config),
            role: RoleState::new(),
            log,
            membership: Membership::new(conf),
            lost_log: LostLog::restored(lost_log, hard_state.term),
            writes: WriteQueue::new(hard_state, config.election_ticks),
            outbox: Outbox::new(config.id),
            last_soft_state: SoftState::default(),
            config,
        };
        raft.become_follower(term, NodeId::NONE);
        let (peers, last) = (raft.conf().members(), raft.log.last());
        raft.outbox.notice(Notice::Started { peers, term, commit, applied, last });
        // A crash may have come between the last entry that was missing and the news of it.
        raft.end_refilling_if_due();
        Ok(raft)
    }

    /// Processes a message from another node. Messages that are merely out of date are ignored,
    /// as are responses from nodes that are not members.
    ///
    /// # Errors
    /// The message was refused; see [`StepError`] for what that means and
    /// [`StepError::is_fatal`] for the cases in which the node must stop.
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        validate::message(&message, self.config.id)?;
        let Message { to: _, from, term, body } = message;
        if let LostLog::Listening { known } = self.lost_log {
            self.begin_refilling(known, from, term, &body);
            return Ok(());
        }
        // Requests are taken from strangers: a new member may hear from a leader before it has
        // applied the entry that names either of them. Responses count, so only members may give
        // them.
        if is_response(&body) && !self.conf().contains(from) {
            return Ok(());
        }
        // Forwarded requests carry no term.
        if term != Term::ZERO && !self.check_term(from, term, &body) {
            return Ok(());
        }
        self.dispatch(from, term, body)
    }

    /// Proposes payloads, to be appended together or not at all. That they are taken does not
    /// mean that they will be committed: the only proof of that is [`Ready::committed`].
    ///
    /// [`Ready::committed`]: crate::Ready::committed
    ///
    /// # Errors
    /// Nothing was appended or forwarded.
    pub fn propose(&mut self, payloads: Vec<Bytes>) -> Result<(), ProposalDropped> {
        let kind = EntryKind::Normal;
        let proposals = payloads.into_iter().map(|data| Proposal { kind, data }).collect();
        self.propose_or_forward(self.config.id, proposals)
    }

    /// Proposes a membership change. If another one may still be pending, the leader appends an
    /// empty entry in its place.
    ///
    /// # Errors
    /// Nothing was appended or forwarded.
    pub fn propose_conf_change(&mut self, data: Bytes) -> Result<(), ProposalDropped> {
        let proposal = Proposal { kind: EntryKind::ConfChange, data };
        self.propose_or_forward(self.config.id, vec![proposal])
    }

    /// Applies a committed membership change and returns the members as of that entry. Call it
    /// for every entry of kind [`EntryKind::ConfChange`] when it
    /// is applied, before [`Raft::set_applied`]; give it [`NodeId::NONE`] to refuse the change.
    ///
    /// A change that would remove the last voter is refused. A change that was handed out
    /// before a snapshot arrived, and is applied while the snapshot waits to be installed,
    /// yields the members as of that entry, but those that count are the snapshot's already.
    pub fn apply_conf_change(&mut self, change: ConfChange) -> ConfState {
        if self.membership.is_overtaken() {
            return self.membership.apply(change).clone();
        }
        let before = self.conf().clone();
        let after = self.membership.apply(change).clone();
        if after != before
            && let Some(mut leader) = self.as_leader()
        {
            leader.adapt_to_members(change.node);
        }
        self.notice_members();
        after
    }

    /// Asks for an index that, once applied here, makes reads reflect everything that was
    /// committed before this call. The answer is a [`ReadState`](crate::ReadState) with the same
    /// context in some later [`Ready`](crate::Ready), or nothing: repeat the request with a new
    /// context after a while. All requests between two calls of [`Raft::ready`] share one round of
    /// heartbeats.
    ///
    /// # Errors
    /// The request was dropped and will not be answered.
    pub fn read_index(&mut self, context: Bytes) -> Result<(), ReadDropped> {
        self.read_or_forward(self.config.id, context)
    }

    /// Forgets the log up to `to`, which must have been applied and be contained in a snapshot
    /// or in the durable state of the state machine. A follower that still needs those entries
    /// gets a snapshot.
    ///
    /// # Panics
    /// If `to` has not been applied.
    pub fn compact(&mut self, to: Index) {
        self.log.compact(to);
    }

    /// Undoes [`Self::compact`] with entries that were read from storage: a follower that holds
    /// the first one can be sent the others. Returns false, and changes nothing, unless they are
    /// consecutive and end with [`Self::last_compacted`].
    pub fn prepend(&mut self, entries: Vec<Entry>) -> bool {
        self.log.prepend(entries)
    }

    /// Reports that the state machine has applied the log up to `index`. News that are older
    /// than what is known are ignored. Until it is called, no more than
    /// [`Config::max_committed_bytes_per_ready`] are handed out.
    ///
    /// # Panics
    /// If `index` was not handed out in [`Ready::committed`](crate::Ready::committed).
    pub fn set_applied(&mut self, index: Index) {
        self.log.applied_to(index);
    }

    /// Reports that messages to a follower are being lost, so that the leader stops sending
    /// ahead.
    pub fn report_unreachable(&mut self, id: NodeId) {
        if let Some(mut leader) = self.as_leader() {
            leader.handle_unreachable(id);
        }
    }

    /// Reports what became of a [`Body::Snapshot`] for a follower. Every one must be reported,
    /// because the leader sends nothing else to that follower until it knows.
    pub fn report_snapshot(&mut self, id: NodeId, ok: bool) {
        if let Some(mut leader) = self.as_leader() {
            leader.handle_snapshot_report(id, ok);
        }
    }

    /// Reports, instead of [`Self::report_snapshot`], that a [`Body::Snapshot`] was not sent. After
    /// the follower's next sign of life the leader tries the log again from [`Self::stalled_at`].
    pub fn defer_snapshot(&mut self, id: NodeId) {
        if let Some(mut leader) = self.as_leader() {
            leader.handle_deferred_snapshot(id);
        }
    }

    /// Returns the leader that this node is, if it is one.
    pub(crate) fn as_leader(&mut self) -> Option<Leader<'_>> {
        Some(Leader {
            config: &self.config,
            term: self.ballot.term(),
            conf: self.membership.conf(),
            writes: &self.writes,
            log: &mut self.log,
            outbox: &mut self.outbox,
            own: self.role.leadership_mut()?,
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

    /// Applies the rules on terms. Returns false if that was all there was to do.
    fn check_term(&mut self, from: NodeId, message_term: Term, body: &Body) -> bool {
        let term = self.ballot.term();
        if message_term > term {
            return self.check_later_term(from, message_term, body);
        }
        if message_term == term {
            return true;
        }
        match body {
            // A leader of the past will not hear that it is deposed if nobody answers it, and a
            // node that comes back with a later term could neither win nor be reached. One that has
            // lost its log is sent nothing before that leader has gone.
            Body::Append { .. } | Body::Heartbeat { .. } => {
                let has_lost_log = self.lost_log != LostLog::No;
                if self.config.check_quorum || self.config.pre_vote || has_lost_log {
                    let body = Body::AppendResponse { index: Index::ZERO, reject: None };
                    self.outbox.send_after_sync(from, term, body);
                }
            }
            // The refusal carries the term: a pre-candidate that is behind would otherwise ask with
            // its old term for ever.
            Body::PreVote { last_index, last_term } => {
                let last = EntryId { index: *last_index, term: *last_term };
                self.notice_vote(Poll::Pre, from, last, VoteAnswer::Rejected);
                self.outbox.send_after_sync(from, term, Body::PreVoteResponse { reject: true });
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
            | Body::ReadIndexResponse { .. } => {
                let kind = body.etcd_name();
                self.outbox.notice(Notice::EarlierTerm { kind, from, message_term, term });
            }
        }
        false
    }

    fn check_later_term(&mut self, from: NodeId, message_term: Term, body: &Body) -> bool {
        let leader = match body {
            // A node that has just heard from a leader does not help to depose it, unless the
            // leader itself asks for it.
            Body::Vote { transfer: false, last_index, last_term }
            | Body::PreVote { last_index, last_term }
                if self.is_in_lease() =>
            {
                let poll = if matches!(body, Body::Vote { .. }) { Poll::Real } else { Poll::Pre };
                let last = EntryId { index: *last_index, term: *last_term };
                let remaining_ticks = self.config.election_ticks - self.ticks_since_leader();
                self.notice_vote(poll, from, last, VoteAnswer::InLease { remaining_ticks });
                return false;
            }
            // A pre-vote is about a term that nobody has entered yet.
            Body::PreVote { .. } | Body::PreVoteResponse { reject: false } => return true,
            // Only a leader sends these.
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot(_) => from,
            Body::AppendResponse { .. }
            | Body::HeartbeatResponse { .. }
            | Body::Vote { .. }
            | Body::VoteResponse { .. }
            | Body::PreVoteResponse { reject: true }
            | Body::Propose { .. }
            | Body::TransferLeader { .. }
            | Body::TimeoutNow
            | Body::ReadIndex { .. }
            | Body::ReadIndexResponse { .. } => NodeId::NONE,
        };
        let (kind, term) = (body.etcd_name(), self.ballot.term());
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
            Body::Heartbeat { commit, context } => {
                self.follow(from)?;
                return self.handle_heartbeat(from, commit, context);
            }
            Body::Snapshot(snapshot) => {
                self.follow(from)?;
                self.handle_snapshot(from, snapshot);
            }
            Body::AppendResponse { index, reject } => {
                // Believed, it would commit entries that do not exist.
                if reject.is_none() && index > self.log.last_index() {
                    let reason = "it acknowledges entries that were never sent";
                    return Err(StepError::Malformed(reason));
                }
                if let Some(mut leader) = self.as_leader() {
                    leader.handle_append_response(from, index, reject);
                }
            }
            Body::HeartbeatResponse { context } => self.handle_heartbeat_response(from, &context),
            Body::Vote { last_index, last_term, transfer: _ } => {
                self.handle_vote(from, EntryId { index: last_index, term: last_term });
            }
            Body::PreVote { last_index, last_term } => {
                self.handle_pre_vote(from, term, EntryId { index: last_index, term: last_term });
            }
            Body::VoteResponse { reject } => self.handle_vote_response(from, !reject),
            Body::PreVoteResponse { reject } => self.handle_pre_vote_response(from, term, !reject),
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
        }
        Ok(())
    }
}

/// Returns the highest index that the entries alone prove to be committed. A leader appends no
/// change of members before it has applied the one before.
///
/// A crash can keep the entries of a write and lose the commit index that came with them. A node
/// that then counted voters of two changes ago could be elected by a majority of those, while a
/// majority of the present ones follows another leader.
fn proven_commit(entries: &[Entry]) -> Index {
    let is_change = |entry: &&Entry| match entry.kind {
        EntryKind::Normal => false,
        EntryKind::ConfChange | EntryKind::ConfChangeV2 => true,
    };
    entries.iter().rev().filter(is_change).nth(1).map_or(Index::ZERO, |entry| entry.index)
}

/// Returns true for messages that only make sense if this node has asked for them.
fn is_response(body: &Body) -> bool {
    match body {
        Body::AppendResponse { .. }
        | Body::HeartbeatResponse { .. }
        | Body::VoteResponse { .. }
        | Body::PreVoteResponse { .. }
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
