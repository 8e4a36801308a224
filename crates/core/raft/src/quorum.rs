//! Decides which sets of voters are a quorum.
//!
//! A majority always is. With a witness, a [half](crate::witness) can be one too. Elections,
//! commits, read rounds and the quorum check ask [`Quorum`], and need not know whether there is a
//! witness. `docs/internals/witness.md` gives the reasons for its rules.
//!
//! Invariants, with a witness:
//! - A half elects a leader or confirms a read only if no unapplied membership change adds a voter,
//!   changes the witness or removes a voter of the half. Those allow a disjoint quorum.
//! - A half commits nothing after an unapplied membership change.
//! - A half commits only under a grant, and never commits the removal of one of its own voters.
//! - A candidate does not win, even with a majority, if it lacks the record's committed entry.
//! - The vote of a blank node does not count. That node may have had the only copy of an entry.
//!
//! Groups are small, so the calculations count instead of sorting.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use crate::log::Log;
use crate::types::{Entry, Index, NodeId, Term};
use crate::witness::Candidacy;
use crate::witness_link::WitnessLink;

/// The quorum rules for the current voters and witness, as one node sees them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quorum<'a> {
    voters: &'a [NodeId],
    log: &'a Log,
    witness: Option<&'a WitnessLink>,
    support: WitnessSupport<'a>,
}

/// The support that a leader has obtained from the witness. The default is none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WitnessSupport<'a> {
    /// Whether the witness has responded recently.
    pub(crate) is_active: bool,
    /// The half whose grant the leader may use.
    pub(crate) granted_half: Option<&'a [NodeId]>,
    /// The latest read round that the witness has confirmed.
    pub(crate) confirmed_round: u64,
}

/// The size of a set of voters, relative to all voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoterShare {
    Minority,
    Half,
    Majority,
}

/// A candidate's next step after it has counted a vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ElectionStep {
    Win,
    Concede,
    /// Wait for more votes.
    Wait,
    /// Wait as long as after a lost election, or a candidate that cannot win would keep timing out
    /// first.
    BackOff,
    /// Ask for the deciding vote, because a half has voted for the candidate.
    BreakTie(Candidacy),
}

impl<'a> Quorum<'a> {
    pub(crate) fn new(
        voters: &'a [NodeId],
        log: &'a Log,
        witness: Option<&'a WitnessLink>,
    ) -> Self {
        Self { voters, log, witness, support: WitnessSupport::default() }
    }

    /// Adds a leader's `support` from the witness.
    pub(crate) fn with_support(self, support: WitnessSupport<'a>) -> Self {
        Self { support, ..self }
    }

    /// Returns true if the voters can split into two halves, so that a witness is of use.
    pub(crate) fn can_tie(&self) -> bool {
        self.voters.len().is_multiple_of(2)
    }

    /// Returns the share of the voters for which `is_included` holds.
    pub(crate) fn share(&self, is_included: impl Fn(NodeId) -> bool) -> VoterShare {
        let included = self.voters.iter().filter(|&&voter| is_included(voter)).count();
        let others = self.voters.len() - included;
        match included.cmp(&others) {
            Ordering::Less => VoterShare::Minority,
            Ordering::Equal => VoterShare::Half,
            Ordering::Greater => VoterShare::Majority,
        }
    }

    /// Returns true if `is_included` holds for a majority of the voters.
    pub(crate) fn is_majority(&self, is_included: impl Fn(NodeId) -> bool) -> bool {
        self.share(is_included) == VoterShare::Majority
    }

    /// Returns true if this node may count a vote that another node has granted.
    ///
    /// With a witness, a committed entry may be on only a half. A [blank](Term::is_blank) voter may
    /// have lost the only copy. No vote counts if this node lacks the entry that the witness
    /// records as committed.
    pub(crate) fn trusts_vote(&self, is_voter_blank: bool) -> bool {
        // This also applies to a retired record: a half may have committed entries under it.
        let Some(link) = self.witness else { return true };
        !is_voter_blank && !self.log.is_behind(link.committed)
    }

