//! A simple reference implementation of the store, against which members' states and responses are
//! checked.
//!
//! The model executes the committed log one entry at a time and keeps every revision of every key,
//! so the state after any entry can be queried. It supports only the requests that the workload
//! generates.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::Request as V2Request;
use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::compare::{CompareResult, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, CompactionResponse,
    Compare, DeleteRangeRequest, DeleteRangeResponse, InternalRaftRequest, LeaseCheckpointResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use quoin_api::mvccpb::KeyValue;
use quoin_api::raftpb::ConfChange;
use quoin_store::{EntryReply, V2Error, V2Outcome};

use members::{MembershipModel, MembershipOutcome};
use v2::V2Model;

pub(crate) mod members;
pub(crate) mod v2;

/// A summary of the externally visible state after an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ModelSummary {
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    pub(crate) leases: usize,
    pub(crate) members: usize,
}

/// A key and its new key-value pair, or `None` if the key was deleted.
pub(crate) type ModelChange = (Bytes, Option<KeyValue>);

/// The reference key space, with its full history.
#[derive(Debug)]
pub(crate) struct KvModel {
    /// The versions of each key by main revision. `None` is a tombstone.
    keys: BTreeMap<Bytes, BTreeMap<i64, Option<KeyValue>>>,
    /// The changes made by each main revision, in execution order.
    changes: BTreeMap<i64, Vec<ModelChange>>,
    leases: BTreeMap<i64, BTreeSet<Bytes>>,
    /// The summary after each entry, indexed by log index. Element 0 is the initial state.
    summaries: Vec<ModelSummary>,
    /// IDs of the members with an active `NOSPACE` alarm.
    alarms: BTreeSet<u64>,
    members: MembershipModel,
    v2: V2Model,
}

impl KvModel {
    pub(crate) fn new() -> Self {
        let start = ModelSummary { revision: 1, compacted: -1, leases: 0, members: 0 };
        Self {
            keys: BTreeMap::new(),
            changes: BTreeMap::new(),
            leases: BTreeMap::new(),
            summaries: vec![start],
            alarms: BTreeSet::new(),
            members: MembershipModel::default(),
            v2: V2Model::default(),
        }
    }

    /// Returns the index of the last entry that was executed.
    pub(crate) fn applied(&self) -> usize {
        self.summaries.len() - 1
    }

    /// Returns the state summary after entry `index`, which must have been executed.
    pub(crate) fn summary_at(&self, index: usize) -> ModelSummary {
        self.summaries[index]
    }

    pub(crate) fn now(&self) -> ModelSummary {
        self.summaries[self.applied()]
    }

    /// Returns the model of the v2 store.
    pub(crate) fn v2(&self) -> &V2Model {
        &self.v2
    }

    /// Executes a no-op entry, such as a new leader's empty entry.
    pub(crate) fn skip(&mut self) {
        self.summaries.push(self.now());
    }

    /// Returns the membership model.
    pub(crate) fn members(&self) -> &MembershipModel {
        &self.members
    }

    /// Executes a membership change entry.
    pub(crate) fn change_members(&mut self, change: &ConfChange) {
        self.skip();
        let last = self.applied();
        match self.members.change(change, last) {
            MembershipOutcome::Added(seat) => {
                self.summaries[last].members += 1;
                self.v2.member_added(seat.files, last);
            }
            MembershipOutcome::Promoted => self.v2.member_promoted(last),
            MembershipOutcome::Removed(seat) => {
                self.summaries[last].members -= 1;
                self.v2.member_removed(seat.files, last);
            }
            MembershipOutcome::Rejected => {}
        }
    }

    /// Executes the next entry, a v2 request, and returns the expected response.
    pub(crate) fn execute_v2(&mut self, request: &V2Request) -> Result<V2Outcome, V2Error> {
        self.skip();
        self.v2.execute(request, self.applied())
    }

    /// Executes the next entry and returns the expected response.
    pub(crate) fn execute(&mut self, request: &InternalRaftRequest) -> Result<EntryReply, Error> {
        // Every transaction in the workload contains a put.
        let grows = request.put.is_some() || request.txn.is_some() || request.lease_grant.is_some();
        if grows && !self.alarms.is_empty() {
            self.skip();
            return Err(Error::NoSpace);
        }

        let mut next = self.now();
        let reply = if let Some(put) = &request.put {
            self.check_put(put).map(|()| {
                next.revision += 1;
                EntryReply::Put(self.put(put, next.revision))
            })
        } else if let Some(delete) = &request.delete_range {
            let mut response = self.delete_range(delete, next.revision + 1);
            next.revision += i64::from(response.deleted > 0);
            response.header = header(next.revision);
            Ok(EntryReply::DeleteRange(response))
        } else if let Some(txn) = &request.txn {
            self.txn(txn, &mut next.revision).map(EntryReply::Txn)
        } else if let Some(CompactionRequest { revision, .. }) = request.compaction {
            self.check_compaction(revision).map(|()| {
                next.compacted = revision;
                EntryReply::Compaction(CompactionResponse { header: header(next.revision) })
            })
        } else if let Some(grant) = request.lease_grant {
            self.grant(grant, next.revision)
        } else if let Some(revoke) = request.lease_revoke {
            self.revoke(revoke.id, &mut next.revision)
        } else if request.lease_checkpoint.is_some() {
            let header = header(next.revision);
            Ok(EntryReply::LeaseCheckpoint(LeaseCheckpointResponse { header }))
        } else if let Some(alarm) = &request.alarm {
            Ok(EntryReply::Alarm(self.alarm(alarm, next.revision)))
        } else if request.cluster_version_set.is_some() {
            self.v2.version_set(self.applied() + 1);
            Ok(EntryReply::None)
        } else if request.downgrade_info_set.is_some() {
            Ok(EntryReply::None)
        } else {
            unreachable!("the workload makes no such request: {request:?}")
        };

        next.leases = self.leases.len();
        self.summaries.push(next);
        reply
    }

