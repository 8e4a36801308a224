//! The term a node is in, and its vote there.
//!
//! Invariants, whatever the rules do:
//! - The term never goes back.
//! - A vote is cast once in a term and never taken back.
//!
//! Not here: when to enter a term, and who deserves a vote.

use crate::types::{NodeId, Term};

/// A node's term, and whom it voted for there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ballot {
    term: Term,
    vote: NodeId,
}

impl Ballot {
    /// Continues with what was restored.
    pub(crate) fn new(term: Term, vote: NodeId) -> Self {
        Self { term, vote }
    }

    /// Returns the node's term.
    pub(crate) fn term(&self) -> Term {
        self.term
    }

    /// Returns whom the node voted for in its term, or none.
    pub(crate) fn vote(&self) -> NodeId {
        self.vote
    }

    /// Enters a later term, in which no vote is cast yet. In the present term nothing changes.
    pub(crate) fn enter(&mut self, term: Term) {
        assert!(term >= self.term, "term {term} is over: the node is in term {}", self.term);
        // A node that loses its candidacy stays in the term, and so does its vote: a second one
        // could elect a second leader of the same term.
        if term > self.term {
            *self = Self { term, vote: NodeId::NONE };
        }
    }

    /// Casts the vote of this term. The same vote may be cast again, because the first response may
    /// have been lost.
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
    fn a_vote_lasts_as_long_as_its_term() {
        let mut ballot = Ballot::new(Term(3), NodeId::NONE);
        ballot.vote_for(NodeId(1));
        ballot.enter(Term(3));
        assert_eq!(ballot.vote(), NodeId(1));
        ballot.enter(Term(4));
        assert_eq!((ballot.term(), ballot.vote()), (Term(4), NodeId::NONE));
    }

    #[test]
    #[should_panic(expected = "the vote of term 3 went to 1, not to 2")]
    fn a_second_vote_in_a_term_is_impossible() {
        let mut ballot = Ballot::new(Term(3), NodeId(1));
        ballot.vote_for(NodeId(2));
    }

    #[test]
    #[should_panic(expected = "term 2 is over")]
    fn a_term_does_not_come_back() {
        Ballot::new(Term(3), NodeId::NONE).enter(Term(2));
    }
}
