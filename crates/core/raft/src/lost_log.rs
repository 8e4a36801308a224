//! Lets a node rejoin its group safely after losing its log.
//!
//! The node no longer knows its term, its vote or which entries it acknowledged. That creates three
//! risks. A second vote in one term could elect a second leader. A vote based on the shorter log
//! could elect a leader that lacks committed entries. And the current leader would never resend the
//! entries that the node had acknowledged. The node therefore rejoins in three steps:
//!
//! 1. *Awaiting a leader*: it ignores all messages until it hears from a leader. It then enters a
//!    term higher than any in which it could have voted, and responds with that term, which deposes
//!    the leader.
//! 2. *Refilling*: it accepts and acknowledges entries, but neither votes nor campaigns. The next
//!    leader is thus elected by a majority that excludes this node. For every entry committed with
//!    this node's help, that majority includes another node that has the entry.
//! 3. Once its log is durable up to an entry of its current term, it has every entry that the
//!    leader had when elected. It then behaves like any other node.
//!
//! A group that has no majority without this node cannot elect a leader. The driver must verify
//! that such a majority exists before discarding a log, and no other voter should be removed until
//! the refill completes.
//!
//! A read replica skips the first step; see [`replica_reset`](crate::replica_reset).
//! Any other learner takes all three steps, because its lost log may have held its promotion.
//!
//! Detecting corruption and deciding to discard the log are the driver's job.

use crate::types::Term;
use crate::validate;

/// Number of terms to skip past the latest known term after losing the log. The node may have voted
/// in a term that no other node has seen. With pre-vote, that can only be the next term.
const TERMS_SKIPPED: u64 = 100;

/// A node's progress in recovering from a lost log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LostLog {
    /// The log is intact or fully refilled.
    Intact,
    /// The node is waiting to hear from a leader. `known` is its latest known term from before the
    /// loss.
    AwaitingLeader { known: Term },
    /// The node has entered a term above all its lost votes and is receiving the log.
    Refilling,
}

impl LostLog {
    /// Derives the state at startup. `before` is the latest known term before the loss, or `None`
    /// if the log was not lost. `since` is the term in the current hard state.
    ///
    /// A term above `before` shows that the node had already heard from a leader and started to
    /// refill its log.
    pub(crate) fn restored(before: Option<Term>, since: Term) -> Self {
        match before {
            None => Self::Intact,
            Some(known) if since <= known => Self::AwaitingLeader { known },
            Some(_) => Self::Refilling,
        }
    }

    /// Returns the term to enter on first hearing from a leader in term `heard`.
    ///
    /// It skips well past any term in which the node may have voted before it lost its log.
    pub(crate) fn first_term(known: Term, heard: Term) -> Term {
        Term(known.max(heard).0.saturating_add(TERMS_SKIPPED).min(validate::LIMIT))
    }
}