    /// Returns the expected response to a range request served after entry `index`.
    pub(crate) fn range(
        &self,
        request: &RangeRequest,
        index: usize,
    ) -> Result<RangeResponse, Error> {
        let ModelSummary { revision, compacted, .. } = self.summary_at(index);
        self.range_at(request, revision, compacted)
    }

    fn range_at(
        &self,
        request: &RangeRequest,
        revision: i64,
        compacted: i64,
    ) -> Result<RangeResponse, Error> {
        let at = if request.revision > 0 { request.revision } else { revision };
        if at > revision {
            return Err(Error::FutureRevision);
        }
        if at < compacted {
            return Err(Error::Compacted);
        }
        let mut kvs = self.live(&request.key, &request.range_end, at);
        let count = number(kvs.len());
        let limit = usize::try_from(request.limit).unwrap_or(0);
        let more = limit > 0 && kvs.len() > limit && !request.count_only;
        if more {
            kvs.truncate(limit);
        }
        if request.count_only {
            kvs.clear();
        }
        Ok(RangeResponse { header: header(revision), kvs, more, count })
    }

    /// Returns the number of live keys after entry `index`.
    pub(crate) fn live_keys(&self, index: usize) -> usize {
        self.live(b"\0", b"\0", self.summary_at(index).revision).len()
    }

