//! Decides which side serves when two sides have one cluster ID.
//!
//! A member of the side without a claim *concedes*: it keeps its data, stays out of elections, and
//! rejects requests while it has no leader.
//!
//! | this member | the other side | result |
//! |---|---|---|
//! | does not know all its members | is larger, lists it, and works | [`Standing::Outsider`] |
//! | was removed by it | was forced, and has served | [`Standing::Superseded`] |
//! | was forced, and has not served | works, and dials this member | [`Standing::Premature`] |
//!
//! A side *works* if it completes a linearizable read. The first rule compares member lists, so it
//! also applies to etcd members. An old copy of the same history is an outsider even if the other
//! side does not work, which the copy itself can cause.
//!
//! Invariants:
//! - A forced member either concedes before it first leads, or never. Its former peers concede only
//!   in the second case, so a forced start never stops both sides.
//! - A member that merely lags never concedes, and of two sides only the smaller has outsiders.
//! - Silence lifts no concession to or by a forced member, because the other side would then have
//!   to concede. The exception is a restored member, which is the operator's choice too.
//!
//! A forced read replica is a standby at another site. It never concedes, and supersedes only the
//! members that have had no leader since their start.

use std::time::Duration;

use quoin_api::history::HistoryId;
use quoin_api::replica::is_replica_id;
use quoin_store::{Member, Membership};

use crate::startup::ExistingCluster;

#[cfg(test)]
mod tests;

/// How long a node that could serve alone first waits to be dialed. Members redial every 100 ms.
pub const LISTENING_TIME: Duration = Duration::from_millis(250);

/// How long a concession that can lapse lasts without new evidence.
pub const LAPSE_MS: u64 = 10_000;

/// A member's claim to serve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// No other side has a better claim.
    #[default]
    Uncontested,
    /// The member is starting. As the only voter, it does not lead yet.
    Listening,
    /// Like `Listening`, on a forced member that has not served, and so supersedes no other.
    Untried,
    /// A working cluster dials the member, whose files are empty, restored or reverted.
    Outsider,
    /// A forced member has removed this one, and has served since.
    Superseded,
    /// The member was forced while its cluster still works.
    Premature,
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
    /// Whether a linearizable read that started after the sightings has completed.
    pub is_current: bool,
}

/// The response of a node during a round.
#[derive(Clone, Debug)]
pub enum Sighting {
    /// It does not respond, or belongs to another cluster.
    Silent,
    /// It has no data.
    Blank,
    /// It has this member's cluster ID.
    Member(OtherSide),
}

/// A member with the same cluster ID, which may belong to another side.
#[derive(Clone, Debug)]
pub struct OtherSide {
    /// Its history and members.
    pub cluster: ExistingCluster,
    /// Whether it has dialed this member's address. A clone at another address is never dialed.
    pub has_dialed: bool,
    /// Whether it has completed a linearizable read.
    pub is_working: bool,
    /// Its ID, if this member lists it, and it [supersedes](Standing::supersedes) this member.
    pub superseding: Option<u64>,
}

/// Derives a member's standing from rounds of sightings.
#[derive(Debug)]
pub struct Arbiter {
    standing: Standing,
    /// The history that the member has conceded to.
    rival: HistoryId,
    /// The time of the last evidence for the concession.
    evidence_at_ms: u64,
}

impl Standing {
    /// All standings, in the order of their discriminants.
    pub const ALL: [Self; 6] = [
        Self::Uncontested,
        Self::Listening,
        Self::Untried,
        Self::Outsider,
        Self::Superseded,
        Self::Premature,
    ];

