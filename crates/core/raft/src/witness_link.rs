//! A node's knowledge of the witness: its record, and how long its requests take.
//!
//! The witness may be much slower than the election timeout, so every wait for it is extended by
//! its measured latency.

use crate::types::{ConfChange, ConfChangeKind, EntryId, NodeId};
use crate::witness::{WitnessCall, WitnessPosition, WitnessRequest, WitnessResponse};

/// Decodes the payload of a membership change, whose format only the driver knows.
///
/// A change of the witness or of its record must decode as an update of [`NodeId::NONE`].
pub type ConfChangeDecoder = fn(&[u8]) -> Option<ConfChange>;

/// A node's state for one record.
#[derive(Clone, Debug)]
pub(crate) struct WitnessLink {
    own: NodeId,
    /// The name of the record.
    pub(crate) name: u64,
    decode: ConfChangeDecoder,
    /// The newest record that this node has seen, and its committed entry.
    pub(crate) seen: WitnessPosition,
    pub(crate) committed: EntryId,
    /// Whether this node has seen the record's tombstone.
    pub(crate) is_retired: bool,
    /// Ticks since this state was created.
    now: u64,
    next_probe_at: u64,
    /// The durations of the last read and of the last compare-and-swap.
    pub(crate) read_ticks: u32,
    write_ticks: u32,
}

impl WitnessLink {
    pub(crate) fn new(own: NodeId, name: u64, decode: ConfChangeDecoder) -> Self {
        Self {
            own,
            name,
            decode,
            seen: WitnessPosition::default(),
            committed: EntryId::default(),
            is_retired: false,
            now: 0,
            next_probe_at: 0,
            read_ticks: 0,
            write_ticks: 0,
        }
    }

    /// Advances the clock. Returns true if a probe is due, which is `pause_ticks` after the
    /// expected response to the previous one.
    pub(crate) fn tick(&mut self, pause_ticks: u32) -> bool {
        self.now += 1;
        let is_due = self.now >= self.next_probe_at;
        if is_due {
            self.next_probe_at = self.now + u64::from(pause_ticks) + u64::from(self.read_ticks);
        }
        is_due
    }

    pub(crate) fn request(
        &self,
        position: WitnessPosition,
        entry: EntryId,
        call: WitnessCall,
    ) -> WitnessRequest {
        WitnessRequest { name: self.name, from: self.own, sent_at: self.now, position, entry, call }
    }

    /// Remembers the record in `response` unless a newer one was seen, and the request's duration.
    /// A rejected write has only read the record.
    pub(crate) fn observe(&mut self, response: &WitnessResponse) {
        let WitnessResponse { request, accepted, record } = response;
        self.is_retired |= record.is_retired;
        if record.position >= self.seen {
            self.seen = record.position;
            self.committed = record.committed;
        }

        let took = u32::try_from(self.now.saturating_sub(request.sent_at)).unwrap_or(u32::MAX);
        if *accepted && request.call.is_write() {
            self.write_ticks = took;
        } else {
            self.read_ticks = took;
        }
    }

    /// Returns the ticks to allow for a compare-and-swap: its expected duration and half as much
    /// again. It consists of a read and a write.
    pub(crate) fn write_allowance(&self) -> u32 {
        let expected = self.read_ticks.saturating_mul(2).max(self.write_ticks);
        expected.saturating_add(expected / 2)
    }

    /// Returns the node that the membership change `data` takes out of the voters, or
    /// [`NodeId::NONE`].
    pub(crate) fn removed_by(&self, data: &[u8]) -> NodeId {
        let Some(change) = (self.decode)(data) else { return NodeId::NONE };
        match change.kind {
            ConfChangeKind::Remove | ConfChangeKind::AddLearner => change.node,
            ConfChangeKind::AddVoter | ConfChangeKind::Update => NodeId::NONE,
        }
    }

    /// Returns true if the membership change `data` may add a voter, or change the witness or its
    /// record. Either allows a quorum that is disjoint from any given half of the current voters.
    pub(crate) fn may_add_quorums(&self, data: &[u8]) -> bool {
        let Some(change) = (self.decode)(data) else { return true };
        match change.kind {
            ConfChangeKind::AddVoter => true,
            ConfChangeKind::Update => change.node.is_none(),
            ConfChangeKind::Remove | ConfChangeKind::AddLearner => false,
        }
    }
}
