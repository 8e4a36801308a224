//! A node's current term and its vote in that term.
//!
//! This type enforces two invariants, regardless of the caller:
//! - The term never decreases.
//! - A node votes for at most one candidate per term, and never retracts that vote.
//!
//! See `raft::election` for when to enter a term and grant a vote.

use crate::types::{NodeId, Term};

/// The current term and the vote cast in it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ballot {
    term: Term,
    vote: NodeId,
}

impl Ballot {
    /// Creates a ballot from a restored term and vote.
    pub(crate) fn new(term: Term, vote: NodeId) -> Self {
        Self { term, vote }
    }

    pub(crate) fn term(&self) -> Term {
        self.term
    }

    /// Returns the node voted for in the current term, or `NodeId::NONE`.
    pub(crate) fn vote(&self) -> NodeId {
        self.vote
    }

    /// Advances to `term` and clears the vote. Does nothing if `term` is the current term.
    pub(crate) fn enter(&mut self, term: Term) {
        assert!(term >= self.term, "term {term} is older than the current term {}", self.term);

        // A candidate that loses stays in the term and must keep its vote. A second vote could
        // elect a second leader in that term.
        if term > self.term {
            *self = Self { term, vote: NodeId::NONE };
        }
    }

    /// Casts this term's vote for `node`. Repeating the same vote is allowed, because the first
    /// response may have been lost.
    pub(crate) fn vote_for(&mut self, node: NodeId) {
        let is_free = self.vote.is_none() || self.vote == node;
        assert!(is_free, "the vote of term {} went to {}, not to {node}", self.term, self.vote);
        self.vote = node;
    }
}

#[cfg(test)]
mod tests {
    use super::Ballot;
    use crate::types::{NodeId, Term};

    #[test]
    fn vote_lasts_until_term_changes() {
        let mut ballot = Ballot::new(Term(3), NodeId::NONE);
        ballot.vote_for(NodeId(1));
        ballot.enter(Term(3));
        assert_eq!(ballot.vote(), NodeId(1));
        ballot.enter(Term(4));
        assert_eq!((ballot.term(), ballot.vote()), (Term(4), NodeId::NONE));
    }

    #[test]
    #[should_panic(expected = "the vote of term 3 went to 1, not to 2")]
    fn second_vote_in_same_term_panics() {
        let mut ballot = Ballot::new(Term(3), NodeId(1));
        ballot.vote_for(NodeId(2));
    }

    #[test]
    #[should_panic(expected = "term 2 is older than the current term 3")]
    fn entering_older_term_panics() {
        Ballot::new(Term(3), NodeId::NONE).enter(Term(2));
    }
}
