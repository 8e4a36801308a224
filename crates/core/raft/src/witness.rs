//! The witness's record, and the requests that it accepts.
//!
//! - The *witness* is a store outside the cluster that lets one half, and never both, act as a
//!   quorum.
//! - A *half* is exactly half of an even number of voters. It intersects every majority.
//! - A *grant* lets one half commit without the other voters, until a *release* removes it.
//!
//! `docs/internals/witness.md` specifies the protocol. `tiebreak` has a candidate's side, and
//! `leader::witness_grants` the leader's.
//!
//! Invariant: the half in the record, or a majority if there is no grant, has every committed
//! entry.

use crate::types::{EntryId, NodeId, Term};

/// Everything that a witness stores for one cluster. The default is a new record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WitnessRecord {
    /// The position of the last accepted request.
    pub position: WitnessPosition,
    /// The sender of that request.
    pub vote: NodeId,
    /// The half that may commit without a majority.
    pub grant: Option<Grant>,
    /// An entry that is committed. A candidate without it was restored from an old copy.
    pub committed: EntryId,
    /// Whether this is a tombstone: a member was forced into a new cluster, so no half of the old
    /// one may continue.
    pub is_retired: bool,
}

/// Orders the requests that change a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WitnessPosition {
    /// The sender's term, or for a pre-vote the next one.
    pub term: Term,
    /// Counts a leader's requests from 1. Zero for any other request.
    pub serial: u64,
}

/// The permission for the leader of `term` to use `half` as a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The leader's term.
    pub term: Term,
    /// The half, which includes the leader.
    pub half: Vec<NodeId>,
}

/// A request to the witness. It may be lost, delayed or repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WitnessRequest {
    /// The name of the record.
    pub name: u64,
    /// The sender.
    pub from: NodeId,
    /// The sender's clock, in ticks.
    pub sent_at: u64,
    /// The position that the record has if it stores this request.
    pub position: WitnessPosition,
    /// The sender's last entry if it is a candidate, and its last committed one if it is the
    /// leader.
    pub entry: EntryId,
    /// The operation.
    pub call: WitnessCall,
}

/// The operation of a [`WitnessRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WitnessCall {
    /// Reads the record.
    Probe,
    /// Asks whether the sender's term is still the latest, to confirm this read round.
    Confirm(u64),
    /// Asks whether a vote would be accepted.
    PreVote(Candidacy),
    /// Asks for the witness's vote.
    Vote(Candidacy),
    /// Lets the sender use this half as a quorum.
    Grant(Vec<NodeId>),
    /// Removes the grant, because a majority has every committed entry.
    Release,
}

/// A candidate's evidence that it has every committed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidacy {
    /// The voters that voted for the candidate, including itself.
    pub half: Vec<NodeId>,
    /// The newest record that the candidate has seen. An older one was rolled back.
    pub seen: WitnessPosition,
}

/// The outcome of a request for which the record exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WitnessResponse {
    /// The request.
    pub request: WitnessRequest,
    /// Whether the record accepted the request.
    pub accepted: bool,
    /// The record after the request.
    pub record: WitnessRecord,
}

impl WitnessRecord {
    /// Returns the record that rejects every request. It replaces a cluster's record when a member
    /// is forced into a new cluster, so that no half of the old one can continue.
    #[must_use]
    pub fn tombstone() -> Self {
        Self { is_retired: true, ..Self::default() }
    }

    /// Evaluates `request`. If the response has a different record, the driver may deliver it only
    /// after it has durably replaced this one by compare-and-swap.
    #[must_use]
    pub fn respond(&self, request: WitnessRequest) -> WitnessResponse {
        let accepted = self.accepts(&request);
        let record = if accepted { self.after(&request) } else { self.clone() };
        debug_assert!(record.position >= self.position, "a record's position never decreases");
        WitnessResponse { request, accepted, record }
    }

    /// Returns whether the witness accepts `request`. It confirms a read unless it has seen a later
    /// term, and changes the quorum (`Grant`, `Release`) only for a newer request than its last.
    fn accepts(&self, request: &WitnessRequest) -> bool {
        if self.is_retired {
            return false;
        }

        match &request.call {
            WitnessCall::Probe => true,
            WitnessCall::Confirm(_) => self.position.term <= request.position.term,
            WitnessCall::PreVote(candidacy) | WitnessCall::Vote(candidacy) => {
                self.may_vote(request, candidacy)
            }
            WitnessCall::Grant(_) | WitnessCall::Release => request.position > self.position,
        }
    }

    /// Returns the record that results from accepting `request`.
    fn after(&self, request: &WitnessRequest) -> Self {
        let WitnessRequest { from: vote, position, entry: committed, .. } = *request;
        let with_grant = |grant| Self { position, vote, grant, committed, is_retired: false };

        match &request.call {
            WitnessCall::Probe | WitnessCall::Confirm(_) | WitnessCall::PreVote(_) => self.clone(),
            // A repeated vote must not move the position back.
            WitnessCall::Vote(_) if position <= self.position => self.clone(),
            // The grant stays: the new leader's half may not have the committed entries yet.
            WitnessCall::Vote(_) => Self { position, vote, ..self.clone() },
            WitnessCall::Grant(half) => {
                with_grant(Some(Grant { term: position.term, half: half.clone() }))
            }
            WitnessCall::Release => with_grant(None),
        }
    }