    /// Returns why the member concedes, and how to resolve that. Returns `None` if it does not.
    #[must_use]
    pub fn concession(self) -> Option<&'static str> {
        match self {
            Self::Uncontested | Self::Listening | Self::Untried => None,
            Self::Outsider => Some(
                "etcdserver: this member's data is not that of the working cluster that lists it; \
                 stop it and run `etcdctl member replace` on that cluster, or stop that cluster",
            ),
            Self::Superseded => Some(
                "etcdserver: another history has removed this member, as after a forced start; \
                 run `etcdutl cluster keep` on the side to keep, or restart it if that one is gone",
            ),
            Self::Premature => Some(
                "etcdserver: this member was forced into a new cluster while the old one works; \
                 run `etcdutl cluster keep` on the side to keep",
            ),
        }
    }

    /// Returns whether the member is forced, and has no claim to replace its former peers yet.
    #[must_use]
    pub fn is_provisional(self) -> bool {
        matches!(self, Self::Untried | Self::Premature)
    }

    /// Returns whether `own`, which has this standing, replaces member `id` of another history.
    ///
    /// A stale member has removed IDs too, and a restore uses those again. Unless it may have been
    /// forced, it counts only while it has a leader.
    #[must_use]
    pub fn supersedes(self, own: &OwnSide<'_>, id: u64) -> bool {
        let has_claim = matches!(self, Self::Uncontested | Self::Listening);
        has_claim && (own.history.is_declared() || own.has_leader) && own.membership.is_removed(id)
    }
}

impl Arbiter {
    /// Creates the arbiter of a starting member, which listens until its first round.
    ///
    /// `has_own_vote` is whether its stored vote is for itself. A forced start clears the vote,
    /// except on a read replica.
    /// `conceded` is the history to which an earlier process has conceded as premature.
    #[must_use]
    pub fn new(own: &OwnSide<'_>, has_own_vote: bool, conceded: Option<HistoryId>) -> Self {
        let is_untried = own.history.is_declared() && own.is_sole_voter() && !has_own_vote;
        let standing = match (is_untried, conceded) {
            (true, Some(_)) => Standing::Premature,
            (true, None) => Standing::Untried,
            (false, _) => Standing::Listening,
        };
        Self { standing, rival: conceded.unwrap_or_default(), evidence_at_ms: 0 }
    }

    /// Returns the standing after the last round.
    #[must_use]
    pub fn standing(&self) -> Standing {
        self.standing
    }

    /// Returns the history that the member concedes to, if it does.
    #[must_use]
    pub fn rival(&self) -> Option<HistoryId> {
        self.standing.concession().map(|_| self.rival)
    }

    /// Returns whether the first round must wait for [`LISTENING_TIME`]. `is_remote` is whether
    /// members on other hosts can dial this one, so that a local server starts at once.
    #[must_use]
    pub fn must_listen(&self, own: &OwnSide<'_>, is_remote: bool) -> bool {
        self.standing == Standing::Untried || (is_remote && own.is_sole_voter())
    }

    /// Returns whether it matters if `side` works. Finding out takes seconds if it does not.
    #[must_use]
    pub fn needs_read(standing: Standing, own: &OwnSide<'_>, side: &OtherSide) -> bool {
        let is_decided = side.superseding.is_some()
            || side.is_forced_away_from(own)
            || (side.shares_history(own) && (own.has_leader || own.is_sole_voter()));
        side.has_dialed && (standing == Standing::Untried || !is_decided)
    }

    /// Lifts a premature member's concession, because the operator has chosen its history.
    pub fn keep_own_side(&mut self) {
        assert_eq!(
            self.standing,
            Standing::Premature,
            "other concessions do not outlast a restart"
        );
        self.standing = Standing::Uncontested;
    }

    /// Updates the standing from the responses in one round. While the member concedes, each round
    /// must ask the nodes of the previous one.
    pub fn round(&mut self, own: &OwnSide<'_>, sightings: &[Sighting], now_ms: u64) {
        let sides: Vec<&OtherSide> = sightings.iter().filter_map(Sighting::side).collect();
        if self.concession_holds(own, &sides, now_ms) && !self.is_rival_gone(own, sightings) {
            return;
        }

        let is_untried = self.standing == Standing::Untried;
        let concession = |side: &OtherSide| {
            if side.superseding.is_some() && !side.is_outlasted_standby(own) {
                Some(Standing::Superseded)
            } else if !side.has_dialed {
                None
            } else if is_untried && side.is_working && side.has_other_history(own) {
                Some(Standing::Premature)
            } else {
                side.excludes(own).then_some(Standing::Outsider)
            }
        };
        let found = sides.iter().find_map(|side| Some((concession(side)?, side.cluster.history)));
        let (standing, rival) = found.unwrap_or_default();

        self.standing = standing;
        self.rival = rival;
        self.evidence_at_ms = now_ms;
    }

