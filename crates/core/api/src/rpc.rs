//! The table of all RPCs, with every fact that the server, the gateways and the client need.
//!
//! To add an RPC, declare it in `proto/`, run `cargo xtask codegen`, and add a row here. Every
//! column is mandatory, and the compiler then asks for its handler in `quoin_grpc::methods`.
//!
//! This module is internal to quoin: a release may add variants to [`Rpc`].

use crate::etcdserverpb::request_op::Request;
use crate::raftpb;

/// The message of the `Unavailable` status with which a withdrawn member rejects an RPC. It is the
/// only text after which clientv3 repeats a write at another endpoint.
pub const WITHDRAWN_MESSAGE: &str = "there is no connection available";

/// The directions in which an RPC carries more than one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Streaming {
    /// One request and one response.
    Unary,
    /// One request and a stream of responses.
    Server,
    /// A stream in each direction.
    Bidi,
}

/// The caller that an RPC requires while authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    /// Any caller, including an anonymous one.
    Anyone,
    /// Any authenticated user.
    User,
    /// A user with the `root` role.
    Root,
    /// Depends on the request, so the handler or apply checks it.
    PerRequest,
}

/// The consequence of executing a request twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idempotence {
    /// The RPC changes no state.
    Read,
    /// The RPC changes state, but a duplicate is harmless. For example, a lease has at most one
    /// key per lock or election.
    Idempotent,
    /// A duplicate may change the state again.
    Write,
}

/// The weakest membership status with which a member serves an RPC, as in etcd.
enum ServedBy {
    Learner,
    Voter,
}

/// The point during startup from which a member serves an RPC.
enum ServedFrom {
    /// Also before the member has found a leader.
    Early,
    Ready,
}

/// The places that record an RPC, under its service and method name.
enum RecordedIn {
    Both,
    Audit,
    Metrics,
}

struct Row {
    service: &'static str,
    name: &'static str,
    path: &'static str,
    streaming: Streaming,
    privilege: Privilege,
    idempotence: Idempotence,
    served_by: ServedBy,
    served_from: ServedFrom,
    recorded_in: RecordedIn,
    http_routes: &'static [&'static str],
}