    /// Returns true if the witness may cast the deciding vote for a candidate with the votes of a
    /// half.
    ///
    /// It votes once per term, only for a candidate with every committed entry, and not if the
    /// candidate has seen a newer record.
    fn may_vote(&self, request: &WitnessRequest, candidacy: &Candidacy) -> bool {
        let own_term = self.position.term;
        let asked_term = request.position.term;
        let is_free =
            own_term < asked_term || (own_term == asked_term && self.vote == request.from);

        // Entries that were committed under a grant are only on its half and on later leaders.
        let is_complete = self.grant.as_ref().is_none_or(|grant| {
            request.entry.term > grant.term
                || grant.half.iter().any(|node| candidacy.half.contains(node))
        });

        let last = request.entry;
        let committed = self.committed;
        let is_current = (last.term, last.index) >= (committed.term, committed.index);

        let is_rolled_back = self.position < candidacy.seen;
        is_free && is_complete && is_current && !is_rolled_back
    }
}

impl WitnessCall {
    /// Returns true if the call changes the record when it is accepted.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Self::Vote(_) | Self::Grant(_) | Self::Release => true,
            Self::Probe | Self::Confirm(_) | Self::PreVote(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::WitnessCall::{PreVote, Release, Vote};
    use super::*;
    use crate::types::Index;

    /// Sends a request. The arrays are the term and serial, and the entry's term and index.
    fn ask(
        record: &mut WitnessRecord,
        from: u64,
        [term, serial]: [u64; 2],
        entry: [u64; 2],
        call: WitnessCall,
    ) -> bool {
        let position = WitnessPosition { term: Term(term), serial };
        let entry = EntryId { term: Term(entry[0]), index: Index(entry[1]) };
        let request =
            WitnessRequest { name: 1, from: NodeId(from), sent_at: 0, position, entry, call };
        let response = record.respond(request);
        assert!(response.accepted || response.record == *record);
        *record = response.record;
        response.accepted
    }

    fn half(nodes: &[u64]) -> Candidacy {
        let half = nodes.iter().copied().map(NodeId).collect();
        Candidacy { half, seen: WitnessPosition::default() }
    }

    fn grant(nodes: &[u64]) -> WitnessCall {
        WitnessCall::Grant(half(nodes).half)
    }

    #[test]
    fn one_vote_per_term() {
        let record = &mut WitnessRecord::default();
        assert!(ask(record, 2, [3, 0], [2, 5], PreVote(half(&[2]))));
        assert!(ask(record, 1, [3, 0], [2, 5], Vote(half(&[1]))));
        assert!(ask(record, 1, [3, 0], [2, 5], Vote(half(&[1]))));
        assert!(!ask(record, 2, [3, 0], [2, 5], Vote(half(&[2]))));
        assert!(!ask(record, 2, [2, 9], [2, 5], grant(&[2])));
    }

    #[test]
    fn excluded_half_needs_an_entry_of_a_later_term() {
        let record = &mut WitnessRecord::default();
        assert!(ask(record, 1, [2, 1], [2, 5], grant(&[1, 2])));
        assert!(!ask(record, 3, [3, 0], [2, 9], Vote(half(&[3, 4]))));
        assert!(ask(record, 3, [3, 0], [2, 9], Vote(half(&[2, 3]))));
        assert!(!ask(record, 3, [4, 0], [2, 9], Vote(half(&[3, 4]))));
        assert!(ask(record, 3, [4, 0], [3, 10], Vote(half(&[3, 4]))));
    }

    #[test]
    fn late_requests_are_rejected() {
        let record = &mut WitnessRecord::default();
        assert!(ask(record, 1, [2, 3], [2, 5], grant(&[1])));
        assert!(!ask(record, 1, [2, 2], [2, 5], Release));
        assert!(ask(record, 1, [2, 0], [2, 5], Vote(half(&[1]))));
        assert_eq!(record.position.serial, 3);
        assert!(ask(record, 1, [2, 4], [2, 5], Release));
        assert!(ask(record, 2, [3, 0], [2, 5], Vote(half(&[2]))));
    }

    #[test]
    fn rolled_back_record_does_not_vote() {
        let seen = WitnessPosition { term: Term(2), serial: 1 };
        let call = Vote(Candidacy { seen, ..half(&[2]) });
        assert!(!ask(&mut WitnessRecord::default(), 2, [3, 0], [2, 5], call));
    }

    #[test]
    fn rolled_back_member_gets_no_vote() {
        let record = &mut WitnessRecord::default();
        assert!(ask(record, 1, [2, 1], [2, 5], Release));
        assert!(!ask(record, 2, [3, 0], [2, 4], Vote(half(&[2]))));
        assert!(ask(record, 1, [3, 0], [2, 9], Vote(half(&[1]))));
        assert!(ask(record, 2, [4, 0], [2, 5], Vote(half(&[2]))));
    }
}
