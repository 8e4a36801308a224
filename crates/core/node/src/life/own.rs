//! A running member's facts about itself.

use std::time::Duration;

use quoin_api::history::HistoryId;
use quoin_raft::EntryId;
use quoin_store::{Member, Membership};

use crate::agreement::StateReport;
use crate::survey::ExistingCluster;

/// The time between comparisons if `--state-check-interval` is 0. Histories are still compared.
const DEFAULT_COMPARISON_PERIOD: Duration = Duration::from_secs(5);

/// This member, at one step of a round.
#[derive(Clone, Copy, Debug)]
pub struct OwnSide<'a> {
    /// The facts that last as long as its process.
    pub start: &'a OwnStart,
    /// Its report to the others.
    pub state: &'a StateReport,
    /// The applied membership.
    pub membership: &'a Membership,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The compacted revision.
    pub compacted: i64,
    /// Whether a client has written to its v2 store.
    pub uses_v2: bool,
    /// Its leader, or 0 if it knows none.
    pub leader: u64,
    /// Whether it has known a leader since its start.
    pub has_had_leader: bool,
    /// Whether it is being rebuilt, so that its membership may be an early one.
    pub is_refilling: bool,
    /// Whether it has lost data to corruption.
    pub is_corrupt: bool,
    /// Whether its data has come from a rebuild in this process.
    pub was_rebuilt: bool,
    /// Whether it has yet to clear the CORRUPT alarm from before a rebuild.
    pub may_have_alarm: bool,
    /// Whether the whole cluster has the CORRUPT alarm.
    pub has_cluster_alarm: bool,
    /// Whether the version of a peer or of the cluster is unknown.
    pub lacks_versions: bool,
}

/// This member, at the start of its process.
#[derive(Clone, Debug, Default)]
pub struct OwnStart {
    /// The cluster ID.
    pub cluster: u64,
    /// The last entry of the log.
    pub last_entry: EntryId,
    /// Whether it has voted in its current term. A forced start enters a term without a vote.
    pub has_voted: bool,
    /// Whether members on other hosts can dial it.
    pub is_remote: bool,
    /// Whether it can set its files aside and restart.
    pub can_rebuild: bool,
    /// The configured election timeout.
    pub election_timeout: Duration,
    /// `--state-check-interval`. With 0, different hashes have no consequence.
    pub check_interval: Duration,
    /// The configured peer URLs of other members.
    pub seed_urls: Vec<String>,
    /// `--autopilot-peers`.
    pub autopilot_urls: Vec<String>,
}

impl OwnSide<'_> {
    /// Returns the member ID.
    pub(crate) fn id(&self) -> u64 {
        self.state.member
    }

    pub(crate) fn history(&self) -> HistoryId {
        self.state.history
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.leader != 0
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader == self.id()
    }

    /// Returns whether the member has applied its own addition.
    pub(crate) fn is_listed(&self) -> bool {
        self.membership.member(self.id()).is_some()
    }

    /// Returns whether this member is the only voter, and so could serve without any other.
    pub(crate) fn is_sole_voter(&self) -> bool {
        let voters = self.membership.members().filter(|member| !member.is_learner);
        !self.is_refilling && voters.map(|voter| voter.id).eq([self.id()])
    }

    /// Returns whether the member has been rebuilt, and may still have an alarm from before.
    pub(super) fn must_clear_alarm(&self) -> bool {
        self.was_rebuilt && self.may_have_alarm
    }

    /// Returns the other members.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &Member> {
        self.membership.members().filter(|member| member.id != self.id())
    }

    /// Returns the peer URLs of the other members.
    pub(crate) fn peer_urls(&self) -> impl Iterator<Item = &String> {
        self.peers().flat_map(|peer| &peer.peer_urls)
    }

    /// Returns this member's peer URLs in the membership, or none if it has no peers.
    pub(super) fn listed_urls(&self) -> &[String] {
        match self.membership.member(self.id()) {
            Some(own) if self.peers().next().is_some() => &own.peer_urls,
            Some(_) | None => &[],
        }
    }

    /// Returns the cluster as this member would report it.
    pub(crate) fn cluster(&self) -> ExistingCluster {
        let members = self.membership.members().cloned().collect();
        ExistingCluster { id: self.start.cluster, history: self.history(), members }
    }
}

impl OwnStart {
    /// Returns the longest time between two comparisons of a state that changes.
    pub(crate) fn comparison_period(&self) -> Duration {
        if self.check_interval.is_zero() { DEFAULT_COMPARISON_PERIOD } else { self.check_interval }
    }
}
