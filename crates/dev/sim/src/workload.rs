//! Generates client requests of all kinds over a few keys. Every written value is unique.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, Compare, DeleteRangeRequest, InternalRaftRequest,
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, Request as V2Request,
    RequestHeader, RequestOp, TxnRequest,
};
use quoin_api::membershippb::{
    ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest,
};
use quoin_api::mvccpb::KeyValue;
use quoin_node::LeaseCall;
use quoin_store::{MemberChange, V2Node};

use crate::plan::WorkloadPlan;
use crate::queue::Time;
use crate::rng::Rng;
use v2::V2Workload;

mod bulk;
pub(crate) mod v2;

/// Leases with at most this TTL must expire before a run finishes.
pub(crate) const SHORT_S: i64 = 5;

/// A client request.
#[derive(Clone, Debug)]
pub(crate) enum ClientRequest {
    /// A v3 request that goes through the Raft log. The member assigns its ID.
    Write(Box<InternalRaftRequest>),
    /// A v2 request that goes through the Raft log.
    V2(Box<V2Request>),
    /// A linearizable read.
    Read(RangeRequest),
    /// A linearizable member list.
    Members,
    /// A serializable read.
    SerializableRead(RangeRequest),
    /// A lease renewal or time-to-live request.
    Lease(LeaseCall),
    /// A membership change.
    Change(Box<MemberChange>),
}

/// Number of most recently granted leases that receive most of the renewals.
const KEPT_ALIVE: usize = 6;

/// Number of full-range reads in a large transaction, which is small to send but costly to serve.
const RANGES_MAX: usize = 12;

/// The state that a client has learned from its responses.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientKnowledge {
    pub(crate) revision: i64,
    pub(crate) pair: Option<KeyValue>,
    /// The last v2 key that the client saw.
    pub(crate) file: Option<V2Node>,
}

/// A generator of random client requests.
#[derive(Debug)]
pub(crate) struct Workload {
    rng: Rng,
    keys: Vec<Bytes>,
    written: u64,
    leases: Vec<i64>,
    /// Leases whose TTL is long enough for lease checkpoints.
    long_leases: Vec<i64>,
    v2: V2Workload,
    /// Whether the workload activates and deactivates alarms.
    has_alarms: bool,
    /// See [`WorkloadPlan::long_values`].
    long_values: u64,
    /// Probability, in thousandths, that a value is large and incompressible.
    large_values: u64,
    bulk_keys: u64,
    /// Whether the first request, which sets the cluster version, has been generated.
    started: bool,
}

impl Workload {
    pub(crate) fn new(mut rng: Rng, load: &WorkloadPlan) -> Self {
        let keys = (0..load.keys).map(|number| Bytes::from(format!("key/{number}"))).collect();
        Self {
            v2: V2Workload::new(rng.fork()),
            rng,
            keys,
            written: 0,
            leases: Vec::new(),
            long_leases: Vec::new(),
            has_alarms: load.alarms,
            long_values: load.long_values,
            large_values: load.large_values,
            bulk_keys: load.bulk_keys,
            started: false,
        }
    }

    /// Returns a client's next request.
    pub(crate) fn next(&mut self, knowledge: &ClientKnowledge, now: Time) -> ClientRequest {
        if !std::mem::replace(&mut self.started, true) {
            return cluster_version().into();
        }
        if self.bulk_keys > 0 && self.rng.chance(bulk::SHARE) {
            return self.bulk_request();
        }
        if self.rng.chance(200) {
            return ClientRequest::V2(Box::new(self.v2.next(knowledge.file.as_ref(), now)));
        }
        if self.rng.chance(if self.has_alarms { 120 } else { 30 }) {
            return self.cluster_request();
        }

        match self.rng.between(0, 99) {
            0..40 => self.put().into(),
            40..48 => self.delete().into(),
            48..63 => self.txn(knowledge).into(),
            63..66 => self.compaction(knowledge).into(),
            66..69 => self.grant().into(),
            69 if self.rng.chance(700) => self.revoke().into(),
            69 => self.version(),
            70..78 => self.renew(),
            78..93 => ClientRequest::Read(self.range(knowledge)),
            _ => ClientRequest::SerializableRead(self.range(knowledge)),
        }
    }

    /// Returns a member list or an alarm request. A member that lags or has no quorum must not
    /// serve these from its local state.
    fn cluster_request(&mut self) -> ClientRequest {
        let action = match self.rng.between(0, 9) {
            0 if self.has_alarms => AlarmAction::Activate,
            1..4 if self.has_alarms => AlarmAction::Deactivate,
            0..7 => return AlarmRequest::default().into(),
            _ => return ClientRequest::Members,
        };
        let alarm = AlarmType::Nospace.into();
        AlarmRequest { action: action.into(), member_id: self.rng.between(1, 2), alarm }.into()
    }

