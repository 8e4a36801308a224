//! Decides whether the members of a cluster agree, from the reports that they exchange.
//!
//! Members that have applied the same entries of one history have the same state hashes. If they do
//! not, the verdict depends on what is proved:
//!
//! | finding | meaning | remedy |
//! |---|---|---|
//! | the histories conflict | two clusters | none; the operator chooses |
//! | the hashes differ, and the history is shared | corruption | the minority is rebuilt |
//! | the hashes differ, and the history is unknown | either | the minority withdraws |
//! | the hashes differ, and no majority agrees | either | an alarm; the operator chooses |
//! | only unused leases differ, and the history is unknown | etcd tolerates that | a warning |
//! | only v2 differs, and the history is unknown | etcd dropped v2 keys | see [`StateVerdict`] |
//!
//! Invariants:
//! - A member of another history is never compared.
//! - A state without a history counts toward a majority only on the member that has computed it.
//! - A history is adopted only if every member that has ever started has the same state.
//! - Until then, two states count as equal only if their keys and values have the same hash too.

use std::collections::{BTreeMap, BTreeSet};

use quoin_api::history::HistoryId;
use quoin_health::Obstacle;
use quoin_raft::majority;
use quoin_store::{ContentHash, HistoryChange, Membership, StatePoint};

#[cfg(test)]
mod tests;

/// One node's report about its state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateReport {
    /// The member ID.
    pub member: u64,
    /// A random number per process, which distinguishes a member from a copy of it.
    pub process: u64,
    /// The member's name.
    pub name: String,
    /// The first peer URL that the node advertises.
    pub peer_url: String,
    /// The history of the state.
    pub history: HistoryId,
    /// The revision of the state.
    pub revision: i64,
    /// The number of v3 keys.
    pub keys: u64,
    /// The IDs in the node's membership.
    pub members: Vec<u64>,
    /// Whether the node leads as the only voter.
    pub leads_alone: bool,
    /// Why the node refuses clients, if it does.
    pub withdrawal: Option<Obstacle>,
    /// Whether the node has received its state in a snapshot since its start.
    pub is_received: bool,
    /// Recent state hashes.
    pub points: Vec<StatePoint>,
    /// The hash of its keys and values, while a member has no history.
    pub content: Option<ContentHash>,
    /// The histories that the operator has discarded in favor of this one.
    pub discards: Vec<HistoryId>,
    /// Whether the node [supersedes](crate::standing::supersedes) the member that has asked.
    pub supersedes_asker: bool,
}

/// How another node with the same cluster ID relates to this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The report is this node's own.
    Itself,
    /// Each lists the other as a member.
    Peer,
    /// One does not list the other. It lags, was removed, or was forced by etcd.
    Stranger,
    /// It has another history.
    OtherHistory,
    /// It runs on a copy of this member's files.
    Twin,
    /// One of the two leads alone, on files from before the other was added.
    Reverted,
}

/// The result of comparing the members' states at one log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agreement {
    /// The log index, or 0 if no hash was reported.
    pub index: u64,
    /// Whether every member that has ever started has a hash at that index.
    pub is_complete: bool,
    /// Whether this member and a majority of the voters have one.
    pub is_conclusive: bool,
    /// The outcome among the members that have one.
    pub verdict: StateVerdict,
}

/// Which members are right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateVerdict {
    /// All have the same state.
    Same,
    /// They differ, and voters whose hash is missing could still complete a majority, or one side
    /// is already known to be wrong.
    Undecided,
    /// They differ, and no majority is possible.
    Split,
    /// Some differ from a majority of the voters.
    Minority {
        /// Those that share the majority's history, and may be rebuilt from it.
        corrupt: Vec<u64>,
        /// The others, each of which may be the last copy of another history.
        unproved: Vec<u64>,
    },
    /// Only leases without keys differ, on members that do not know their history. etcd runs with
    /// such states, and they become equal once those leases end.
    UnevenLeases {
        /// The members, grouped by their leases.
        groups: Vec<Vec<u64>>,
    },
    /// Only the v2 stores differ, because some states have passed through etcd.
    StaleV2 {
        /// The members with the v2 store to keep. Empty if nothing shows which one that is.
        current: Vec<u64>,
        /// The others, which reject v2 requests until they are rebuilt from a current member.
        stale: Vec<u64>,
    },
}

