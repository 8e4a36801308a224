//! Defines the sample requests. Some callers may access the key range from `k` to `m`; `a`, `x` and
//! `z` are outside it.
//!
//! [`leases`] creates the leases that the requests refer to.

use prost::bytes::Bytes;
use quoin_api::authpb::Permission;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::*;
use quoin_api::healthpb::HealthCheckRequest;
use quoin_api::v3electionpb::*;
use quoin_api::v3lockpb::{LockRequest, UnlockRequest};

use super::Call;

/// Lease attached to the key `k1`, which some users may write.
const ALLOWED: i64 = 7;
/// Lease attached to the key `x1`, which only `root` may write.
const FOREIGN: i64 = 8;
/// Lease used for locks and elections.
const LOCK_LEASE: i64 = 9;
/// JSON form of a leader key that no longer holds the election.
const LEADER: &str = r#"{"name":<k>,"key":<k/0>,"rev":"1","lease":"9"}"#;

/// Returns all sample requests, at least one per method. Send [`leases`] before the lease requests.
pub fn every_call() -> Vec<Call> {
    [keys(), transactions(), of_leases(), sessions(), cluster_and_maintenance(), users(), roles()]
        .concat()
}

/// Returns the requests with which `root` recreates the leases and their keys.
pub fn leases() -> Vec<Call> {
    let grant = |id| grant("grant", id);
    let attach = |key, lease| put("attach", key, lease, false);
    let keys = [("k1", ALLOWED), ("x1", FOREIGN), ("k2", 0), ("x", 0), ("k", 0)];
    let keys = keys.map(|(key, lease)| attach(key, lease));
    [grant(ALLOWED), grant(FOREIGN), grant(LOCK_LEASE)].into_iter().chain(keys).collect()
}

fn bytes(text: &str) -> Bytes {
    text.to_owned().into()
}

fn range(key: &str, end: &str) -> (RangeRequest, String) {
    let request = RangeRequest { key: bytes(key), range_end: bytes(end), ..Default::default() };
    (request, format!("{{\"key\":<{key}>,\"range_end\":<{end}>}}"))
}

fn put_request(key: &str, lease: i64, prev_kv: bool) -> (PutRequest, String) {
    let request = PutRequest { key: bytes(key), lease, prev_kv, ..Default::default() };
    (request, format!("{{\"key\":<{key}>,\"lease\":\"{lease}\",\"prev_kv\":{prev_kv}}}"))
}

fn delete_request(key: &str, end: &str, prev_kv: bool) -> (DeleteRangeRequest, String) {
    let json = format!("{{\"key\":<{key}>,\"range_end\":<{end}>,\"prev_kv\":{prev_kv}}}");
    (DeleteRangeRequest { key: bytes(key), range_end: bytes(end), prev_kv }, json)
}

fn put(name: &'static str, key: &str, lease: i64, prev_kv: bool) -> Call {
    let (request, json) = put_request(key, lease, prev_kv);
    Call::new(name, "KV/Put", &request, "kv/put", &json)
}

fn grant(name: &'static str, id: i64) -> Call {
    let json = format!("{{\"ID\":\"{id}\",\"TTL\":\"1000\"}}");
    Call::new(name, "Lease/LeaseGrant", &LeaseGrantRequest { id, ttl: 1000 }, "lease/grant", &json)
}