    /// Returns a put that cannot fail.
    pub(crate) fn plain_put(&mut self) -> ClientRequest {
        let put = PutRequest { lease: 0, ..self.put() };
        put.into()
    }

    /// Returns the keys that clients use.
    pub(crate) fn keys(&self) -> &[Bytes] {
        &self.keys
    }

    /// Returns a range request for all keys.
    pub(crate) fn everything() -> RangeRequest {
        let all = Bytes::from_static(b"\0");
        RangeRequest { key: all.clone(), range_end: all, ..RangeRequest::default() }
    }

    fn key(&mut self) -> Bytes {
        self.rng.pick(&self.keys).clone()
    }

    /// Returns a random `key` and `range_end`, usually for a single key.
    fn span(&mut self) -> (Bytes, Bytes) {
        let key = self.key();
        match self.rng.between(0, 9) {
            0 => (key, Bytes::from_static(b"\0")),
            1 => (key, Bytes::from_static(b"key0")),
            2 => {
                let end = self.key();
                (key, end)
            }
            _ => (key, Bytes::new()),
        }
    }

    fn put(&mut self) -> PutRequest {
        self.written += 1;
        // Make some values longer than a sector, so that their writes can be torn.
        let long = if self.bulk_keys > 0 { 700 } else { 3000 };
        let padding_max = if self.rng.chance(self.long_values) { long } else { 40 };
        let padding = self.rng.below(padding_max);
        let mut value = format!("{}{}", self.written, ".".repeat(padding)).into_bytes();

        // Such values can fill a WAL segment, which a checkpoint then links as a value file.
        if self.large_values > 0 && self.rng.chance(self.large_values) {
            value.push(b'.');
            let words = self.rng.between(500, 2000);
            value.extend((0..words).flat_map(|_| self.rng.seed().to_le_bytes()));
        }

        let attach = !self.leases.is_empty() && self.rng.chance(200);
        PutRequest {
            key: self.key(),
            value: Bytes::from(value),
            lease: if attach { *self.rng.pick(&self.leases) } else { 0 },
            prev_kv: self.rng.chance(300),
            ..PutRequest::default()
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = self.span();
        DeleteRangeRequest { key, range_end, prev_kv: self.rng.chance(500) }
    }

    fn range(&mut self, knowledge: &ClientKnowledge) -> RangeRequest {
        let (key, range_end) = self.span();
        let past = knowledge.revision > 1 && self.rng.chance(150);
        let revision = if past { self.near(knowledge.revision) } else { 0 };
        let limit = if self.rng.chance(200) { 2 } else { 0 };
        let count_only = self.rng.chance(100);
        RangeRequest { key, range_end, revision, limit, count_only, ..RangeRequest::default() }
    }

    /// Returns a random revision at or slightly before `revision`.
    fn near(&mut self, revision: i64) -> i64 {
        let back = i64::try_from(self.rng.between(0, 20)).expect("the value is small");
        (revision - back).max(1)
    }

    fn txn(&mut self, knowledge: &ClientKnowledge) -> TxnRequest {
        let key = self.key();
        let known = knowledge.pair.as_ref().filter(|_| self.rng.chance(700)).cloned();
        let compare = match known {
            Some(pair) => self.compare_with(&pair),
            None => compare(key.clone(), CompareTarget::Version, TargetUnion::Version(0)),
        };

        let key = compare.key.clone();
        let put = PutRequest { key: key.clone(), ..self.put() };
        let mut success = vec![Operation::RequestPut(put)];
        let range = Self::everything();
        if self.rng.chance(500) {
            let ranges = if self.rng.chance(100) { RANGES_MAX } else { 1 };
            success.extend(vec![Operation::RequestRange(range.clone()); ranges]);
        }

        let failure = if self.rng.chance(300) {
            Operation::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
        } else {
            Operation::RequestRange(range)
        };

        let operations = |list: Vec<Operation>| {
            list.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
        };
        TxnRequest {
            compare: vec![compare],
            success: operations(success),
            failure: operations(vec![failure]),
        }
    }

    fn compare_with(&mut self, pair: &KeyValue) -> Compare {
        let key = pair.key.clone();
        match self.rng.between(0, 3) {
            0 => compare(key, CompareTarget::Value, TargetUnion::Value(pair.value.clone())),
            1 => compare(key, CompareTarget::Version, TargetUnion::Version(pair.version)),
            2 => {
                let target = TargetUnion::CreateRevision(pair.create_revision);
                let mut compare = compare(key, CompareTarget::Create, target);
                compare.result = CompareResult::Greater.into();
                compare
            }
            _ => compare(key, CompareTarget::Mod, TargetUnion::ModRevision(pair.mod_revision)),
        }
    }

    fn compaction(&mut self, knowledge: &ClientKnowledge) -> CompactionRequest {
        CompactionRequest { revision: self.near(knowledge.revision), physical: false }
    }

    fn grant(&mut self) -> LeaseGrantRequest {
        let id = i64::try_from(self.rng.between(1, 1 << 40)).expect("the ID fits in 63 bits");
        self.leases.push(id);
        // Short leases expire during the run. The others live long enough for lease checkpoints.
        let ttl = *self.rng.pick(&[1, 2, 3, SHORT_S, 25, 40, 600]);
        if ttl > SHORT_S {
            self.long_leases.push(id);
        }
        LeaseGrantRequest { ttl, id }
    }

    /// Returns a renewal or time-to-live request for a recent or long-lived lease.
    fn renew(&mut self) -> ClientRequest {
        let new = self.leases.len().saturating_sub(KEPT_ALIVE);
        let some = if self.rng.chance(700) { &self.leases[new..] } else { &self.long_leases[..] };
        let id = if some.is_empty() { 7 } else { *self.rng.pick(some) };
        ClientRequest::Lease(if self.rng.chance(700) {
            LeaseCall::Renew(id)
        } else {
            LeaseCall::Time(id)
        })
    }

    /// Returns a request that enables or cancels a downgrade, or changes the cluster version.
    fn version(&mut self) -> ClientRequest {
        let ver = OLDER.to_owned();
        match self.rng.between(0, 3) {
            0 => DowngradeInfoSetRequest { enabled: true, ver }.into(),
            1 => ClusterVersionSetRequest { ver }.into(),
            2 => DowngradeInfoSetRequest { enabled: false, ver }.into(),
            _ => cluster_version().into(),
        }
    }

    /// Returns a revocation. The lease may never have been granted, or may already be revoked.
    fn revoke(&mut self) -> LeaseRevokeRequest {
        let id = if self.leases.is_empty() { 7 } else { *self.rng.pick(&self.leases) };
        LeaseRevokeRequest { id }
    }
}

/// Returns the unique number at the start of a workload value.
pub(crate) fn number_of(value: &[u8]) -> u64 {
    let digits = value.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0, |number, digit| number * 10 + u64::from(digit - b'0'))
}