macro_rules! rpcs {
    ($($service:literal {$(
        $rpc:ident $name:literal $streaming:ident $privilege:ident $idempotence:ident
        $served_by:ident $served_from:ident $recorded_in:ident [$($route:literal),*];
    )+})+) => {
        /// A gRPC method that a member serves.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Rpc {
            $($(#[doc = concat!("`", $service, "/", $name, "`")] $rpc,)+)+
        }

        const ROWS: &[Row] = &[$($(Row {
            service: $service,
            name: $name,
            path: concat!("/", $service, "/", $name),
            streaming: Streaming::$streaming,
            privilege: Privilege::$privilege,
            idempotence: Idempotence::$idempotence,
            served_by: ServedBy::$served_by,
            served_from: ServedFrom::$served_from,
            recorded_in: RecordedIn::$recorded_in,
            http_routes: &[$(concat!("/v3/", $route)),*],
        },)+)+];

        impl Rpc {
            /// All RPCs, ordered by discriminant.
            pub const ALL: [Self; ROWS.len()] = [$($(Self::$rpc,)+)+];

            /// Returns the RPC with this gRPC path.
            pub fn from_path(path: &str) -> Option<Self> {
                match path {
                    $($(concat!("/", $service, "/", $name) => Some(Self::$rpc),)+)+
                    _ => None,
                }
            }
        }
    };
}

// Columns: variant, method name, `Streaming`, `Privilege`, `Idempotence`, `ServedBy`, `ServedFrom`,
// `RecordedIn`, JSON gateway routes below `/v3/`.
rpcs! {
    "etcdserverpb.KV" {
        Range "Range" Unary PerRequest Read Learner Ready Both ["kv/range"];
        RangeStream "RangeStream" Server PerRequest Read Voter Ready Both [];
        Put "Put" Unary PerRequest Write Voter Ready Both ["kv/put"];
        DeleteRange "DeleteRange" Unary PerRequest Write Voter Ready Both ["kv/deleterange"];
        Txn "Txn" Unary PerRequest Write Voter Ready Both ["kv/txn"];
        Compact "Compact" Unary Root Write Voter Ready Both ["kv/compaction"];
    }
    "etcdserverpb.Watch" {
        Watch "Watch" Bidi PerRequest Read Voter Ready Both ["watch"];
    }
    "etcdserverpb.Lease" {
        LeaseGrant "LeaseGrant" Unary User Write Voter Ready Both ["lease/grant"];
        LeaseRevoke "LeaseRevoke" Unary User Write Voter Ready Both
            ["lease/revoke", "kv/lease/revoke"];
        LeaseKeepAlive "LeaseKeepAlive" Bidi PerRequest Idempotent Voter Ready Both
            ["lease/keepalive"];
        LeaseTimeToLive "LeaseTimeToLive" Unary User Read Voter Ready Both
            ["lease/timetolive", "kv/lease/timetolive"];
        LeaseLeases "LeaseLeases" Unary User Read Voter Ready Both
            ["lease/leases", "kv/lease/leases"];
    }
    "etcdserverpb.Cluster" {
        MemberAdd "MemberAdd" Unary PerRequest Write Voter Ready Both ["cluster/member/add"];
        MemberRemove "MemberRemove" Unary Root Write Voter Ready Both ["cluster/member/remove"];
        MemberUpdate "MemberUpdate" Unary Root Write Voter Ready Both ["cluster/member/update"];
        MemberList "MemberList" Unary User Read Voter Early Both ["cluster/member/list"];
        MemberPromote "MemberPromote" Unary Root Write Voter Ready Both ["cluster/member/promote"];
    }
    "etcdserverpb.Maintenance" {
        Alarm "Alarm" Unary PerRequest Write Voter Ready Both ["maintenance/alarm"];
        Status "Status" Unary User Read Learner Early Both ["maintenance/status"];
        Defragment "Defragment" Unary Root Write Voter Ready Both ["maintenance/defragment"];
        Hash "Hash" Unary Root Read Voter Ready Both ["maintenance/hash"];
        HashKv "HashKV" Unary Root Read Voter Ready Both ["maintenance/hashkv"];
        Snapshot "Snapshot" Server Root Read Learner Ready Both ["maintenance/snapshot"];
        MoveLeader "MoveLeader" Unary Root Write Voter Ready Both
            ["maintenance/transfer-leadership"];
        Downgrade "Downgrade" Unary Root Write Voter Ready Both ["maintenance/downgrade"];
    }
    "etcdserverpb.Auth" {
        AuthEnable "AuthEnable" Unary PerRequest Write Voter Ready Both ["auth/enable"];
        AuthDisable "AuthDisable" Unary PerRequest Write Voter Ready Both ["auth/disable"];
        AuthStatus "AuthStatus" Unary PerRequest Read Voter Ready Both ["auth/status"];
        Authenticate "Authenticate" Unary Anyone Idempotent Voter Ready Both ["auth/authenticate"];
        UserAdd "UserAdd" Unary PerRequest Write Voter Ready Both ["auth/user/add"];
        UserGet "UserGet" Unary PerRequest Read Voter Ready Both ["auth/user/get"];
        UserList "UserList" Unary PerRequest Read Voter Ready Both ["auth/user/list"];
        UserDelete "UserDelete" Unary PerRequest Write Voter Ready Both ["auth/user/delete"];
        UserChangePassword "UserChangePassword" Unary PerRequest Write Voter Ready Both
            ["auth/user/changepw"];
        UserGrantRole "UserGrantRole" Unary PerRequest Write Voter Ready Both ["auth/user/grant"];
        UserRevokeRole "UserRevokeRole" Unary PerRequest Write Voter Ready Both
            ["auth/user/revoke"];
        RoleAdd "RoleAdd" Unary PerRequest Write Voter Ready Both ["auth/role/add"];
        RoleGet "RoleGet" Unary PerRequest Read Voter Ready Both ["auth/role/get"];
        RoleList "RoleList" Unary PerRequest Read Voter Ready Both ["auth/role/list"];
        RoleDelete "RoleDelete" Unary PerRequest Write Voter Ready Both ["auth/role/delete"];
        RoleGrantPermission "RoleGrantPermission" Unary PerRequest Write Voter Ready Both
            ["auth/role/grant"];
        RoleRevokePermission "RoleRevokePermission" Unary PerRequest Write Voter Ready Both
            ["auth/role/revoke"];
    }
    "grpc.health.v1.Health" {
        HealthCheck "Check" Unary Anyone Read Voter Ready Metrics [];
        HealthList "List" Unary Anyone Read Voter Ready Metrics [];
        HealthWatch "Watch" Server Anyone Read Voter Ready Metrics [];
    }
    "quoinpb.Inspect" {
        Usage "Usage" Unary PerRequest Read Voter Ready Audit [];
        Watched "Watched" Unary Root Read Voter Ready Audit [];
        Browse "Browse" Unary PerRequest Read Learner Ready Audit ["quoin/browse"];
        Search "Search" Unary PerRequest Read Learner Ready Audit ["quoin/search"];
        RevisionAt "RevisionAt" Unary User Read Learner Ready Audit ["quoin/revision-at"];
        RevisionTimes "RevisionTimes" Unary User Read Learner Ready Audit ["quoin/revision-times"];
        MemberStates "MemberStates" Unary User Read Learner Early Audit ["quoin/member-states"];
        AuthenticateLocally "AuthenticateLocally" Unary Anyone Read Learner Early Audit
            ["quoin/authenticate"];
        Clients "Clients" Unary Root Read Learner Ready Audit ["quoin/clients"];
    }
    "quoinpb.History" {
        Histories "Histories" Unary Anyone Read Learner Early Audit [];
    }
    "quoinpb.Redundancy" {
        Assess "Assess" Unary User Read Learner Early Audit ["quoin/assess"];
    }
    "quoinpb.Witness" {
        WitnessStatus "WitnessStatus" Unary User Read Learner Early Audit [];
        WitnessSet "WitnessSet" Unary Root Write Voter Ready Audit [];
        WitnessRemove "WitnessRemove" Unary Root Write Voter Ready Audit [];
    }
    "v3electionpb.Election" {
        Campaign "Campaign" Unary PerRequest Idempotent Voter Ready Both ["election/campaign"];
        Proclaim "Proclaim" Unary PerRequest Write Voter Ready Both ["election/proclaim"];
        Leader "Leader" Unary PerRequest Read Voter Ready Both ["election/leader"];
        Observe "Observe" Server PerRequest Read Voter Ready Both ["election/observe"];
        Resign "Resign" Unary PerRequest Write Voter Ready Both ["election/resign"];
    }
    "v3lockpb.Lock" {
        Lock "Lock" Unary PerRequest Idempotent Voter Ready Both ["lock/lock"];
        Unlock "Unlock" Unary PerRequest Write Voter Ready Both ["lock/unlock"];
    }
}

impl Rpc {
    /// Returns the RPC that carries a KV operation outside a transaction.
    pub const fn of_kv(request: &Request) -> Self {
        match request {
            Request::RequestRange(_) => Self::Range,
            Request::RequestPut(_) => Self::Put,
            Request::RequestDeleteRange(_) => Self::DeleteRange,
            Request::RequestTxn(_) => Self::Txn,
        }
    }

    const fn row(self) -> &'static Row {
        &ROWS[self as usize]
    }

    /// Returns the full service name, such as `etcdserverpb.KV`.
    pub const fn service(self) -> &'static str {
        self.row().service
    }

    /// Returns the method name, such as `Put`. Metrics and audit records use it too.
    pub const fn name(self) -> &'static str {
        self.row().name
    }

    /// Returns the gRPC path, such as `/etcdserverpb.KV/Put`.
    pub const fn path(self) -> &'static str {
        self.row().path
    }

    /// Returns the directions in which the RPC streams.
    pub const fn streaming(self) -> Streaming {
        self.row().streaming
    }

    /// Returns the caller that the RPC requires while authentication is enabled.
    pub const fn privilege(self) -> Privilege {
        self.row().privilege
    }

    /// Returns true if the RPC changes no state.
    pub const fn is_read(self) -> bool {
        matches!(self.row().idempotence, Idempotence::Read)
    }

    /// Returns true if a duplicate request could change the state again.
    pub const fn must_not_repeat(self) -> bool {
        matches!(self.row().idempotence, Idempotence::Write)
    }

    /// Returns true for the unary RPCs of applications that always need a quorum. The KV pipeline
    /// decides for its own.
    pub const fn needs_quorum(self) -> bool {
        matches!(
            self,
            Self::Compact
                | Self::LeaseGrant
                | Self::LeaseRevoke
                | Self::Authenticate
                | Self::Campaign
                | Self::Proclaim
                | Self::Leader
                | Self::Resign
                | Self::Lock
                | Self::Unlock
        )
    }

    /// Returns true if a learner serves the RPC.
    pub const fn is_served_by_learners(self) -> bool {
        matches!(self.row().served_by, ServedBy::Learner)
    }

    /// Returns true if a member without a leader serves the RPC during startup. Such an RPC also
    /// accepts a password instead of a token, because a login needs a quorum.
    pub const fn is_served_early(self) -> bool {
        matches!(self.row().served_from, ServedFrom::Early)
    }

    /// Returns true if the audit log records the RPC.
    pub const fn is_audited(self) -> bool {
        matches!(self.row().recorded_in, RecordedIn::Both | RecordedIn::Audit)
    }

    /// Returns true if the `grpc_server_*` metrics have series for the RPC.
    pub const fn has_metrics(self) -> bool {
        matches!(self.row().recorded_in, RecordedIn::Both | RecordedIn::Metrics)
    }

    /// Returns the paths under which the JSON gateway serves the RPC.
    pub const fn http_routes(self) -> &'static [&'static str] {
        self.row().http_routes
    }
}