    /// Returns the changes with revisions greater than `after` and at most `last`.
    pub(crate) fn changes(
        &self,
        after: i64,
        last: i64,
    ) -> impl Iterator<Item = (i64, &ModelChange)> + '_ {
        let later = self.changes.range(after + 1..);
        let revisions = later.take_while(move |(revision, _)| **revision <= last);
        revisions.flat_map(|(revision, changes)| changes.iter().map(|change| (*revision, change)))
    }

    /// Returns the key-value pairs in a range that are visible at revision `at`, sorted by key.
    fn live(&self, key: &[u8], end: &[u8], at: i64) -> Vec<KeyValue> {
        let selected = |candidate: &Bytes| match end {
            b"" => candidate == key,
            b"\0" => **candidate >= *key,
            _ => **candidate >= *key && **candidate < *end,
        };
        let states = self.keys.iter().filter(|(candidate, _)| selected(candidate));
        states.filter_map(|(_, states)| newest(states, at).cloned()).collect()
    }

    fn current(&self, key: &[u8]) -> Option<&KeyValue> {
        self.keys.get(key).and_then(|states| newest(states, i64::MAX))
    }

    fn check_put(&self, put: &PutRequest) -> Result<(), Error> {
        let attachable = put.lease == 0 || self.leases.contains_key(&put.lease);
        if attachable { Ok(()) } else { Err(Error::LeaseNotFound) }
    }

    fn put(&mut self, put: &PutRequest, revision: i64) -> PutResponse {
        let previous = self.current(&put.key).cloned();
        let (create_revision, version) =
            previous.as_ref().map_or((revision, 1), |old| (old.create_revision, old.version + 1));
        let pair = KeyValue {
            key: put.key.clone(),
            value: put.value.clone(),
            create_revision,
            mod_revision: revision,
            version,
            lease: put.lease,
        };
        if let Some(previous) = &previous {
            self.detach(previous);
        }
        if let Some(keys) = self.leases.get_mut(&put.lease) {
            keys.insert(put.key.clone());
        }
        self.change(revision, put.key.clone(), Some(pair));
        PutResponse { header: header(revision), prev_kv: previous.filter(|_| put.prev_kv) }
    }

    fn change(&mut self, revision: i64, key: Bytes, pair: Option<KeyValue>) {
        self.keys.entry(key.clone()).or_default().insert(revision, pair.clone());
        self.changes.entry(revision).or_default().push((key, pair));
    }

    fn detach(&mut self, pair: &KeyValue) {
        if let Some(keys) = self.leases.get_mut(&pair.lease) {
            keys.remove(&pair.key);
        }
    }

    /// Deletes a range at `revision`. The caller fills in the response header.
    fn delete_range(&mut self, delete: &DeleteRangeRequest, revision: i64) -> DeleteRangeResponse {
        let victims = self.live(&delete.key, &delete.range_end, i64::MAX);
        for pair in &victims {
            self.detach(pair);
            self.change(revision, pair.key.clone(), None);
        }
        let deleted = number(victims.len());
        let prev_kvs = if delete.prev_kv { victims } else { Vec::new() };
        DeleteRangeResponse { header: None, deleted, prev_kvs }
    }

    fn txn(&mut self, txn: &TxnRequest, revision: &mut i64) -> Result<TxnResponse, Error> {
        let succeeded = txn.compare.iter().all(|compare| self.compare_succeeds(compare));
        let operations = if succeeded { &txn.success } else { &txn.failure };
        for operation in operations {
            if let Some(Operation::RequestPut(put)) = &operation.request {
                self.check_put(put)?;
            }
        }

        let before = *revision;
        let compacted = self.now().compacted;
        let mut responses = Vec::new();
        for operation in operations {
            let response = match &operation.request {
                Some(Operation::RequestPut(put)) => {
                    *revision = before + 1;
                    Response::ResponsePut(self.put(put, before + 1))
                }
                Some(Operation::RequestDeleteRange(delete)) => {
                    let mut response = self.delete_range(delete, before + 1);
                    if response.deleted > 0 {
                        *revision = before + 1;
                    }
                    response.header = header(*revision);
                    Response::ResponseDeleteRange(response)
                }
                Some(Operation::RequestRange(range)) => {
                    Response::ResponseRange(self.range_at(range, *revision, compacted)?)
                }
                Some(Operation::RequestTxn(_)) | None => {
                    unreachable!("the workload nests no transactions")
                }
            };
            responses.push(ResponseOp { response: Some(response) });
        }
        Ok(TxnResponse { header: header(*revision), succeeded, responses })
    }

    fn compare_succeeds(&self, compare: &Compare) -> bool {
        let current = self.current(&compare.key);
        let ordering = match &compare.target_union {
            Some(TargetUnion::Version(version)) => {
                current.map_or(0, |pair| pair.version).cmp(version)
            }
            Some(TargetUnion::ModRevision(revision)) => {
                current.map_or(0, |pair| pair.mod_revision).cmp(revision)
            }
            Some(TargetUnion::CreateRevision(revision)) => {
                current.map_or(0, |pair| pair.create_revision).cmp(revision)
            }
            Some(TargetUnion::Value(value)) => match current {
                Some(pair) => pair.value.cmp(value),
                None => return false,
            },
            Some(TargetUnion::Lease(_)) | None => {
                unreachable!("the workload compares no leases")
            }
        };

        match CompareResult::try_from(compare.result) {
            Ok(CompareResult::Equal) => ordering == Ordering::Equal,
            Ok(CompareResult::NotEqual) => ordering != Ordering::Equal,
            Ok(CompareResult::Greater) => ordering == Ordering::Greater,
            Ok(CompareResult::Less) => ordering == Ordering::Less,
            Err(_) => unreachable!("the workload uses only valid comparison operators"),
        }
    }

    fn check_compaction(&self, revision: i64) -> Result<(), Error> {
        let ModelSummary { revision: newest, compacted, .. } = self.now();
        match revision {
            _ if revision <= compacted => Err(Error::Compacted),
            _ if revision > newest => Err(Error::FutureRevision),
            _ => Ok(()),
        }
    }

    fn alarm(&mut self, request: &AlarmRequest, revision: i64) -> AlarmResponse {
        let id = request.member_id;
        let about: Vec<u64> = match request.action() {
            AlarmAction::Get => self.alarms.iter().copied().collect(),
            AlarmAction::Activate => {
                self.alarms.insert(id);
                vec![id]
            }
            AlarmAction::Deactivate => self.alarms.take(&id).into_iter().collect(),
        };
        let alarm = AlarmType::Nospace.into();
        let alarms = about.into_iter().map(|member_id| AlarmMember { member_id, alarm });
        AlarmResponse { header: header(revision), alarms: alarms.collect() }
    }

    fn grant(&mut self, grant: LeaseGrantRequest, revision: i64) -> Result<EntryReply, Error> {
        let LeaseGrantRequest { ttl, id } = grant;
        if self.leases.contains_key(&id) {
            return Err(Error::LeaseExists);
        }
        self.leases.insert(id, BTreeSet::new());
        let error = String::new();
        Ok(EntryReply::LeaseGrant(LeaseGrantResponse { header: header(revision), id, ttl, error }))
    }

    fn revoke(&mut self, id: i64, revision: &mut i64) -> Result<EntryReply, Error> {
        let keys = self.leases.remove(&id).ok_or(Error::LeaseNotFound)?;
        if !keys.is_empty() {
            *revision += 1;
        }
        for key in keys {
            self.change(*revision, key, None);
        }
        Ok(EntryReply::LeaseRevoke(LeaseRevokeResponse { header: header(*revision) }))
    }
}

fn newest(states: &BTreeMap<i64, Option<KeyValue>>, at: i64) -> Option<&KeyValue> {
    states.range(..=at).next_back().and_then(|(_, state)| state.as_ref())
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

fn number(len: usize) -> i64 {
    i64::try_from(len).expect("a run has fewer keys than 2^63")
}
