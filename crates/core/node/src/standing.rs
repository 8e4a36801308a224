//! Decides which side serves when two sides have one cluster ID.
//!
//! A member of the side without a claim *concedes*: it keeps its data, stays out of elections, and
//! is withdrawn while it has no leader.
//!
//! | this member | the other side | result |
//! |---|---|---|
//! | does not know all its members | is larger, lists it, and can commit | [`Standing::Outsider`] |
//! | was removed by it | was forced, and runs | [`Standing::Superseded`] |
//! | has founded its history after it lost its data | lists it | [rejoins](OwnSide::must_rejoin) |
//!
//! The first rule compares member lists, so it also applies to etcd members. The second needs no
//! quorum on the other side, because etcd's removed members exit without one too.
//!
//! Invariants:
//! - A concession lapses without its evidence, and nothing about it is stored.
//! - A member that merely lags never concedes, and of two sides only the smaller has outsiders.
//! - A forced member never concedes to its former peers, so a forced start never stops both sides.
//! - A member rejoins only if it had no data when its process started.
//!
//! A forced read replica is a standby at another site. It supersedes only the members that have had
//! no leader since their start.

use std::time::Duration;

use quoin_api::history::HistoryId;
use quoin_api::replica::is_replica_id;
use quoin_raft::{EntryId, Term};
use quoin_store::{Member, Membership};

use crate::service::Obstacle;
use crate::startup::ExistingCluster;

#[cfg(test)]
mod tests;

/// How long a node that could serve alone first waits to be dialed. Members redial every 100 ms.
pub const DIAL_WAIT: Duration = Duration::from_millis(250);

/// How long a concession lasts without new evidence. That covers an election on the other side.
pub const LAPSE_MS: u64 = 10_000;

/// A member's claim to serve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// No other side has a better claim.
    #[default]
    Uncontested,
    /// The first round is not over. As the only voter, the member does not lead yet.
    Pending,
    /// A working cluster dials the member, whose files are restored or reverted.
    Outsider,
    /// A forced member has removed this one.
    Superseded,
}

/// This member, at the end of a round.
#[derive(Clone, Copy, Debug)]
pub struct OwnSide<'a> {
    /// The member ID.
    pub id: u64,
    /// The history of the applied state.
    pub history: HistoryId,
    /// The applied membership.
    pub membership: &'a Membership,
    /// Whether the member is being rebuilt, so that its membership may be an early one.
    pub is_refilling: bool,
    /// Whether the member knows a leader.
    pub has_leader: bool,
    /// Whether it has known one since its start.
    pub has_had_leader: bool,
    /// Whether a linearizable read that started after the round's responses has completed.
    pub is_current: bool,
}

/// This member, at the start of its process.
#[derive(Clone, Copy, Debug)]
pub struct OwnStart {
    /// The last entry of the log.
    pub last_entry: EntryId,
    /// Whether it has voted in its current term. A forced start enters a term without a vote.
    pub has_voted: bool,
    /// Whether members on other hosts can dial it.
    pub is_remote: bool,
    /// The configured election timeout.
    pub election_timeout: Duration,
}

/// A member with the same cluster ID, which may belong to another side.
#[derive(Clone, Debug)]
pub struct OtherSide {
    /// Its history and members.
    pub cluster: ExistingCluster,
    /// Whether it has dialed this member's address. A clone at another address is never dialed.
    pub has_dialed: bool,
    /// Whether it serves linearizable reads, and the disks of a quorum work.
    pub can_commit: bool,
    /// Its ID, if this member lists it, and it [supersedes](OwnSide::supersedes) this member.
    pub superseding: Option<u64>,
}

/// Derives a member's standing from rounds of responses.
#[derive(Debug)]
pub struct Arbiter {
    standing: Standing,
    /// The time of the last evidence for the concession.
    evidence_at_ms: u64,
}

impl Standing {
    /// Returns why the member concedes, if it does.
    #[must_use]
    pub fn concession(self) -> Option<Obstacle> {
        match self {
            Self::Uncontested | Self::Pending => None,
            Self::Outsider => Some(Obstacle::Outsider),
            Self::Superseded => Some(Obstacle::Superseded),
        }
    }
}

impl Default for Arbiter {
    fn default() -> Self {
        Self { standing: Standing::Pending, evidence_at_ms: 0 }
    }
}

impl Arbiter {
    /// Returns the standing after the last round.
    #[must_use]
    pub fn standing(&self) -> Standing {
        self.standing
    }

    /// Updates the standing from the `sides` that have responded in one round. While the member
    /// concedes, each round must ask the nodes of the previous one.
    pub fn round(&mut self, own: &OwnSide<'_>, sides: &[OtherSide], now_ms: u64) {
        // An outsider has no leader, and so cannot show again that it is current.
        let own =
            OwnSide { is_current: own.is_current || self.standing == Standing::Outsider, ..*own };
        let has_lapsed = now_ms.saturating_sub(self.evidence_at_ms) >= LAPSE_MS;

        if let Some(standing) = sides.iter().find_map(|side| side.claim_against(&own)) {
            self.standing = standing;
            self.evidence_at_ms = now_ms;
        } else if has_lapsed || self.standing == Standing::Pending {
            self.standing = Standing::Uncontested;
        }
    }
}