    /// Returns the next step of `candidate`. `new_vote` is the response that was just added to
    /// `votes`, or `None` if it was a duplicate.
    ///
    /// With a witness, the votes of a half are enough to ask it for the deciding one, so the
    /// candidate concedes only if a majority rejects it.
    pub(crate) fn election_step(
        &self,
        candidate: NodeId,
        votes: &Votes,
        new_vote: Option<bool>,
    ) -> ElectionStep {
        let without_witness = match vote_result(self.voters, |voter| votes.of(voter)) {
            VoteResult::Won => return ElectionStep::Win,
            VoteResult::Lost => ElectionStep::Concede,
            VoteResult::Pending => ElectionStep::Wait,
        };
        let Some(link) = self.tiebreaker(&[candidate]) else { return without_witness };
        if self.is_majority(|voter| votes.of(voter) == Some(false)) {
            return ElectionStep::Concede;
        }

        let has_granted = |voter| votes.of(voter) == Some(true);
        let half = self.select(has_granted);
        let is_tied = half.contains(&candidate) && self.share(has_granted) == VoterShare::Half;
        match new_vote {
            Some(true) if is_tied && self.can_break_tie(&half) => {
                ElectionStep::BreakTie(Candidacy { half, seen: link.seen })
            }
            Some(false) => ElectionStep::BackOff,
            Some(true) | None => ElectionStep::Wait,
        }
    }

    /// Returns true if `nodes` may be in a half that, together with the witness, decides an
    /// election or confirms a read.
    pub(crate) fn can_break_tie(&self, nodes: &[NodeId]) -> bool {
        self.tiebreaker(nodes).is_some()
    }

    /// Returns true if the voters for which `is_included` holds are enough to elect a leader.
    ///
    /// A half is enough if a witness can cast the deciding vote.
    pub(crate) fn could_elect(&self, is_included: impl Fn(NodeId) -> bool) -> bool {
        match self.share(is_included) {
            VoterShare::Minority => false,
            VoterShare::Half => self.live_witness().is_some(),
            VoterShare::Majority => true,
        }
    }

    /// Returns true if the leader passes the quorum check with the active voters.
    ///
    /// A half is enough while the witness responds.
    pub(crate) fn is_active(&self, is_voter_active: impl Fn(NodeId) -> bool) -> bool {
        match self.share(is_voter_active) {
            VoterShare::Minority => false,
            VoterShare::Half => self.support.is_active,
            VoterShare::Majority => true,
        }
    }

    /// Returns the highest index that the leader of `term` may commit, or zero.
    ///
    /// The entry must be on a majority, or on all of the granted half.
    pub(crate) fn committable_index(
        &self,
        term: Term,
        match_index: impl Fn(NodeId) -> Index,
    ) -> Index {
        let on_majority = reached_by_majority(self.voters, &match_index);
        // An entry from an earlier term can be on a majority and still be overwritten by a leader
        // whose last entry has a higher term (Raft paper, figure 8).
        let by_majority = on_majority.filter(|&index| self.log.term(index) == Some(term));
        let by_half = self.committable_by_half(match_index);
        by_majority.max(by_half).unwrap_or(Index::ZERO)
    }

    /// Returns the latest read round that a quorum has acknowledged, or zero.
    pub(crate) fn confirmed_round(&self, acked_round: impl Fn(NodeId) -> u64) -> u64 {
        let by_majority = reached_by_majority(self.voters, &acked_round).unwrap_or(0);
        if self.live_witness().is_none() {
            return by_majority;
        }

        // An unapplied change may keep a voter out of every half. Without one, scan the log once.
        let has_change = self.log.next_conf_change().is_some();
        let counts = |voter| !has_change || self.can_break_tie(&[voter]);
        let acked_round = |voter| if counts(voter) { acked_round(voter) } else { 0 };

        // The granted half confirms a round by itself. Any other half needs the witness.
        let granted_half = self.support.granted_half.unwrap_or_default();
        let by_granted_half = reached_by_all(granted_half, acked_round).unwrap_or(0);
        let by_any_half = reached_by(self.voters.len() / 2, self.voters, acked_round).unwrap_or(0);
        let with_witness = by_any_half.min(self.support.confirmed_round);
        by_majority.max(by_granted_half).max(with_witness)
    }

    /// Returns true if the leader of `term` may ask the witness to record `half`, or a majority for
    /// `None`. Those voters must have every committed entry and an entry of `term`.
    ///
    /// The witness records which voters are the quorum, and later elections rely on their logs.
    pub(crate) fn may_record(
        &self,
        half: Option<&[NodeId]>,
        term: Term,
        match_index: impl Fn(NodeId) -> Index,
    ) -> bool {
        let stored = match half {
            Some(half) => reached_by_all(half, match_index),
            None => reached_by_majority(self.voters, match_index),
        };
        stored.is_some_and(|index| index >= self.log.commit() && self.log.term(index) == Some(term))
    }