    /// Returns whether the member concedes, and that has not lapsed.
    ///
    /// The other side loses its quorum whenever another member restarts. That makes no empty or
    /// reverted member right, but a restore is the operator's replacement for such a cluster.
    fn concession_holds(&mut self, own: &OwnSide<'_>, sides: &[&OtherSide], now_ms: u64) -> bool {
        let is_restored = own.history.is_restored();
        let has_evidence = match self.standing {
            Standing::Uncontested | Standing::Listening | Standing::Untried => return false,
            Standing::Superseded if sides.iter().any(|it| it.is_outlasted_standby(own)) => {
                return false;
            }
            Standing::Superseded => !is_restored || sides.iter().any(|it| it.superseding.is_some()),
            Standing::Premature => true,
            Standing::Outsider => sides.iter().any(|side| {
                side.has_unknown_members(own.membership) && (side.is_working || !is_restored)
            }),
        };

        if has_evidence {
            self.evidence_at_ms = now_ms;
        }
        now_ms.saturating_sub(self.evidence_at_ms) < LAPSE_MS
    }

    /// Returns whether every node has responded, and none has the data of the rival side.
    fn is_rival_gone(&self, own: &OwnSide<'_>, sightings: &[Sighting]) -> bool {
        let may_be_rival = |sighting: &Sighting| match sighting {
            Sighting::Silent => true,
            Sighting::Blank => false,
            Sighting::Member(side) => {
                let is_apart =
                    side.has_other_history(own) || side.has_unknown_members(own.membership);
                is_apart && !side.cluster.history.conflicts_with(self.rival)
            }
        };
        !sightings.is_empty() && !sightings.iter().any(may_be_rival)
    }
}

impl OwnSide<'_> {
    fn is_sole_voter(&self) -> bool {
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
        let is_own_side = side.has_dialed && side.is_working && !side.has_other_history(self);
        if is_stranded && is_own_side && is_listed { members } else { &[] }
    }
}

impl Sighting {
    /// Returns the node's side, if it has one.
    #[must_use]
    pub fn side(&self) -> Option<&OtherSide> {
        match self {
            Self::Silent | Self::Blank => None,
            Self::Member(side) => Some(side),
        }
    }
}

impl OtherSide {
    /// Returns whether this side has a member that `membership` neither lists nor has removed.
    #[must_use]
    pub fn has_unknown_members(&self, membership: &Membership) -> bool {
        self.member_ids().any(|id| membership.member(id).is_none() && !membership.is_removed(id))
    }

    /// Returns whether this side's member list proves that `own` is not part of it.
    fn excludes(&self, own: &OwnSide<'_>) -> bool {
        // A current member of the same side would know every member of the earlier list.
        let is_current = own.is_current || (own.is_sole_voter() && !own.has_leader);
        let is_apart = is_current || self.has_other_history(own);
        let has_claim = self.is_working || self.shares_history(own);

        let voters = self.cluster.members.iter().filter(|member| !member.is_learner).count();
        let own_voters = own.membership.members().filter(|member| !member.is_learner).count();
        let includes_own = voters > own_voters && self.member_ids().any(|id| id == own.id);

        is_apart
            && has_claim
            && includes_own
            && self.has_unknown_members(own.membership)
            && !self.is_forced_away_from(own)
    }

    /// Only a forced start removes a member that another side still works with.
    fn is_forced_away_from(&self, own: &OwnSide<'_>) -> bool {
        self.member_ids().any(|id| own.membership.is_removed(id))
    }

    fn shares_history(&self, own: &OwnSide<'_>) -> bool {
        self.cluster.history.is_shared_with(own.history)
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