fn keys() -> Vec<Call> {
    let get = |name, key: &str, end: &str| {
        let (request, json) = range(key, end);
        Call::new(name, "KV/Range", &request, "kv/range", &json)
    };
    let stream =
        |name, key: &str, end: &str| Call::new(name, "KV/RangeStream", &range(key, end).0, "", "");
    let delete = |name, key: &str, end: &str, prev_kv| {
        let (request, json) = delete_request(key, end, prev_kv);
        Call::new(name, "KV/DeleteRange", &request, "kv/deleterange", &json)
    };
    let watch = |name, key: &str, end: &str, prev_kv| {
        let (key, range_end) = (bytes(key), bytes(end));
        let json = format!(
            "{{\"create_request\":{{\"key\":<{}>,\"range_end\":<{}>,\"prev_kv\":{prev_kv}}}}}",
            String::from_utf8_lossy(&key),
            String::from_utf8_lossy(&range_end)
        );
        let create = WatchCreateRequest { key, range_end, prev_kv, ..Default::default() };
        let request_union = Some(RequestUnion::CreateRequest(create));
        Call::new(name, "Watch/Watch", &WatchRequest { request_union }, "watch", &json)
    };
    let stale = RangeRequest { serializable: true, ..range("x", "").0 };
    let compact = CompactionRequest { revision: 1 << 40, physical: false };
    vec![
        get("get k", "k", ""),
        get("get k..l", "k", "l"),
        get("get k..m", "k", "m"),
        get("get k..n", "k", "n"),
        get("get k from-key", "k", "\0"),
        get("get all", "\0", "\0"),
        get("get x", "x", ""),
        get("get no key", "", ""),
        Call::new(
            "get x serializable",
            "KV/Range",
            &stale,
            "kv/range",
            "{\"key\":<x>,\"serializable\":true}",
        ),
        stream("stream k..m", "k", "m"),
        stream("stream k..n", "k", "n"),
        put("put k", "k", 0, false),
        put("put k prev-kv", "k", 0, true),
        put("put x", "x", 0, false),
        put("put no key", "", 0, false),
        delete("delete k..m", "k", "m", false),
        delete("delete k prev-kv", "k", "", true),
        delete("delete k..n", "k", "n", false),
        delete("delete x from-key", "xx", "\0", false),
        watch("watch k", "k", "", false),
        watch("watch k..m prev-kv", "k", "m", true),
        watch("watch k..n", "k", "n", false),
        watch("watch all", "\0", "\0", false),
        watch("watch no key", "", "", false),
        Call::new(
            "compact",
            "KV/Compact",
            &compact,
            "kv/compaction",
            "{\"revision\":\"1099511627776\"}",
        ),
    ]
}

/// A transaction operation, as protobuf and as JSON.
type Step = (Operation, String);

fn step_range(key: &str, end: &str) -> Step {
    let (request, json) = range(key, end);
    (Operation::RequestRange(request), format!("{{\"request_range\":{json}}}"))
}

fn step_put(key: &str, lease: i64, prev_kv: bool) -> Step {
    let (request, json) = put_request(key, lease, prev_kv);
    (Operation::RequestPut(request), format!("{{\"request_put\":{json}}}"))
}

fn step_delete(key: &str, end: &str, prev_kv: bool) -> Step {
    let (request, json) = delete_request(key, end, prev_kv);
    (Operation::RequestDeleteRange(request), format!("{{\"request_delete_range\":{json}}}"))
}

fn step_txn(compared: &[&str], success: &[Step], failure: &[Step]) -> Step {
    let (request, json) = txn(compared, success, failure);
    (Operation::RequestTxn(request), format!("{{\"request_txn\":{json}}}"))
}

fn txn(compared: &[&str], success: &[Step], failure: &[Step]) -> (TxnRequest, String) {
    let compare = |key: &&str| Compare { key: bytes(key), ..Default::default() };
    let wrap = |(step, _): &Step| RequestOp { request: Some(step.clone()) };
    let list = |steps: &[Step]| {
        steps.iter().map(|(_, json)| json.as_str()).collect::<Vec<&str>>().join(",")
    };
    let compares: Vec<String> =
        compared.iter().map(|key| format!("{{\"key\":<{key}>,\"version\":\"0\"}}")).collect();
    let json = format!(
        "{{\"compare\":[{}],\"success\":[{}],\"failure\":[{}]}}",
        compares.join(","),
        list(success),
        list(failure)
    );
    let request = TxnRequest {
        compare: compared.iter().map(compare).collect(),
        success: success.iter().map(wrap).collect(),
        failure: failure.iter().map(wrap).collect(),
    };
    (request, json)
}

