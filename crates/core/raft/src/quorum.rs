//! Majority calculations over a set of voters.
//!
//! Groups are small, so these functions count instead of sorting and do not allocate.

use std::collections::BTreeMap;

use crate::types::NodeId;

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

    /// Returns those of `voters` whose response was `granted`.
    pub(crate) fn cast_by(&self, voters: &[NodeId], granted: bool) -> Vec<NodeId> {
        voters.iter().copied().filter(|voter| self.0.get(voter) == Some(&granted)).collect()
    }

    /// Returns the number of votes granted.
    pub(crate) fn granted(&self) -> usize {
        self.0.values().filter(|granted| **granted).count()
    }

    /// Returns the number of votes rejected.
    pub(crate) fn rejected(&self) -> usize {
        self.0.len() - self.granted()
    }

    /// Returns the election result so far, counting only `voters`.
    pub(crate) fn result(&self, voters: &[NodeId]) -> VoteResult {
        vote_result(voters, |voter| self.0.get(&voter).copied())
    }
}

/// The current result of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoteResult {
    /// A majority voted yes.
    Won,
    /// A majority can no longer be reached.
    Lost,
    /// The result depends on votes that have not arrived yet.
    Pending,
}

/// Returns the quorum size for `count` voters. With no voters, the quorum is unreachable.
pub(crate) fn majority(count: usize) -> usize {
    count / 2 + 1
}

/// Tallies the votes of `voters`. `vote` returns `None` for a voter that has not responded.
pub(crate) fn vote_result(voters: &[NodeId], vote: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
    let (mut granted, mut missing) = (0, 0);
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
pub(crate) fn reached_by_majority<T: Copy + Ord>(
    voters: &[NodeId],
    value: impl Fn(NodeId) -> T,
) -> Option<T> {
    // Any two majorities overlap, so every later majority includes a voter that reached this value.
    // Commits and read confirmations both rely on that.
    reached_by(majority(voters.len()), voters, value)
}

/// Returns the highest value that `needed` of the `voters` have reached.
pub(crate) fn reached_by<T: Copy + Ord>(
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