/// A member's report, and its hashes at the compared log index.
type HashedReport<'a> = (&'a StatePoint, &'a StateReport);

/// The members that have each hash.
type HashGroups<'a> = BTreeMap<u64, Vec<&'a StateReport>>;

impl StateReport {
    /// Returns how the node that sent `other` relates to this one.
    #[must_use]
    pub fn relation(&self, other: &Self) -> Relation {
        if other.process == self.process {
            Relation::Itself
        } else if other.history.conflicts_with(self.history) {
            Relation::OtherHistory
        } else if other.member == self.member {
            Relation::Twin
        } else if self.members.contains(&other.member) && other.members.contains(&self.member) {
            Relation::Peer
        } else {
            Relation::Stranger
        }
    }

    /// Returns the conflict that `other` is in: with this node, or with a twin among `all`.
    ///
    /// A twin is a second process with the same member ID.
    #[must_use]
    pub fn conflict(&self, other: &Self, all: &[Self]) -> Option<Relation> {
        let has_twin = all.iter().any(|third| other.relation(third) == Relation::Twin);
        match self.relation(other) {
            conflict @ (Relation::OtherHistory | Relation::Twin) => Some(conflict),
            Relation::Peer if has_twin => Some(Relation::Twin),
            Relation::Itself | Relation::Peer | Relation::Stranger | Relation::Reverted => None,
        }
    }

    /// Returns the state hashes at log index `index`, if the report has them.
    fn point(&self, index: u64) -> Option<&StatePoint> {
        self.points.iter().find(|point| point.index == index)
    }

    /// Returns this report and one report per peer among `others`. A peer is another member of a
    /// compatible history that lists this one and is listed by it.
    fn with_peers<'a>(&'a self, others: &'a [Self]) -> Vec<&'a Self> {
        let mut seen = BTreeSet::new();
        let peers = others.iter().filter(|other| self.relation(other) == Relation::Peer);
        let mut reports = Vec::new();
        for report in peers.chain([self]) {
            if seen.insert(report.member) {
                reports.push(report);
            }
        }
        reports
    }
}

impl StateVerdict {
    fn has_equal_keys(&self) -> bool {
        matches!(self, Self::Same | Self::UnevenLeases { .. } | Self::StaleV2 { .. })
    }
}

impl Agreement {
    /// Compares the state hashes of `own` and its peers, at the log index for which the most
    /// members have one. The latest such index wins.
    #[must_use]
    pub fn of(own: &StateReport, others: &[StateReport], membership: &Membership) -> Self {
        let reports = own.with_peers(others);
        let index = newest_common(&reports);
        let mut hashed = Vec::new();
        for report in reports {
            debug_assert!(
                !report.history.conflicts_with(own.history),
                "a member of another history is never compared"
            );
            if let Some(point) = report.point(index) {
                hashed.push((point, report));
            }
        }

        let voters = membership.members().filter(|member| !member.is_learner);
        let voters: BTreeSet<u64> = voters.map(|voter| voter.id).collect();
        let mut verdict = verdict(&hashed, &voters);
        let mut compared: Vec<&StateReport> = hashed.iter().map(|(_, report)| *report).collect();
        if verdict.has_equal_keys() && needs_content(&compared) {
            let by_content = group_by_content(&compared);
            compared = by_content.iter().flatten().copied().collect();
            if by_content.len() > 1 {
                verdict = by_majority(by_content, &voters);
            }
        }

        // A founder has a name and a log before it first starts. An added member has neither.
        let mut started = membership.members().filter(|member| !member.name.is_empty());
        let compared = ids(compared);
        let is_complete = index > 0 && started.all(|member| compared.contains(&member.id));

        let compared_voters = compared.iter().filter(|id| voters.contains(id)).count();
        let is_conclusive =
            compared.contains(&own.member) && compared_voters >= majority(voters.len());
        Self { index, is_complete, is_conclusive, verdict }
    }