    /// Returns true if `change` removes a voter that keeps up while no majority does. A half could
    /// not commit it, so it would block all later entries.
    ///
    /// This applies only with a witness.
    pub(crate) fn removes_needed_voter(
        &self,
        change: &[u8],
        keeps_up: impl Fn(NodeId) -> bool,
    ) -> bool {
        let Some(link) = self.live_witness() else { return false };
        let removed = link.removed_by(change);
        self.voters.contains(&removed) && keeps_up(removed) && !self.is_majority(keeps_up)
    }

    /// Returns true if `node`, whose log is [blank](Term::is_blank), must get no entries yet. With
    /// only some of them, it could win the witness's vote until the leader of `term` has committed
    /// without it.
    pub(crate) fn holds_back_blank(&self, node: NodeId, term: Term) -> bool {
        let has_committed = self.log.term(self.log.commit()) == Some(term);
        self.live_witness().is_some() && self.voters.contains(&node) && !has_committed
    }

    /// Returns the voters for which `is_included` holds.
    pub(crate) fn select(&self, is_included: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        self.voters.iter().copied().filter(|&voter| is_included(voter)).collect()
    }

    /// Returns the highest index that the granted half may commit. The half has an entry of the
    /// leader's term, so that index may be from an earlier one.
    ///
    /// It commits nothing after an unapplied membership change, nor the removal of one of its
    /// voters, because it may be disjoint from a majority of the new voters.
    fn committable_by_half(&self, match_index: impl Fn(NodeId) -> Index) -> Option<Index> {
        let link = self.live_witness()?;
        let half = self.support.granted_half?;
        let stored = reached_by_all(half, match_index)?;
        let Some(change) = self.log.next_conf_change() else { return Some(stored) };

        let removes_own = half.contains(&link.removed_by(&change.data));
        let limit = if removes_own { change.index.prev() } else { change.index };
        Some(stored.min(limit))
    }

    /// Returns the live witness, unless an unapplied membership change allows a quorum that is
    /// disjoint from a half with `nodes` and does not use the same record.
    ///
    /// After the removal of another voter, the half is a majority. A change of a learner or of a
    /// member's URLs keeps both the voters and the record.
    fn tiebreaker(&self, nodes: &[NodeId]) -> Option<&'a WitnessLink> {
        let link = self.live_witness()?;
        let is_obstacle = |change: &Entry| {
            link.may_add_quorums(&change.data) || nodes.contains(&link.removed_by(&change.data))
        };
        let mut unapplied = self.log.conf_changes(self.log.applied(), self.log.last_index());
        if unapplied.any(is_obstacle) { None } else { Some(link) }
    }

    /// Returns the witness, unless a member that was forced into a new cluster has retired its
    /// record.
    fn live_witness(&self) -> Option<&'a WitnessLink> {
        self.witness.filter(|link| !link.is_retired)
    }
}

/// The votes that a candidate has received.
#[derive(Clone, Debug, Default)]
pub(crate) struct Votes(BTreeMap<NodeId, bool>);

impl Votes {
    /// Records a node's first response. Returns false for a later one, which is a duplicate or
    /// predates a crash, and is ignored.
    pub(crate) fn record(&mut self, node: NodeId, granted: bool) -> bool {
        let is_first = !self.0.contains_key(&node);
        self.0.entry(node).or_insert(granted);
        is_first
    }

    /// Returns the number of votes granted.
    pub(crate) fn granted(&self) -> usize {
        self.0.values().filter(|granted| **granted).count()
    }

    /// Returns the number of votes rejected.
    pub(crate) fn rejected(&self) -> usize {
        self.0.len() - self.granted()
    }

    /// Returns whether `voter` granted its vote, or `None` if it has not responded.
    fn of(&self, voter: NodeId) -> Option<bool> {
        self.0.get(&voter).copied()
    }
}

/// The current result of an election that only a majority can decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VoteResult {
    /// A majority voted yes.
    Won,
    /// A majority can no longer be reached.
    Lost,
    /// The result depends on votes that have not arrived yet.
    Pending,
}