fn transactions() -> Vec<Call> {
    let call = |name, compared: &[&str], success: &[Step], failure: &[Step]| {
        let (request, json) = txn(compared, success, failure);
        Call::new(name, "KV/Txn", &request, "kv/txn", &json)
    };
    let nested = |step: Step| step_txn(&[], &[], &[step_txn(&[], &[step], &[])]);
    vec![
        call("txn of nothing", &[], &[], &[]),
        call("txn if k", &["k"], &[], &[]),
        call("txn if x", &["x"], &[], &[]),
        call("txn get k", &[], &[step_range("k", "")], &[]),
        call("txn else get x", &[], &[], &[step_range("x", "")]),
        call("txn put k", &[], &[step_put("k", 0, false)], &[]),
        call("txn put k prev-kv", &[], &[step_put("k", 0, true)], &[]),
        call("txn else put x", &[], &[], &[step_put("x", 0, false)]),
        call("txn delete k..m", &[], &[step_delete("k", "m", false)], &[]),
        call("txn delete k..m prev-kv", &[], &[step_delete("k", "m", true)], &[]),
        call("txn else delete k..n", &[], &[], &[step_delete("k", "n", false)]),
        call("nested if k", &[], &[step_txn(&["k"], &[], &[])], &[]),
        call("nested if x", &[], &[step_txn(&["x"], &[], &[])], &[]),
        call("nested get k", &[], &[nested(step_range("k", "m"))], &[]),
        call("nested get k..n", &[], &[nested(step_range("k", "n"))], &[]),
        call("nested put k", &[], &[nested(step_put("k", 0, false))], &[]),
        call("nested put x", &[], &[nested(step_put("x", 0, false))], &[]),
        call("nested put k1 with its lease", &[], &[nested(step_put("k1", ALLOWED, false))], &[]),
        call("nested put k with x's lease", &[], &[nested(step_put("k", FOREIGN, false))], &[]),
        call("nested delete x", &[], &[nested(step_delete("xx", "", false))], &[]),
    ]
}

fn of_leases() -> Vec<Call> {
    let revoke = |name, id, path| {
        let json = format!("{{\"ID\":\"{id}\"}}");
        Call::new(name, "Lease/LeaseRevoke", &LeaseRevokeRequest { id }, path, &json)
    };
    let renew = |name, id| {
        let json = format!("{{\"ID\":\"{id}\"}}");
        let request = LeaseKeepAliveRequest { id };
        Call::new(name, "Lease/LeaseKeepAlive", &request, "lease/keepalive", &json)
    };
    let ask = |name, id, keys| {
        let json = format!("{{\"ID\":\"{id}\",\"keys\":{keys}}}");
        let request = LeaseTimeToLiveRequest { id, keys };
        Call::new(name, "Lease/LeaseTimeToLive", &request, "lease/timetolive", &json)
    };
    let list = LeaseLeasesRequest {};
    vec![
        grant("lease grant", ALLOWED),
        put("lease attach k1", "k1", ALLOWED, false),
        put("lease attach k1 prev-kv", "k1", ALLOWED, true),
        put("lease attach k2 to x's", "k2", FOREIGN, false),
        put("lease attach x", "x", ALLOWED, false),
        renew("lease renew", ALLOWED),
        renew("lease renew x's", FOREIGN),
        renew("lease renew none", 99),
        ask("lease time", FOREIGN, false),
        ask("lease time keys", ALLOWED, true),
        ask("lease time x's keys", FOREIGN, true),
        Call::new("lease list", "Lease/LeaseLeases", &list, "lease/leases", "{}"),
        revoke("lease revoke", ALLOWED, "lease/revoke"),
        revoke("lease revoke x's", FOREIGN, "kv/lease/revoke"),
        revoke("lease revoke none", 99, "lease/revoke"),
    ]
}

fn sessions() -> Vec<Call> {
    let lock = |name, key: &str| {
        let request = LockRequest { name: bytes(key), lease: LOCK_LEASE };
        let json = format!("{{\"name\":<{key}>,\"lease\":\"{LOCK_LEASE}\"}}");
        Call::new(name, "Lock/Lock", &request, "lock/lock", &json)
    };
    let unlock = |name, key: &str| {
        let request = UnlockRequest { key: bytes(key) };
        Call::new(name, "Lock/Unlock", &request, "lock/unlock", &format!("{{\"key\":<{key}>}}"))
    };
    let campaign = |name, key: &str| {
        let request = CampaignRequest { name: bytes(key), lease: LOCK_LEASE, value: bytes("v") };
        let json = format!("{{\"name\":<{key}>,\"lease\":\"{LOCK_LEASE}\",\"value\":<v>}}");
        Call::new(name, "Election/Campaign", &request, "election/campaign", &json)
    };
    let leader = |name, key: &str| {
        let request = LeaderRequest { name: bytes(key) };
        let json = format!("{{\"name\":<{key}>}}");
        Call::new(name, "Election/Leader", &request, "election/leader", &json)
    };
    let gone = LeaderKey { name: bytes("k"), key: bytes("k/0"), rev: 1, lease: LOCK_LEASE };
    let proclaim = ProclaimRequest { leader: Some(gone.clone()), value: bytes("v") };
    let resign = ResignRequest { leader: Some(gone) };
    let proclaim_json = format!("{{\"leader\":{LEADER},\"value\":<v>}}");
    let resign_json = format!("{{\"leader\":{LEADER}}}");
    let observe = LeaderRequest { name: bytes("ke") };
    vec![
        lock("lock kl", "kl"),
        lock("lock z", "z"),
        unlock("unlock kl", "kl/9"),
        unlock("unlock z", "z/9"),
        campaign("campaign ke", "ke"),
        campaign("campaign z", "z"),
        leader("leader ke", "ke"),
        leader("leader x", "x"),
        Call::new("proclaim", "Election/Proclaim", &proclaim, "election/proclaim", &proclaim_json),
        Call::new("resign", "Election/Resign", &resign, "election/resign", &resign_json),
        Call::new(
            "observe ke",
            "Election/Observe",
            &observe,
            "election/observe",
            "{\"name\":<ke>}",
        ),
    ]
}