    /// Returns whether the comparing member, `own`, differs from a majority. Returns `None` if this
    /// round does not show that, so that the last finding holds.
    ///
    /// If no majority agrees, no member is more suspect than another, and the alarm applies.
    #[must_use]
    pub fn has_diverged(&self, own: u64) -> Option<bool> {
        match &self.verdict {
            _ if !self.is_conclusive => None,
            StateVerdict::Undecided => None,
            StateVerdict::Minority { corrupt, unproved } => {
                Some(corrupt.contains(&own) || unproved.contains(&own))
            }
            StateVerdict::Same
            | StateVerdict::Split
            | StateVerdict::UnevenLeases { .. }
            | StateVerdict::StaleV2 { .. } => Some(false),
        }
    }

    /// Returns the entry that gives the history to the members that know none, if the leader should
    /// propose one. `new_name` is a random number.
    ///
    /// A history ID distinguishes clusters that share a cluster ID, and data from etcd has none. It
    /// is adopted only if all started members have the same state, and no two know different IDs.
    #[must_use]
    pub fn adoption(
        &self,
        own: &StateReport,
        others: &[StateReport],
        new_name: u64,
    ) -> Option<HistoryChange> {
        let mut histories: BTreeSet<HistoryId> =
            own.with_peers(others).iter().map(|report| report.history).collect();
        let is_needed = histories.remove(&HistoryId::UNKNOWN);
        let is_proved = self.is_complete && self.verdict == StateVerdict::Same;
        if !is_needed || !is_proved || histories.len() > 1 {
            return None;
        }

        Some(match histories.first() {
            Some(known) => HistoryChange::Adopt { origin: known.origin?, name: known.name? },
            None => HistoryChange::Adopt { origin: HistoryId::DECLARED_ORIGIN, name: new_name },
        })
    }
}

/// Returns the revision at which `own` must hash its content, unless it has the hash that a
/// comparison needs. `compacted` is its compacted revision.
///
/// The members converge on the highest revision that one of them has hashed.
#[must_use]
pub fn content_to_hash(own: &StateReport, others: &[StateReport], compacted: i64) -> Option<i64> {
    let reports = own.with_peers(others);
    if !needs_content(&reports) {
        return None;
    }

    let newest = reports.iter().filter_map(|report| Some(report.content?.revision)).max();
    if newest.is_some() && newest == own.content.map(|content| content.revision) {
        return None;
    }
    let revision = newest.filter(|revision| *revision >= compacted).unwrap_or(own.revision);
    (revision <= own.revision).then_some(revision)
}

/// etcd stores no checksums, so a state without a history may have a changed key or value.
fn needs_content(reports: &[&StateReport]) -> bool {
    reports.len() > 1 && reports.iter().any(|report| report.history == HistoryId::UNKNOWN)
}

/// Groups the members by their content, at the revision that the most of them have hashed.
fn group_by_content<'a>(reports: &[&'a StateReport]) -> Vec<Vec<&'a StateReport>> {
    let mut by_revision: BTreeMap<i64, HashGroups<'a>> = BTreeMap::new();
    for report in reports {
        if let Some(ContentHash { revision, hash }) = report.content {
            by_revision.entry(revision).or_default().entry(hash.into()).or_default().push(report);
        }
    }
    let largest = by_revision.into_values().max_by_key(|groups| groups.values().flatten().count());
    largest.unwrap_or_default().into_values().collect()
}