/// Returns the quorum size for `count` voters. With no voters, the quorum is unreachable.
#[must_use]
pub fn majority(count: usize) -> usize {
    count / 2 + 1
}

/// Tallies the votes of `voters`. `vote` returns `None` for a voter that has not responded.
fn vote_result(voters: &[NodeId], vote: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
    let mut granted = 0;
    let mut missing = 0;
    for &voter in voters {
        match vote(voter) {
            Some(true) => granted += 1,
            Some(false) => {}
            None => missing += 1,
        }
    }

    // Decide as early as possible, so that a candidate that can no longer win does not wait for a
    // node that is down.
    let needed = majority(voters.len());
    if granted >= needed {
        VoteResult::Won
    } else if granted + missing >= needed {
        VoteResult::Pending
    } else {
        VoteResult::Lost
    }
}

/// Returns the highest value that a majority of `voters` has reached, or `None` if there are no
/// voters.
fn reached_by_majority<T: Copy + Ord>(voters: &[NodeId], value: impl Fn(NodeId) -> T) -> Option<T> {
    // Any two majorities overlap, so every later majority includes a voter that reached this value.
    // Commits and read confirmations both rely on that.
    reached_by(majority(voters.len()), voters, value)
}

/// Returns the highest value that all `voters` have reached, or `None` if there are none.
pub(crate) fn reached_by_all<T: Ord>(voters: &[NodeId], value: impl Fn(NodeId) -> T) -> Option<T> {
    voters.iter().copied().map(value).min()
}

/// Returns the highest value that `needed` of the `voters` have reached.
fn reached_by<T: Copy + Ord>(
    needed: usize,
    voters: &[NodeId],
    value: impl Fn(NodeId) -> T,
) -> Option<T> {
    let reached = |level: T| voters.iter().filter(|&&voter| value(voter) >= level).count();
    voters.iter().map(|&voter| value(voter)).filter(|&level| reached(level) >= needed).max()
}

#[cfg(test)]
mod tests {
    use super::{VoteResult, majority, reached_by_majority, vote_result};
    use crate::types::NodeId;

    fn voters(count: u64) -> Vec<NodeId> {
        (1..=count).map(NodeId).collect()
    }

    #[test]
    fn majorities_of_one_configuration_always_overlap() {
        for count in 1..100 {
            assert!(2 * majority(count) > count);
            assert!(2 * (majority(count) - 1) <= count);
        }
    }

    /// In `votes`, `+` is granted, `-` is rejected and `.` is missing.
    fn check_votes(votes: &str, expected: VoteResult) {
        let result = vote_result(&voters(votes.len() as u64), |NodeId(node)| {
            match votes.as_bytes()[node as usize - 1] {
                b'+' => Some(true),
                b'-' => Some(false),
                _ => None,
            }
        });
        assert_eq!(result, expected, "{votes}");
    }

    #[test]
    fn election_is_decided_as_early_as_possible() {
        check_votes("+", VoteResult::Won);
        check_votes(".", VoteResult::Pending);
        check_votes("-", VoteResult::Lost);
        check_votes("+.", VoteResult::Pending);
        check_votes("+-", VoteResult::Lost);
        check_votes("++.", VoteResult::Won);
        check_votes("+.-", VoteResult::Pending);
        check_votes("-.-", VoteResult::Lost);
        check_votes("++--", VoteResult::Lost);
        check_votes("++.-.", VoteResult::Pending);
        check_votes("++-+-", VoteResult::Won);
    }

    #[test]
    fn no_majority_without_voters() {
        assert_eq!(vote_result(&[], |_| Some(true)), VoteResult::Lost);
        assert_eq!(reached_by_majority(&[], |_| 1), None);
    }

    /// Exhaustively compares small inputs with a reference implementation that sorts.
    #[test]
    fn majority_value_is_lower_median() {
        for count in 1..=5u32 {
            for code in 0..4u64.pow(count) {
                let value = |NodeId(node): NodeId| (code / 4u64.pow(node as u32 - 1)) % 4;
                let voters = voters(u64::from(count));
                let mut sorted: Vec<u64> = voters.iter().map(|&voter| value(voter)).collect();
                sorted.sort_unstable();
                let expected = sorted[sorted.len() - majority(sorted.len())];
                assert_eq!(reached_by_majority(&voters, value), Some(expected), "{sorted:?}");
            }
        }
    }
}
