//! Lets a follower replicate committed entries to a read replica, which spares the leader.
//!
//! The replica subscribes to a follower, its *source*, and acknowledges each batch there. While the
//! source feeds it, the replica reports its position to the leader with each heartbeat response,
//! and the leader sends it only heartbeats. If the reports stop or fall behind, the leader resumes
//! normal replication. The leader also serves whatever the source no longer has in memory.
//!
//! Invariants:
//! - A source sends only committed entries. The log of every later leader has them, so the replica
//!   cannot diverge, whichever source it uses.
//! - A replica reports only durable entries.

use crate::error::StepError;
use crate::follower::skip_committed;
use crate::log::AppendOutcome;
use crate::message::Body;
use crate::raft::Raft;
use crate::status::Role;
use crate::subscription::{RelayState, relay_timeout};
use crate::types::{Entry, EntryId, Index, NodeId};

impl Raft {
    /// Sets whether this node gets its entries from a follower when it can. Voters never do.
    pub fn set_replica(&mut self, is_replica: bool) {
        self.relay.is_replica = is_replica;
    }

    /// Advances the timers for relaying entries from followers to read replicas.
    ///
    /// A follower drops its silent subscribers. A replica renews its subscription, or picks another
    /// follower if its source is silent, has become the leader or is no voter.
    pub(crate) fn tick_relay(&mut self) {
        let timeout = relay_timeout(&self.config);
        self.relay.subscribers.retain(|_, subscriber| subscriber.tick(timeout));
        if !self.is_replica() {
            return;
        }

        self.relay.reset_ticks = self.relay.reset_ticks.map(|ticks| ticks.saturating_add(1));
        self.relay.silent_ticks = self.relay.silent_ticks.saturating_add(1);

        let source = self.relay.source;
        let leader = self.leader();
        if self.relay.silent_ticks > timeout || source == leader || !self.conf().is_voter(source) {
            self.change_source();
            return;
        }
        self.subscribe(source);
    }

    /// Reports this replica's position to `leader` if a follower feeds it. The report does not wait
    /// for a sync, so that it travels with the heartbeat response and wakes the leader only once.
    pub(crate) fn report_relay(&mut self, leader: NodeId) {
        let RelayState { source, has_responded, .. } = self.relay;
        if self.is_replica() && has_responded && source != leader && !self.log.is_installing() {
            let commit = self.log.commit().min(self.log.persisted());
            self.outbox.send(leader, self.ballot.term(), Body::Subscribe { source, commit });
            // The report pauses the leader's appends, so the feed must not expire either, even if
            // this node ticks more slowly than its source.
            self.subscribe(source);
        }
    }

    /// Makes a read replica get its entries from another follower if `down` is its current source.
    pub(crate) fn change_source_if(&mut self, down: NodeId) {
        if self.is_replica() && self.relay.source == down {
            self.change_source();
        }
    }

    /// Handles a replica's report that it has the log up to `commit` and subscribes to `source`.
    ///
    /// The source, a follower, starts or continues to relay entries. The leader only records the
    /// replica's progress, and never acts as a source.
    pub(crate) fn handle_subscribe(&mut self, from: NodeId, source: NodeId, commit: Index) {
        let is_source = source == self.config.id;
        if let Some(mut leader) = self.as_leader() {
            if !is_source {
                leader.handle_relay_report(from, commit);
            }
        } else if is_source && !self.conf().is_voter(from) {
            self.relay.subscribers.entry(from).or_default().acknowledge(commit);
        }
    }

    /// Relays committed entries to the read replicas that subscribe to this node. Only a follower
    /// with a leader does so, because any other node may be stale.
    pub(crate) fn relay_entries(&mut self) {
        if self.role() != Role::Follower || self.leader().is_none() {
            self.relay.subscribers.clear();
        }

        for (&to, subscriber) in &mut self.relay.subscribers {
            while let Some(body) = subscriber.next_batch(&self.log, &self.config) {
                self.outbox.send(to, self.ballot.term(), body);
            }
        }
    }

    /// On a read replica, appends and commits a batch from its source, the follower that relays
    /// committed entries to it. Subscribing again acknowledges the batch.
    pub(crate) fn handle_feed(
        &mut self,
        from: NodeId,
        prev: EntryId,
        mut entries: Vec<Entry>,
    ) -> Result<(), StepError> {
        let is_ready = !self.log.is_installing() && !self.space.is_sitting_out();
        if !self.is_replica() || from != self.relay.source || !is_ready {
            return Ok(());
        }

        let has_entries = !entries.is_empty();
        // The leader may have sent the same entries, and they may be compacted already.
        let prev = skip_committed(prev, &mut entries, self.log.commit());
        if !entries.is_empty() {
            match self.log.try_append(prev, entries) {
                AppendOutcome::Matched(last) => self.log.commit_to(last),
                // An earlier batch was lost. The source sends it again.
                AppendOutcome::Mismatch => return Ok(()),
                AppendOutcome::CommittedConflict(index) => {
                    return Err(StepError::CommittedConflict { index });
                }
            }
        }

        self.relay.silent_ticks = 0;
        self.relay.has_responded = true;
        // Only a follower that has a leader is a source.
        self.timer.restart();
        if has_entries {
            self.subscribe(from);
        }
        Ok(())
    }

    /// Returns true if this node is a read replica: a non-voter that is configured to get its
    /// entries from a follower.
    pub(crate) fn is_replica(&self) -> bool {
        self.relay.is_replica && !self.conf().is_voter(self.config.id)
    }

    /// Subscribes to the next follower. The replica's ID spreads the replicas over the followers.
    fn change_source(&mut self) {
        let leader = self.leader();
        let mut followers = self.conf().voters.clone();
        followers.retain(|voter| *voter != leader);

        let relay = &mut self.relay;
        relay.attempts = relay.attempts.wrapping_add(1);
        let turn = self.config.id.0.wrapping_add(relay.attempts);
        let source = if followers.is_empty() {
            NodeId::NONE
        } else {
            followers[(turn % followers.len() as u64) as usize]
        };

        relay.source = source;
        relay.silent_ticks = 0;
        relay.has_responded = false;
        self.subscribe(self.relay.source);
    }

    /// Asks the follower `to` to relay the entries after this read replica's commit index. The same
    /// message renews the subscription and acknowledges earlier batches.
    fn subscribe(&mut self, to: NodeId) {
        // Without a leader, this node's term may be one that would depose the leader.
        if !to.is_none() && !self.leader().is_none() && !self.space.is_sitting_out() {
            let body = Body::Subscribe { source: self.relay.source, commit: self.log.commit() };
            self.outbox.send_after_sync(to, self.ballot.term(), body);
        }
    }
}
