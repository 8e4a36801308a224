//! Decides which further failures a cluster survives.
//!
//! A response to a probe proves little: a voter with a hung disk responds, and so does a witness
//! that cannot be written. [`assess`] therefore counts a voter only on evidence of the operations
//! that a failover needs. Every report of health, the membership checks and autopilot use it.
//!
//! Invariant: if [`Assessment::tolerance`] is n, writes continue after any n voters fail.
//!
//! With the default election timeout, an impairment shows within these times. The leader's metrics
//! can be another 4 s late.
//!
//! | impairment | noticed within |
//! |---|---|
//! | cut off, lagging | 2 s |
//! | conceded | 4 s |
//! | diverged | `--state-check-interval`, plus 4 s |
//! | partitioned | 5 s, or two probes 4 s apart if the voter's streams stay open |
//! | stalled disk | 7 s, because an idle member syncs a small file every 5 s |

mod evidence;
mod service;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

pub use evidence::HealthEvidence;
use quoin_api::quoinpb::MemberState;
pub use quoin_raft::majority;
pub use service::{Obstacle, Service};

/// Everything that is known from one voter. The default is a voter that does not respond.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterReport {
    /// The member ID.
    pub id: u64,
    /// Whether it runs.
    pub is_up: bool,
    /// Its leader, which is 0 if it has none. `None` if it does not report that.
    pub leader: Option<u64>,
    /// Its term, or 0 if unknown.
    pub term: u64,
    /// Its evidence about itself and the others.
    pub evidence: HealthEvidence,
}

/// The reason why the cluster cannot count on a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// It does not respond.
    Down,
    /// A write to its log is overdue, or it takes no entries for lack of disk space.
    DiskStalled,
    /// It does not vote until it has been rebuilt.
    Rebuilding,
    /// It leaves the cluster to another side, and does not vote.
    Conceded,
    /// Its state differs from that of a majority.
    Diverged,
    /// It has no leader.
    CutOff,
    /// It does not durably acknowledge the leader's entries in time.
    Lagging,
    /// The witness would not vote for it.
    Excluded,
    /// It cannot connect to another voter, or too slowly for an election.
    Partitioned,
}

/// The health of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assessment {
    voters: BTreeMap<u64, Option<Impairment>>,
    leader: Option<u64>,
    /// Whether half of the voters are a quorum under any leader.
    has_witness: bool,
    /// Whether they are under the current one.
    leader_has_witness: bool,
}

/// Assesses a cluster from one report for each of its voters.
#[must_use]
pub fn assess(reports: &[VoterReport]) -> Assessment {
    let leaders = reports.iter().filter(|it| it.is_up && it.leader == Some(it.id));
    let leader = leaders.max_by_key(|it| it.term);
    let mut voters: BTreeMap<u64, Option<Impairment>> =
        reports.iter().map(|it| (it.id, own_impairment(it, leader))).collect();

    // The leader's open streams prove nothing: lease renewals and snapshots need new connections.
    let candidates = reports.iter().filter(|it| voters[&it.id].is_none()).collect();
    for id in partitioned(candidates) {
        voters.insert(id, Some(Impairment::Partitioned));
    }

    // Any of the voters may be the one that has to write the witness.
    let mut fit = reports.iter().filter(|it| voters[&it.id].is_none()).peekable();
    let has_witness = fit.peek().is_some() && fit.all(|it| it.evidence.writes_witness);
    let leader_has_witness = leader.is_some_and(|it| it.evidence.writes_witness);
    Assessment { voters, leader: leader.map(|it| it.id), has_witness, leader_has_witness }
}

/// Returns the voters without which all others reach each other. It first takes those with the
/// most broken links, and among them those that report one.
fn partitioned(mut voters: Vec<&VoterReport>) -> Vec<u64> {
    let misses = |from: &VoterReport, to: &VoterReport| from.evidence.unreachable.contains(&to.id);
    let mut found = Vec::new();
    for _ in 0..voters.len() {
        let blame = |it: &VoterReport| {
            let links = voters.iter().filter(|other| misses(it, other) || misses(other, it));
            (links.count(), voters.iter().any(|other| misses(it, other)))
        };
        let Some(worst @ (1.., _)) = voters.iter().map(|it| blame(it)).max() else { break };
        found.extend(voters.iter().filter(|it| blame(it) == worst).map(|it| it.id));
        voters.retain(|it| !found.contains(&it.id));
    }
    found
}

fn own_impairment(voter: &VoterReport, leader: Option<&VoterReport>) -> Option<Impairment> {
    // A follower learns of a grant and of its release later than the leader.
    let newest = &leader.unwrap_or(voter).evidence;
    let is_deposed = voter.leader == Some(voter.id) && Some(voter) != leader;

    if !voter.is_up {
        Some(Impairment::Down)
    } else if let Some(impairment) = voter.evidence.impairment() {
        Some(impairment)
    } else if voter.leader == Some(0) || is_deposed {
        Some(Impairment::CutOff)
    } else if newest.lagging.contains(&voter.id) {
        Some(Impairment::Lagging)
    } else if newest.excluded.contains(&voter.id) {
        Some(Impairment::Excluded)
    } else {
        None
    }
}

impl Assessment {
    /// Returns how many more voters may fail, or `None` if the cluster cannot commit now.
    #[must_use]
    pub fn tolerance(&self) -> Option<usize> {
        let count = self.voters.len();
        let needed = |has_witness| quorum_size(count, has_witness);
        if self.storing().count() < needed(self.has_witness || self.leader_has_witness) {
            return None;
        }
        Some((count - self.impaired().count()).saturating_sub(needed(self.has_witness)))
    }