/// The peer URL that the member must advertise, so that an authorized `MemberAdd` fails as a
/// duplicate instead of changing the cluster.
pub const PEER_URL: &str = "http://127.0.0.1:2";

fn cluster_and_maintenance() -> Vec<Call> {
    let add = |name, is_learner| {
        let peer_ur_ls = vec![PEER_URL.to_owned()];
        let json = format!("{{\"peerURLs\":[\"{PEER_URL}\"],\"isLearner\":{is_learner}}}");
        let request = MemberAddRequest { peer_ur_ls, is_learner };
        Call::new(name, "Cluster/MemberAdd", &request, "cluster/member/add", &json)
    };
    let update = MemberUpdateRequest { id: 1, peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()] };
    let alarm = |name, action: i32| {
        let json = format!("{{\"action\":{action},\"memberID\":\"5\"}}");
        let request = AlarmRequest { action, member_id: 5, alarm: 0 };
        Call::new(name, "Maintenance/Alarm", &request, "maintenance/alarm", &json)
    };
    let one = "{\"ID\":\"1\"}";
    let update_json = "{\"ID\":\"1\",\"peerURLs\":[\"http://127.0.0.1:1\"]}";
    let downgrade = DowngradeRequest { action: 0, version: "3.0".to_owned() };
    macro_rules! call {
        ($name:literal $method:literal $request:expr, $path:literal $json:expr) => {
            Call::new($name, $method, &$request, $path, $json)
        };
    }
    vec![
        add("member add", false),
        add("member add learner", true),
        call!("member remove" "Cluster/MemberRemove" MemberRemoveRequest { id: 1 },
            "cluster/member/remove" one),
        call!("member update" "Cluster/MemberUpdate" update, "cluster/member/update" update_json),
        call!("member promote" "Cluster/MemberPromote" MemberPromoteRequest { id: 1 },
            "cluster/member/promote" one),
        call!("member list" "Cluster/MemberList" MemberListRequest { linearizable: true },
            "cluster/member/list" "{\"linearizable\":true}"),
        alarm("alarm list", 0),
        alarm("alarm activate", 1),
        alarm("alarm disarm", 2),
        call!("status" "Maintenance/Status" StatusRequest {}, "maintenance/status" "{}"),
        call!("defragment" "Maintenance/Defragment" DefragmentRequest {},
            "maintenance/defragment" "{}"),
        call!("hash" "Maintenance/Hash" HashRequest {}, "maintenance/hash" "{}"),
        call!("hash of keys" "Maintenance/HashKV" HashKvRequest { revision: 0 },
            "maintenance/hashkv" "{}"),
        call!("snapshot" "Maintenance/Snapshot" SnapshotRequest {}, "maintenance/snapshot" "{}"),
        call!("move leader" "Maintenance/MoveLeader" MoveLeaderRequest { target_id: 1 },
            "maintenance/transfer-leadership" "{\"targetID\":\"1\"}"),
        call!("downgrade" "Maintenance/Downgrade" downgrade,
            "maintenance/downgrade" "{\"action\":0,\"version\":\"3.0\"}"),
        call!("health" "Health/Check" HealthCheckRequest::default(), "" ""),
        call!("health watch" "Health/Watch" HealthCheckRequest::default(), "" ""),
    ]
}