/// Returns grpc-go's error message for a path that is not served. `has_service` decides whether
/// the service or only the method is unknown.
pub fn unknown_path_message(path: &str, has_service: impl FnOnce(&str) -> bool) -> String {
    match path.strip_prefix('/').and_then(|name| name.rsplit_once('/')) {
        Some((service, method)) if has_service(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    }
}

/// Returns whether a peer's `message` is a `MsgApp`, the request of Raft's `AppendEntries` RPC.
#[must_use]
pub fn is_append(message: &raftpb::Message) -> bool {
    message.r#type == i32::from(raftpb::MessageType::MsgApp)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;
    use std::path::Path;

    use super::*;

    fn read_files(path: &Path) -> Vec<String> {
        if !path.is_dir() {
            return vec![fs::read_to_string(path).unwrap()];
        }
        fs::read_dir(path).unwrap().flat_map(|entry| read_files(&entry.unwrap().path())).collect()
    }

    #[test]
    fn table_matches_the_proto_files() {
        let protos = read_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("proto"));
        let mut declared = BTreeMap::new();
        let (mut package, mut service) = ("", "");
        for line in protos.iter().flat_map(|proto| proto.lines()) {
            let words: Vec<&str> =
                line.split([' ', '\t', ';', '(', '{']).filter(|word| !word.is_empty()).collect();
            match words[..] {
                ["package", name, ..] => package = name,
                ["service", name, ..] => service = name,
                ["rpc", name, ..] => {
                    let streams = words.iter().filter(|word| **word == "stream").count();
                    let streaming = [Streaming::Unary, Streaming::Server, Streaming::Bidi][streams];
                    declared.insert(format!("/{package}.{service}/{name}"), streaming);
                }
                _ => {}
            }
        }
        assert_eq!(declared, Rpc::ALL.map(|rpc| (rpc.path().to_owned(), rpc.streaming())).into());
    }

    #[test]
    fn only_exact_paths_are_found() {
        for rpc in Rpc::ALL {
            assert_eq!(Rpc::from_path(rpc.path()), Some(rpc));
        }
        for path in ["", "/", "/Put", "/etcdserverpb.KV/put", "/etcdserverpb.KV/Put/", "KV/Put"] {
            assert_eq!(Rpc::from_path(path), None, "{path:?}");
        }
    }
}
