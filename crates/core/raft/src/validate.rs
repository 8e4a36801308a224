//! Validates messages, settings and restored logs before the protocol code sees them.
//!
//! The rest of the crate can therefore assume that indexes and terms are far from overflowing, that
//! entries are consecutive, and that their terms never decrease.

use crate::config::Config;
use crate::error::{RestoreError, StepError};
use crate::message::{Body, Message};
use crate::types::{Entry, EntryId, EntryKind, HardState, Index, NodeId, Term};

/// The highest accepted term or index. A group that elects a million leaders and commits a million
/// entries per second stays below it for 250,000 years.
pub(crate) const LIMIT: u64 = u64::MAX / 2;

/// Checks the settings of a node.
pub(crate) fn config(config: &Config) -> Result<(), RestoreError> {
    let reason = if config.id.is_none() {
        "the node ID must not be zero"
    } else if config.heartbeat_ticks == 0 {
        "the heartbeat interval must not be zero"
    } else if config.election_ticks <= config.heartbeat_ticks {
        "the election timeout must be longer than the heartbeat interval"
    } else if config.max_inflight_messages == 0 {
        "at least one append must be allowed in flight"
    } else {
        return Ok(());
    };
    Err(RestoreError::Config(reason))
}

/// Checks that the restored state is consistent and contains all committed and unapplied entries.
pub(crate) fn restored(
    hard_state: &HardState,
    first: EntryId,
    entries: &[Entry],
    applied: Index,
) -> Result<(), RestoreError> {
    if first.index.0 > LIMIT || first.term.0 > LIMIT {
        return Err(RestoreError::Entries { index: first.index });
    }
    let last_index = consecutive(first, entries, Term(LIMIT))
        .map_err(|index| RestoreError::Entries { index })?;

    // A node that lacks committed entries could vote for a leader that lacks them too, and the
    // entries would be lost everywhere.
    if hard_state.commit > last_index {
        return Err(RestoreError::CommitBeyondLog { commit: hard_state.commit, last_index });
    }
    if applied < first.index || applied > last_index {
        return Err(RestoreError::AppliedOutsideLog { applied, first: first.index, last_index });
    }
    Ok(())
}

/// Validates a message received by node `id`.
pub(crate) fn message(message: &Message, id: NodeId) -> Result<(), StepError> {
    let malformed = |reason| Err(StepError::Malformed(reason));
    let Message { to, from, term, body } = message;
    if *to != id {
        return malformed("it is addressed to another node");
    }
    if from.is_none() {
        return malformed("it has no sender");
    }
    if term.0 > LIMIT {
        return malformed("its term is out of range");
    }

    // Forwarded requests have no term, because any current leader may handle them. A former leader
    // passes them on under the original sender's ID, and a transfer request has the transferee as
    // its sender. Either may be the receiving leader itself.
    let is_forwarded = match body {
        Body::Propose { .. } | Body::ReadIndex { .. } | Body::TransferLeader { .. } => true,
        Body::Append { .. }
        | Body::AppendResponse { .. }
        | Body::Heartbeat { .. }
        | Body::HeartbeatResponse { .. }
        | Body::Vote { .. }
        | Body::VoteResponse { .. }
        | Body::PreVote { .. }
        | Body::PreVoteResponse { .. }
        | Body::Snapshot(_)
        | Body::TimeoutNow
        | Body::Subscribe { .. }
        | Body::Feed { .. }
        | Body::ReadIndexResponse { .. } => false,
    };
    if *from == id && !is_forwarded {
        return malformed("its sender and receiver are the same node");
    }
    if *term == Term::ZERO && !is_forwarded {
        return malformed("it has no term");
    }

    match self::body(body, *term) {
        Some(reason) => malformed(reason),
        None => Ok(()),
    }
}

/// Returns the reason why a message body is invalid, if it is.
fn body(body: &Body, term: Term) -> Option<&'static str> {
    match body {
        Body::Append { prev_index, prev_term, entries, commit: _ }
        | Body::Feed { prev_index, prev_term, entries } => {
            let prev = EntryId { index: *prev_index, term: *prev_term };
            if prev_index.0 > LIMIT || *prev_term > term {
                return Some("its previous index or term is out of range");
            }

            // A leader has no entries from terms after its own. Accepting one would let this node
            // win elections that it should lose.
            if consecutive(prev, entries, term).is_err() {
                return Some("its entries are not consecutive, or from a later term");
            }
            None
        }
        Body::Snapshot(snapshot) => {
            let EntryId { index, term: entry_term } = snapshot.meta.id();
            let fits = index > Index::ZERO
                && index.0 <= LIMIT
                && entry_term > Term::ZERO
                && entry_term <= term;
            if fits { None } else { Some("its snapshot index or term is out of range") }
        }
        Body::Propose { entries } if entries.is_empty() => Some("it proposes nothing"),
        Body::Propose { entries }
            if entries.iter().any(|it| it.kind == EntryKind::ConfChangeV2) =>
        {
            Some("it proposes a membership change of more than one node")
        }
        Body::Subscribe { commit, .. } if commit.0 > LIMIT => Some("its index is out of range"),
        Body::Propose { .. }
        | Body::Subscribe { .. }
        | Body::AppendResponse { .. }
        | Body::Heartbeat { .. }
        | Body::HeartbeatResponse { .. }
        | Body::Vote { .. }
        | Body::VoteResponse { .. }
        | Body::PreVote { .. }
        | Body::PreVoteResponse { .. }
        | Body::TransferLeader { .. }
        | Body::TimeoutNow
        | Body::ReadIndex { .. }
        | Body::ReadIndexResponse { .. } => None,
    }
}

/// Checks that `entries` follow `prev` consecutively, with nondecreasing terms up to `max_term`.
/// Returns the last index, or the index of the first invalid entry as the error.
fn consecutive(prev: EntryId, entries: &[Entry], max_term: Term) -> Result<Index, Index> {
    let mut last = prev;
    for entry in entries {
        // A gap would shift all later entries to the wrong index. Check the limit first, so that
        // computing the next index cannot overflow.
        let follows = last.index.0 < LIMIT && entry.index == last.index.next();
        let in_order = entry.term >= last.term.max(Term(1)) && entry.term <= max_term;
        if !follows || !in_order {
            return Err(entry.index);
        }
        last = entry.id();
    }
    Ok(last.index)
}

#[cfg(test)]
mod tests;