/// Decides which members are right, from their hashes at one log index.
fn verdict(hashed: &[HashedReport<'_>], voters: &BTreeSet<u64>) -> StateVerdict {
    let by_state = group(hashed, |point| point.state);
    // Members that know their history have had equal leases, so a difference among them is new.
    let has_diverged = by_state.values().filter(|reports| is_named(reports)).count() > 1;
    let differs_beyond_leases = group(hashed, |point| point.without_leases).len() > 1;
    if by_state.len() > 1 && (has_diverged || differs_beyond_leases) {
        return by_majority(by_state.into_values().collect(), voters);
    }

    let by_v2 = group(hashed, |point| point.v2);
    if by_v2.len() > 1 {
        v2_verdict(by_v2, voters)
    } else if by_state.len() > 1 {
        StateVerdict::UnevenLeases { groups: by_state.into_values().map(ids).collect() }
    } else {
        StateVerdict::Same
    }
}

/// Decides between different v2 stores. A hash of 0 means an unused one.
fn v2_verdict(groups: HashGroups<'_>, voters: &BTreeSet<u64>) -> StateVerdict {
    // A member that knows its history has never lost v2 keys to etcd.
    if groups.values().filter(|reports| is_named(reports)).count() > 1 {
        return by_majority(groups.into_values().collect(), voters);
    }

    // Any number of empty stores proves less than one with keys. Between two with keys, a majority
    // proves nothing, because its members may all have missed the same entries.
    let has_named = groups.values().any(|reports| is_named(reports));
    let is_only_one_used = groups.keys().filter(|v2| **v2 != 0).count() == 1;
    let mut current = Vec::new();
    let mut stale = Vec::new();
    for (v2, reports) in groups {
        let is_current = if has_named { is_named(&reports) } else { is_only_one_used && v2 != 0 };
        let side = if is_current { &mut current } else { &mut stale };
        side.extend(reports);
    }
    StateVerdict::StaleV2 { current: ids(current), stale: ids(stale) }
}

/// Finds the members that differ from a majority of `voters`. Each group has one state hash.
///
/// Such a member counts as corrupt only if it provably shares the majority's history. Otherwise it
/// may be the last copy of another cluster's data.
fn by_majority(mut groups: Vec<Vec<&StateReport>>, voters: &BTreeSet<u64>) -> StateVerdict {
    // Such a state was never compared, so a copy of it may only repeat its sender's fault.
    let is_copy = |report: &StateReport| report.is_received && report.history.name.is_none();
    let votes = |group: &Vec<&StateReport>| {
        group.iter().filter(|report| voters.contains(&report.member) && !is_copy(report)).count()
    };
    let missing = voters.len() - groups.iter().map(votes).sum::<usize>();
    groups.sort_by_key(votes);
    let largest = groups.pop().expect("there are at least two groups");

    // A member that is known to differ may have passed its state on, or the majority that showed it
    // may have been removed. Either way, its state neither outvotes nor stops the others.
    let is_suspect = |group: &Vec<&StateReport>| {
        group.iter().any(|report| report.withdrawal == Some(Obstacle::Diverged))
    };
    let majority = majority(voters.len());
    if is_suspect(&largest) || (votes(&largest) < majority && groups.iter().any(is_suspect)) {
        return StateVerdict::Undecided;
    }

    if votes(&largest) + missing < majority {
        return StateVerdict::Split;
    }
    if votes(&largest) < majority {
        return StateVerdict::Undecided;
    }

    let is_proved = |report: &&StateReport| {
        largest.iter().any(|other| other.history.is_shared_with(report.history))
    };
    let (corrupt, unproved): (Vec<_>, Vec<_>) = groups.into_iter().flatten().partition(is_proved);
    StateVerdict::Minority { corrupt: ids(corrupt), unproved: ids(unproved) }
}

/// Returns the log index for which the most members have a hash, preferring the latest.
fn newest_common(reports: &[&StateReport]) -> u64 {
    let mut holders: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    for report in reports {
        for point in &report.points {
            holders.entry(point.index).or_default().insert(report.member);
        }
    }
    let newest = holders.iter().max_by_key(|(index, members)| (members.len(), **index));
    newest.map_or(0, |(index, _)| *index)
}

fn group<'a>(hashed: &[HashedReport<'a>], hash: fn(&StatePoint) -> u64) -> HashGroups<'a> {
    let mut groups = HashGroups::new();
    for (point, report) in hashed {
        groups.entry(hash(point)).or_default().push(report);
    }
    groups
}

/// Returns whether one of the members knows its history.
fn is_named(reports: &[&StateReport]) -> bool {
    reports.iter().any(|report| report.history.name.is_some())
}

fn ids<'a>(reports: impl IntoIterator<Item = &'a StateReport>) -> Vec<u64> {
    let ids: BTreeSet<u64> = reports.into_iter().map(|report| report.member).collect();
    ids.into_iter().collect()
}
