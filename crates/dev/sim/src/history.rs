//! Checks client requests and responses for linearizability against the committed log.
//!
//! The log gives the order in which writes took effect, so no search is needed. The [`KvModel`]
//! executes each entry as soon as it is committed, and every response is compared with the model:
//!
//! - An acknowledged write is in the log exactly once, has the model's result, and follows every
//!   request that completed before the write was sent.
//! - A linearizable read returns a state at least as recent as any that a client had observed when
//!   the read was sent.
//! - A serializable read returns the state after some committed entry.
//! - A write with no response is in the log at most once, and a write rejected before it was
//!   proposed is not in the log. The log contains no request that was never sent.
//!
//! A request starts when it reaches a member and completes when the member responds. This is
//! stricter than using the times at the client.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::{RangeRequest, RangeResponse};
use quoin_api::raftpb::ConfChange;
use quoin_raft::EntryKind;
use quoin_store::EntryReply;

use crate::model::KvModel;
use crate::workload::LoggedRequest;

/// A description of a linearizability violation.
pub(crate) type HistoryViolation = String;

/// The client requests of a run, and the model that their responses are checked against.
#[derive(Debug)]
pub(crate) struct HistoryChecker {
    model: KvModel,
    writes: BTreeMap<u64, TrackedWrite>,
    reads: BTreeMap<u64, ObservedPoint>,
    /// The most recent state that any client has observed.
    known: ObservedPoint,
}

/// The highest log index and revision that any client has observed. A lower bound for later
/// requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ObservedPoint {
    index: usize,
    revision: i64,
}

#[derive(Debug)]
struct TrackedWrite {
    floor: ObservedPoint,
    rejected: bool,
    completed: bool,
    committed: Option<CommittedWrite>,
}

#[derive(Debug)]
struct CommittedWrite {
    index: usize,
    reply: Result<EntryReply, Error>,
}

/// The outcomes of writes that received no response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndeterminateWrites {
    pub(crate) committed: usize,
    pub(crate) lost: usize,
}

impl HistoryChecker {
    pub(crate) fn new() -> Self {
        Self {
            model: KvModel::new(),
            writes: BTreeMap::new(),
            reads: BTreeMap::new(),
            known: ObservedPoint::default(),
        }
    }

    /// Returns the model, which has executed the whole committed log.
    pub(crate) fn model(&self) -> &KvModel {
        &self.model
    }

    /// Records that a write reached a member, which proposes it with request ID `id`.
    pub(crate) fn write_started(&mut self, id: u64) -> Result<(), HistoryViolation> {
        let write =
            TrackedWrite { floor: self.known, rejected: false, completed: false, committed: None };
        match self.writes.insert(id, write) {
            None => Ok(()),
            Some(_) => Err(format!("request ID {id:x} was issued twice")),
        }
    }

    /// Executes the next committed entry on the model. Returns false if it is a client request that
    /// fails when applied.
    pub(crate) fn committed(
        &mut self,
        kind: EntryKind,
        data: &Bytes,
    ) -> Result<bool, HistoryViolation> {
        if kind != EntryKind::Normal {
            let change = ConfChange::decode(data.clone()).map_err(|error| error.to_string())?;
            self.model.change_members(&change);
            return Ok(true);
        }
        if data.is_empty() {
            self.model.skip();
            return Ok(true);
        }

        let call = LoggedRequest::read(data)?;
        let id = call.id();
        if let LoggedRequest::V3(request) = &call
            && id == 0
            && (request.lease_revoke.is_some() || request.lease_checkpoint.is_some())
        {
            // The leader proposes these itself. `check::leases` verifies that they are justified.
            self.model.execute(request).ok();
            return Ok(true);
        }

        let Some(write) = self.writes.get_mut(&id) else {
            return Err(format!("no client sent the committed request {id:x}: {call:?}"));
        };
        if write.rejected {
            return Err(format!("request {id:x} was rejected and then committed"));
        }
        if let Some(first) = &write.committed {
            return Err(format!("request {id:x} was committed again after entry {}", first.index));
        }

        let before = self.model.now().revision;
        let reply = match &call {
            LoggedRequest::V3(request) => self.model.execute(request),
            LoggedRequest::V2(request) => Ok(EntryReply::V2(self.model.execute_v2(request))),
        };
        let index = self.model.applied();
        if index <= write.floor.index || before < write.floor.revision {
            return Err(format!(
                "request {id:x} took effect at entry {index}, before a state observed \
                 before it was sent: {:?}",
                write.floor
            ));
        }

        let took_effect = reply.is_ok();
        write.committed = Some(CommittedWrite { index, reply });
        Ok(took_effect)
    }