/// The target version of simulated downgrades.
const OLDER: &str = "3.6.0";

/// Returns the request that sets the cluster version to 3.7.
fn cluster_version() -> ClusterVersionSetRequest {
    ClusterVersionSetRequest { ver: "3.7.0".to_owned() }
}

fn compare(key: Bytes, target: CompareTarget, union: TargetUnion) -> Compare {
    let result = CompareResult::Equal.into();
    Compare { result, target: target.into(), key, target_union: Some(union), ..Default::default() }
}

/// Encodes `request` as an entry payload with request ID `id`.
pub(crate) fn entry(request: &InternalRaftRequest, id: u64) -> Bytes {
    let header = Some(RequestHeader { id, ..RequestHeader::default() });
    Bytes::from(InternalRaftRequest { header, ..request.clone() }.encode_to_vec())
}

/// A request decoded from a log entry.
#[derive(Clone, Debug)]
pub(crate) enum LoggedRequest {
    /// A v3 request from a client or from the leader.
    V3(Box<InternalRaftRequest>),
    /// A v2 request.
    V2(Box<V2Request>),
}

impl LoggedRequest {
    /// Decodes an entry as members do: as a v3 request, falling back to v2.
    pub(crate) fn read(data: &Bytes) -> Result<Self, String> {
        if let Ok(request) = InternalRaftRequest::decode(data.clone()) {
            return Ok(Self::V3(Box::new(request)));
        }
        let request = V2Request::decode(data.clone());
        let request = request.map_err(|error| format!("an entry cannot be decoded: {error}"))?;
        Ok(Self::V2(Box::new(request)))
    }

    /// Returns the request ID.
    pub(crate) fn id(&self) -> u64 {
        match self {
            Self::V3(request) => request.header.as_ref().map_or(0, |header| header.id),
            Self::V2(request) => request.id,
        }
    }
}

macro_rules! writes {
    ($($request:ident => $field:ident,)+) => {
        $(impl From<$request> for ClientRequest {
            fn from(request: $request) -> Self {
                let empty = InternalRaftRequest::default();
                Self::Write(Box::new(InternalRaftRequest { $field: Some(request), ..empty }))
            }
        })+
    };
}

writes! {
    AlarmRequest => alarm,
    ClusterMemberAttrSetRequest => cluster_member_attr_set,
    ClusterVersionSetRequest => cluster_version_set,
    CompactionRequest => compaction,
    DeleteRangeRequest => delete_range,
    DowngradeInfoSetRequest => downgrade_info_set,
    LeaseGrantRequest => lease_grant,
    LeaseRevokeRequest => lease_revoke,
    PutRequest => put,
    TxnRequest => txn,
}