    /// Returns why the cluster cannot count on the voter `id`, if it cannot.
    #[must_use]
    pub fn impairment(&self, id: u64) -> Option<Impairment> {
        self.voters.get(&id).copied().flatten()
    }

    /// Returns why a learner with this `evidence` cannot follow the leader, if it cannot. A read
    /// replica gets its entries from a follower, but forwards its requests to the leader.
    #[must_use]
    pub fn learner_impairment(&self, evidence: &HealthEvidence) -> Option<Impairment> {
        let misses_leader = self.leader.is_some_and(|id| evidence.unreachable.contains(&id));
        evidence.impairment().or(misses_leader.then_some(Impairment::Partitioned))
    }

    /// Returns the impaired voters.
    pub fn impaired(&self) -> impl Iterator<Item = (u64, Impairment)> {
        self.voters.iter().filter_map(|(id, impairment)| Some((*id, (*impairment)?)))
    }

    /// Returns true if the cluster commits without a witness.
    #[must_use]
    pub fn has_majority(&self) -> bool {
        self.storing().count() >= majority(self.voters.len())
    }

    /// Returns true if member `id` may discard its log: the other voters can then elect a leader
    /// and commit.
    ///
    /// The witness does not count if `id` is a voter, because its record may name that one.
    #[must_use]
    pub fn can_spare(&self, id: u64) -> bool {
        let is_fit = |(voter, impairment): &(&u64, &Option<Impairment>)| {
            **voter != id && matches!(impairment, None | Some(Impairment::Excluded))
        };
        let has_witness = self.has_witness && !self.voters.contains_key(&id);
        self.voters.iter().filter(is_fit).count()
            >= quorum_size(self.voters.len(), has_witness).max(1)
    }

    /// Returns the voters that the cluster can count on.
    pub fn fit_voters(&self) -> impl Iterator<Item = u64> {
        self.voters.iter().filter(|(_, impairment)| impairment.is_none()).map(|(id, _)| *id)
    }

    /// Returns true if these voters may get their first record in the witness. From then on, the
    /// vote of a blank log does not count, so none may be blank. A pair proves that by its commit.
    #[must_use]
    pub fn admits_witness(&self) -> bool {
        self.voters.len() <= 2 || self.storing().count() == self.voters.len()
    }

    /// Returns true if the cluster commits after the removal of the voter `id`. A change of the
    /// voters drops the witness's record, so the witness does not count.
    ///
    /// If `id` is down, slow voters count: the removal commits only if they store it. Even with a
    /// witness that takes half of the voters, who are a majority of the remaining ones.
    #[must_use]
    pub fn survives_removal(&self, id: u64) -> bool {
        let needs_election = self.leader == Some(id);
        let is_down = self.impairment(id) == Some(Impairment::Down);
        let counts = |impairment: &Option<Impairment>| match impairment {
            Some(Impairment::Partitioned) => !needs_election,
            Some(Impairment::DiskStalled | Impairment::Lagging) => is_down,
            other => other.is_none_or(Impairment::stores_entries),
        };
        let remaining = self.voters.iter().filter(|(voter, _)| **voter != id);
        remaining.clone().filter(|(_, it)| counts(it)).count() >= majority(remaining.count())
    }

    /// Returns true if the cluster commits with one more voter, which has this `impairment`.
    #[must_use]
    pub fn survives_addition(&self, impairment: Option<Impairment>) -> bool {
        let added = usize::from(impairment.is_none_or(Impairment::stores_entries));
        self.storing().count() + added >= majority(self.voters.len() + 1)
    }

    /// Returns the voters that count toward a commit.
    fn storing(&self) -> impl Iterator {
        self.voters.values().filter(|it| it.is_none_or(Impairment::stores_entries))
    }
}

/// Returns how many of `voters` are a quorum. With a usable witness, half of them are.
#[must_use]
pub fn quorum_size(voters: usize, has_witness: bool) -> usize {
    if has_witness { voters.div_ceil(2) } else { majority(voters) }
}

impl Impairment {
    /// Returns true if the voter still counts toward a commit, and only a failover would fail.
    #[must_use]
    pub fn stores_entries(self) -> bool {
        match self {
            Self::Excluded | Self::Partitioned | Self::Diverged => true,
            Self::Down
            | Self::DiskStalled
            | Self::Rebuilding
            | Self::Conceded
            | Self::CutOff
            | Self::Lagging => false,
        }
    }

    /// Returns the name for machine-readable output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::DiskStalled => "disk-stalled",
            Self::Rebuilding => "rebuilding",
            Self::Conceded => "conceded",
            Self::Diverged => "diverged",
            Self::CutOff => "cut-off",
            Self::Lagging => "lagging",
            Self::Excluded => "excluded",
            Self::Partitioned => "partitioned",
        }
    }
}

/// Completes a sentence that starts with the voter's name.
impl fmt::Display for Impairment {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Down => "is down",
            Self::DiskStalled => "cannot write its log; its disk is slow, hung or full",
            Self::Rebuilding => "is being rebuilt, and does not vote",
            Self::Conceded => "leaves the service to another side, and does not vote",
            Self::Diverged => "has other data than the majority, and refuses clients",
            Self::CutOff => "has no leader",
            Self::Lagging => "does not store new entries in time",
            Self::Excluded => "is excluded by the witness",
            Self::Partitioned => "has no connection to a voter, or a very slow one",
        })
    }
}

impl VoterReport {
    /// Creates the report of the voter `id` from its `state`.
    #[must_use]
    pub fn new(id: u64, state: &MemberState, evidence: HealthEvidence) -> Self {
        // On its peer port, etcd reports only its version.
        let leader = (state.raft_term > 0 || state.revision > 0).then_some(state.leader);
        Self { id, is_up: state.error.is_empty(), leader, term: state.raft_term, evidence }
    }
}