impl OwnSide<'_> {
    /// Returns how long this member waits before its first round, and so before it leads alone.
    ///
    /// The members that a forced start has removed may be serving. They must reach this one, and
    /// concede, before it acknowledges a write. etcd takes as long on average, for its election.
    #[must_use]
    pub fn first_wait(&self, start: &OwnStart) -> Duration {
        let has_removed = self.membership.removed().next().is_some();
        if !self.is_sole_voter() {
            Duration::ZERO
        } else if has_removed && !start.has_voted {
            DIAL_WAIT.max(start.election_timeout.mul_f64(1.5))
        } else if start.is_remote {
            DIAL_WAIT
        } else {
            Duration::ZERO
        }
    }

    /// Returns whether this member replaces member `id` of another history, unless it concedes.
    ///
    /// A stale member has removed IDs too, and a restore uses those again. Unless it may have been
    /// forced, it counts only while it has a leader.
    #[must_use]
    pub fn supersedes(&self, id: u64) -> bool {
        (self.history.is_declared() || self.has_leader) && self.membership.is_removed(id)
    }

    /// Returns whether this member must set its files aside and join `side`, because it has lost
    /// its data and has then founded a cluster again. `started_at` was its last entry at its start.
    ///
    /// Nothing in the files shows which of two histories is the older one. So a member that has led
    /// rejoins only in the process that has founded its cluster, and only a working one.
    #[must_use]
    pub fn must_rejoin(&self, started_at: EntryId, side: &OtherSide) -> bool {
        // The first entries of a cluster have term 1, and those of its first leader a later one.
        let was_empty = started_at.term == Term(1) && self.history.is_founded();
        if !was_empty || self.is_refilling || !side.has_dialed || !side.cluster.lists(self.id) {
            return false;
        }

        let is_sole_outsider = self.is_sole_voter() && side.excludes(self);
        is_sole_outsider || (!self.has_had_leader && side.has_other_history(self))
    }

    /// Returns whether this member is the only voter, and so could serve without any other.
    #[must_use]
    pub fn is_sole_voter(&self) -> bool {
        let voters = self.membership.members().filter(|member| !member.is_learner);
        !self.is_refilling && voters.map(|voter| voter.id).eq([self.id])
    }

    /// Returns the members of a working cluster that this one has lost touch with, because all the
    /// peers that it knows have been replaced. It must accept them in order to catch up.
    #[must_use]
    pub fn missed_members<'a>(&self, side: &'a OtherSide) -> &'a [Member] {
        let members = side.cluster.members.as_slice();
        let is_listed = members.iter().any(|member| member.id == self.id);
        let is_stranded = !self.has_leader && !self.is_sole_voter();
        let is_own_side = side.has_dialed && side.can_commit && !side.has_other_history(self);
        if is_stranded && is_own_side && is_listed { members } else { &[] }
    }
}

impl OtherSide {
    /// Returns whether it matters to `own` if this side can commit. Finding out can take seconds.
    #[must_use]
    pub fn needs_check(&self, own: &OwnSide<'_>) -> bool {
        self.has_dialed && self.superseding.is_none() && !self.is_forced_away_from(own)
    }

    /// Returns whether this side has a member that `membership` neither lists nor has removed.
    #[must_use]
    pub fn has_unknown_members(&self, membership: &Membership) -> bool {
        self.member_ids().any(|id| membership.member(id).is_none() && !membership.is_removed(id))
    }

    /// Returns the standing in which this side leaves `own`, if it has the better claim.
    fn claim_against(&self, own: &OwnSide<'_>) -> Option<Standing> {
        if self.superseding.is_some() && !self.is_outlasted_standby(own) {
            Some(Standing::Superseded)
        } else {
            (self.has_dialed && self.excludes(own)).then_some(Standing::Outsider)
        }
    }

    /// Returns whether this side's member list proves that `own` is not part of it.
    fn excludes(&self, own: &OwnSide<'_>) -> bool {
        // A current member of the same side would know every member of the earlier list.
        let is_current = own.is_current || (own.is_sole_voter() && !own.has_leader);
        let is_apart = is_current || self.has_other_history(own);

        let voters = self.cluster.voters().count();
        let own_voters = own.membership.members().filter(|member| !member.is_learner).count();
        let includes_own = voters > own_voters && self.cluster.lists(own.id);

        is_apart
            && self.can_commit
            && includes_own
            && self.has_unknown_members(own.membership)
            && !self.is_forced_away_from(own)
    }

    /// Only a forced start removes a member that another side still works with.
    fn is_forced_away_from(&self, own: &OwnSide<'_>) -> bool {
        self.member_ids().any(|id| own.membership.is_removed(id))
    }

    fn is_outlasted_standby(&self, own: &OwnSide<'_>) -> bool {
        // A standby that has become a voter keeps its ID.
        let listed = self.superseding.and_then(|id| own.membership.member(id));
        own.has_had_leader && listed.is_some_and(|it| it.is_learner && is_replica_id(it.id))
    }

    fn has_other_history(&self, own: &OwnSide<'_>) -> bool {
        self.cluster.history.conflicts_with(own.history)
    }

    fn member_ids(&self) -> impl Iterator<Item = u64> {
        self.cluster.members.iter().map(|member| member.id)
    }
}