fn users() -> Vec<Call> {
    let name = |text: &str| text.to_owned();
    let authenticate = |label, password: &str| {
        let request = AuthenticateRequest { name: name("reader"), password: name(password) };
        let json = format!("{{\"name\":\"reader\",\"password\":\"{password}\"}}");
        Call::new(label, "Auth/Authenticate", &request, "auth/authenticate", &json)
    };
    let get = |label, who: &str| {
        let request = AuthUserGetRequest { name: name(who) };
        let json = format!("{{\"name\":\"{who}\"}}");
        Call::new(label, "Auth/UserGet", &request, "auth/user/get", &json)
    };
    let add = AuthUserAddRequest {
        name: name("root"),
        password: name("x"),
        options: None,
        hashed_password: String::new(),
    };
    let change = AuthUserChangePasswordRequest {
        name: name("none"),
        password: name("x"),
        hashed_password: String::new(),
    };
    let give = AuthUserGrantRoleRequest { user: name("none"), role: name("both") };
    let take = AuthUserRevokeRoleRequest { name: name("none"), role: name("both") };
    let delete = AuthUserDeleteRequest { name: name("none") };
    let password = "{\"name\":\"none\",\"password\":\"x\"}";
    vec![
        authenticate("login", "secret"),
        authenticate("login wrong", "wrong"),
        Call::new("auth status", "Auth/AuthStatus", &AuthStatusRequest {}, "auth/status", "{}"),
        Call::new(
            "user add",
            "Auth/UserAdd",
            &add,
            "auth/user/add",
            "{\"name\":\"root\",\"password\":\"x\"}",
        ),
        get("user get reader", "reader"),
        get("user get root", "root"),
        Call::new("user list", "Auth/UserList", &AuthUserListRequest {}, "auth/user/list", "{}"),
        Call::new(
            "user delete",
            "Auth/UserDelete",
            &delete,
            "auth/user/delete",
            "{\"name\":\"none\"}",
        ),
        Call::new(
            "user password",
            "Auth/UserChangePassword",
            &change,
            "auth/user/changepw",
            password,
        ),
        Call::new(
            "user grant-role",
            "Auth/UserGrantRole",
            &give,
            "auth/user/grant",
            "{\"user\":\"none\",\"role\":\"both\"}",
        ),
        Call::new(
            "user revoke-role",
            "Auth/UserRevokeRole",
            &take,
            "auth/user/revoke",
            "{\"name\":\"none\",\"role\":\"both\"}",
        ),
    ]
}

fn roles() -> Vec<Call> {
    let role = || "none".to_owned();
    let get = |label, who: &str| {
        let request = AuthRoleGetRequest { role: who.to_owned() };
        let json = format!("{{\"role\":\"{who}\"}}");
        Call::new(label, "Auth/RoleGet", &request, "auth/role/get", &json)
    };
    let perm = Permission { perm_type: 0, key: bytes("k"), range_end: Bytes::new() };
    let allow = AuthRoleGrantPermissionRequest { name: role(), perm: Some(perm) };
    let forbid =
        AuthRoleRevokePermissionRequest { role: role(), key: bytes("k"), range_end: Bytes::new() };
    macro_rules! call {
        ($name:literal $method:literal $request:expr, $path:literal $json:literal) => {
            Call::new($name, $method, &$request, $path, $json)
        };
    }
    vec![
        call!("role add" "Auth/RoleAdd" AuthRoleAddRequest { name: "both".to_owned() },
            "auth/role/add" "{\"name\":\"both\"}"),
        get("role get reader", "reader"),
        get("role get root", "root"),
        call!("role list" "Auth/RoleList" AuthRoleListRequest {}, "auth/role/list" "{}"),
        call!("role delete" "Auth/RoleDelete" AuthRoleDeleteRequest { role: role() },
            "auth/role/delete" "{\"role\":\"none\"}"),
        call!("role grant" "Auth/RoleGrantPermission" allow,
            "auth/role/grant" "{\"name\":\"none\",\"perm\":{\"key\":<k>}}"),
        call!("role revoke" "Auth/RoleRevokePermission" forbid,
            "auth/role/revoke" "{\"role\":\"none\",\"key\":<k>}"),
        // These come last, because they change the outcome of all other requests.
        call!("auth enable" "Auth/AuthEnable" AuthEnableRequest {}, "auth/enable" "{}"),
        call!("auth disable" "Auth/AuthDisable" AuthDisableRequest {}, "auth/disable" "{}"),
    ]
}
