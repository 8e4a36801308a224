//! How a node comes back whose disk has lost the log.
//!
//! It does not know any more which term it was in, whom it voted for, and what it acknowledged. A
//! second vote in a term could elect a second leader; a vote that is given with a shorter log could
//! elect a leader that lacks committed entries; and a leader that counts on what was lost here
//! would never send it again. So the node comes back in three steps:
//!
//! 1. *Listening*: it answers nobody until it hears from a leader. Then it enters a term that is
//!    later than any in which it can have voted, and says so, which deposes that leader.
//! 2. *Refilling*: it takes and acknowledges entries, but gives no vote and never campaigns. So the
//!    next leader is elected by a majority without this node. In that majority is another holder of
//!    each entry that was committed with the help of this one.
//! 3. Its log is durable up to an entry of its present term: it holds all that this leader held
//!    when it was elected. From then on the node is like any other.
//!
//! A group that has no majority without this node stays without a leader. Before a driver gives up
//! a log, it must know that there is one, and until it is refilled no other voter should be
//! removed.
//!
//! Not here: how damage is found, and who decides that the log is lost.

use crate::types::Term;
use crate::validate;

/// By how many terms the first one after a loss is later than the latest that is known. The node
/// may have voted in a term of which nobody else has heard; with pre-vote, that is the next one.
const TERMS_SKIPPED: u64 = 100;

/// What a node remembers of its promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LostLog {
    /// All of them.
    No,
    /// Nothing but that it has been in this term.
    Listening { known: Term },
    /// That all of them were made in earlier terms.
    Refilling,
}

impl LostLog {
    /// Continues with what was restored: the latest term before the loss that is known, if there
    /// was one, and the term that is durable since.
    pub(crate) fn restored(before: Option<Term>, since: Term) -> Self {
        match before {
            None => Self::No,
            Some(known) if since == Term::ZERO => Self::Listening { known },
            Some(_) => Self::Refilling,
        }
    }

    /// Returns the term to enter when a leader of `heard` is heard of.
    pub(crate) fn first_term(known: Term, heard: Term) -> Term {
        Term(known.max(heard).0.saturating_add(TERMS_SKIPPED).min(validate::LIMIT))
    }
}