    /// Checks a write's response against the committed log.
    pub(crate) fn write_completed(
        &mut self,
        id: u64,
        reply: &Result<EntryReply, Error>,
    ) -> Result<(), HistoryViolation> {
        let write = self.writes.get_mut(&id).ok_or("a response without a request")?;
        let Some(committed) = &write.committed else {
            return Err(format!("request {id:x} received a response but is not committed"));
        };
        if write.completed {
            return Err(format!("request {id:x} received two responses"));
        }
        if *reply != committed.reply {
            let expected = &committed.reply;
            return Err(format!("request {id:x} returned {reply:?}, expected {expected:?}"));
        }
        write.completed = true;
        let index = committed.index;
        self.learn(index);
        Ok(())
    }

    /// Records that a member rejected a write without proposing it, so it must never be committed.
    pub(crate) fn write_rejected(&mut self, id: u64) -> Result<(), HistoryViolation> {
        let write = self.writes.get_mut(&id).ok_or("a rejection without a request")?;
        if write.committed.is_some() {
            return Err(format!("request {id:x} is committed but was rejected"));
        }
        write.rejected = true;
        Ok(())
    }

    /// Records that a linearizable read reached a member.
    pub(crate) fn read_started(&mut self, read: u64) {
        self.reads.insert(read, self.known);
    }

    /// Checks a linearizable read that was served from the state after entry `index`.
    pub(crate) fn read_completed(
        &mut self,
        read: u64,
        index: usize,
        request: &RangeRequest,
        response: &Result<RangeResponse, Error>,
    ) -> Result<(), HistoryViolation> {
        let floor = self.reads.remove(&read).ok_or("a response without a read")?;
        self.check_range(index, request, response)?;
        self.check_freshness(index, floor)
    }

    /// Checks that the state after entry `index` is not older than `floor`, and records it as
    /// observed.
    fn check_freshness(
        &mut self,
        index: usize,
        floor: ObservedPoint,
    ) -> Result<(), HistoryViolation> {
        let shown = self.model.summary_at(index).revision;
        if shown < floor.revision {
            return Err(format!(
                "a read returns revision {shown} at entry {index}, but revision {} at \
                 entry {} was observed before it was sent",
                floor.revision, floor.index
            ));
        }
        self.learn(index);
        Ok(())
    }

    /// Checks a linearizable member list of length `members`, served from the state after entry
    /// `index`.
    pub(crate) fn member_list_completed(
        &mut self,
        read: u64,
        index: usize,
        members: usize,
    ) -> Result<(), HistoryViolation> {
        let floor = self.reads.remove(&read).ok_or("a response without a read")?;
        if index > self.model.applied() {
            return Err(format!("entry {index} was read before it was committed"));
        }
        let expected = self.model.summary_at(index).members;
        let known = self.model.summary_at(floor.index).members;
        let is_stale = index < floor.index && members != known;
        if members != expected || is_stale {
            return Err(format!(
                "{members} members were listed after entry {index}, expected {expected}; \
                 {known} were observed before the request was sent"
            ));
        }
        self.check_freshness(index, floor)
    }

    /// Checks a range response against the model's state after entry `index`. Returns true if the
    /// response is stale, which only a serializable read may be.
    pub(crate) fn check_range(
        &self,
        index: usize,
        request: &RangeRequest,
        response: &Result<RangeResponse, Error>,
    ) -> Result<bool, HistoryViolation> {
        if index > self.model.applied() {
            return Err(format!("entry {index} was read before it was committed"));
        }
        let expected = self.model.range(request, index);
        if *response != expected {
            return Err(format!(
                "{request:?} after entry {index} returned {response:?}, expected {expected:?}"
            ));
        }
        Ok(self.model.summary_at(index).revision < self.known.revision)
    }

    /// Counts the outcomes of writes that were neither acknowledged nor rejected.
    pub(crate) fn unknown(&self) -> IndeterminateWrites {
        let mut unknown = IndeterminateWrites::default();
        for write in self.writes.values().filter(|write| !write.completed && !write.rejected) {
            match write.committed {
                Some(_) => unknown.committed += 1,
                None => unknown.lost += 1,
            }
        }
        unknown
    }

    fn learn(&mut self, index: usize) {
        let revision = self.model.summary_at(index).revision;
        self.known.index = self.known.index.max(index);
        self.known.revision = self.known.revision.max(revision);
    }
}

#[cfg(test)]
mod tests;
