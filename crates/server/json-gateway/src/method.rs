//! Which path is which call.
//!
//! A service that is served over gRPC needs no more than its rows here.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MessageDescriptor};
use quoin_api::SERVICES;

/// What all paths begin with.
const PREFIX: &[u8] = b"/v3/";

const KV: &str = "etcdserverpb.KV";
const WATCH: &str = "etcdserverpb.Watch";
const LEASE: &str = "etcdserverpb.Lease";
const CLUSTER: &str = "etcdserverpb.Cluster";
const MAINTENANCE: &str = "etcdserverpb.Maintenance";
const AUTH: &str = "etcdserverpb.Auth";
const LOCK: &str = "v3lockpb.Lock";
const ELECTION: &str = "v3electionpb.Election";

/// The rest of the path, the service and its method.
const ROUTES: [(&str, &str, &str); 51] = [
    ("kv/range", KV, "Range"),
    ("kv/put", KV, "Put"),
    ("kv/deleterange", KV, "DeleteRange"),
    ("kv/txn", KV, "Txn"),
    ("kv/compaction", KV, "Compact"),
    ("watch", WATCH, "Watch"),
    ("lease/grant", LEASE, "LeaseGrant"),
    ("lease/revoke", LEASE, "LeaseRevoke"),
    ("kv/lease/revoke", LEASE, "LeaseRevoke"),
    ("lease/keepalive", LEASE, "LeaseKeepAlive"),
    ("lease/timetolive", LEASE, "LeaseTimeToLive"),
    ("kv/lease/timetolive", LEASE, "LeaseTimeToLive"),
    ("lease/leases", LEASE, "LeaseLeases"),
    ("kv/lease/leases", LEASE, "LeaseLeases"),
    ("cluster/member/add", CLUSTER, "MemberAdd"),
    ("cluster/member/remove", CLUSTER, "MemberRemove"),
    ("cluster/member/update", CLUSTER, "MemberUpdate"),
    ("cluster/member/list", CLUSTER, "MemberList"),
    ("cluster/member/promote", CLUSTER, "MemberPromote"),
    ("maintenance/alarm", MAINTENANCE, "Alarm"),
    ("maintenance/status", MAINTENANCE, "Status"),
    ("maintenance/defragment", MAINTENANCE, "Defragment"),
    ("maintenance/hash", MAINTENANCE, "Hash"),
    ("maintenance/hashkv", MAINTENANCE, "HashKV"),
    ("maintenance/snapshot", MAINTENANCE, "Snapshot"),
    ("maintenance/transfer-leadership", MAINTENANCE, "MoveLeader"),
    ("maintenance/downgrade", MAINTENANCE, "Downgrade"),
    ("auth/enable", AUTH, "AuthEnable"),
    ("auth/disable", AUTH, "AuthDisable"),
    ("auth/status", AUTH, "AuthStatus"),
    ("auth/authenticate", AUTH, "Authenticate"),
    ("auth/user/add", AUTH, "UserAdd"),
    ("auth/user/get", AUTH, "UserGet"),
    ("auth/user/list", AUTH, "UserList"),
    ("auth/user/delete", AUTH, "UserDelete"),
    ("auth/user/changepw", AUTH, "UserChangePassword"),
    ("auth/user/grant", AUTH, "UserGrantRole"),
    ("auth/user/revoke", AUTH, "UserRevokeRole"),
    ("auth/role/add", AUTH, "RoleAdd"),
    ("auth/role/get", AUTH, "RoleGet"),
    ("auth/role/list", AUTH, "RoleList"),
    ("auth/role/delete", AUTH, "RoleDelete"),
    ("auth/role/grant", AUTH, "RoleGrantPermission"),
    ("auth/role/revoke", AUTH, "RoleRevokePermission"),
    ("lock/lock", LOCK, "Lock"),
    ("lock/unlock", LOCK, "Unlock"),
    ("election/campaign", ELECTION, "Campaign"),
    ("election/proclaim", ELECTION, "Proclaim"),
    ("election/leader", ELECTION, "Leader"),
    ("election/observe", ELECTION, "Observe"),
    ("election/resign", ELECTION, "Resign"),
];

/// Who may send more than one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// Nobody.
    Unary,
    /// The server.
    ServerStream,
    /// Both.
    BidiStream,
}

/// A call that has a path.
#[derive(Debug)]
pub struct Method {
    grpc_path: String,
    flow: Flow,
    pub(crate) request: MessageDescriptor,
    pub(crate) response: MessageDescriptor,
}

static METHODS: LazyLock<BTreeMap<&'static str, Method>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(SERVICES).expect("the generator writes what can be read");
    let methods = ROUTES.iter().filter_map(|&(path, service, name)| {
        let service = pool.get_service_by_name(service)?;
        let method = service.methods().find(|method| method.name() == name)?;
        let flow = match (method.is_client_streaming(), method.is_server_streaming()) {
            (true, _) => Flow::BidiStream,
            (false, true) => Flow::ServerStream,
            (false, false) => Flow::Unary,
        };
        let grpc_path = format!("/{}/{name}", service.full_name());
        Some((path, Method { grpc_path, flow, request: method.input(), response: method.output() }))
    });
    methods.collect()
});

impl Method {
    /// Returns the call at a path that is decoded and clean.
    pub fn at(path: &[u8]) -> Option<&'static Self> {
        let path = std::str::from_utf8(path.strip_prefix(PREFIX)?).ok()?;
        METHODS.get(path)
    }

    /// Every path, and the call there.
    pub fn all() -> impl Iterator<Item = (String, &'static Self)> {
        METHODS.iter().map(|(path, method)| (format!("/v3/{path}"), method))
    }

    /// Returns the path that the call has in gRPC.
    pub fn grpc_path(&self) -> &str {
        &self.grpc_path
    }

    /// Returns who may send more than one message.
    pub fn flow(&self) -> Flow {
        self.flow
    }
}
