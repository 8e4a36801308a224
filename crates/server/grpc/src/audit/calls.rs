//! The records of calls with one request, other than those on keys: the fields of each method.

use bytes::Bytes;
use prost::Message;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::*;
use quoin_api::quoinpb::{UsageRequest, WatchedRequest};
use quoin_api::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use quoin_api::v3lockpb::{LockRequest, UnlockRequest};
use quoin_audit::Record;

use super::{Audit, describe_keys, keys, lease, revision};
use crate::encoded::Encoded;
use crate::methods::{Method, ServerStream, Unary};
use crate::{Caller, Reply, Services};

/// The field that all responses of etcd's services begin with.
#[derive(Message)]
struct AnyResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

impl Audit {
    /// Begins the record of a call, unless it is on keys or a health check.
    pub(crate) async fn of_call(
        services: &Services,
        caller: &Caller,
        method: Method,
        path: &str,
        request: &Bytes,
    ) -> Self {
        let is_on_keys = matches!(method, Method::Unary(method) if method.is_on_keys());
        if is_on_keys || path.starts_with("/grpc.health.") {
            return Self::default();
        }
        let name = path.rsplit('/').next().unwrap_or(path);
        let mut audit = Self::begin(name, caller, |record| describe(record, method, request));
        if audit.0.is_some() && services.waits_for_token(caller) {
            services.await_token(caller).await;
        }
        // Before the call, which may delete its own user or turn authentication off.
        audit.identify(services, caller);
        audit
    }

    /// Ends the record of a call with one response.
    pub(crate) fn end_unary(&mut self, method: Unary, answered: &Reply<Encoded>) {
        if let (Some(record), Ok(encoded)) = (&mut self.0, answered) {
            let response = encoded.only_message().unwrap_or_default();
            if method == Unary::LeaseGrant {
                lease(record, decode::<LeaseGrantResponse>(&response).id);
            } else if method == Unary::MemberAdd {
                let added = decode::<MemberAddResponse>(&response).member;
                record.id("member", added.map_or(0, |member| member.id));
            }
            revision(record, decode::<AnyResponse>(&response).header);
        }
        self.end(answered);
    }
}

fn describe(record: &mut Record, method: Method, request: &Bytes) {
    match method {
        Method::Unary(method) => describe_unary(record, method, request),
        Method::ServerStream(ServerStream::Range) => {
            describe_keys(record, &Request::RequestRange(decode(request)))
        }
        Method::ServerStream(ServerStream::Observe) => {
            describe_unary(record, Unary::Leader, request)
        }
        Method::ServerStream(ServerStream::Snapshot | ServerStream::Health)
        | Method::LeaseKeepAlive => {}
    }
}

/// The request is decoded a second time here, so that no handler can forget its record.
#[expect(clippy::too_many_lines, reason = "one table of all methods")]
fn describe_unary(record: &mut Record, method: Unary, request: &Bytes) {
    match method {
        Unary::Compact => record.number("at", decode::<CompactionRequest>(request).revision),
        Unary::LeaseGrant => record.number("ttl", decode::<LeaseGrantRequest>(request).ttl),
        Unary::LeaseRevoke => lease(record, decode::<LeaseRevokeRequest>(request).id),
        Unary::LeaseTimeToLive => lease(record, decode::<LeaseTimeToLiveRequest>(request).id),
        Unary::Usage => record.text("prefix", decode::<UsageRequest>(request).prefix),
        Unary::Watched => record.text("prefix", decode::<WatchedRequest>(request).prefix),
        Unary::MemberAdd => {
            let MemberAddRequest { peer_ur_ls, is_learner } = decode(request);
            record.text("peer_urls", peer_ur_ls.join(",")).flag("learner", is_learner)
        }
        Unary::MemberUpdate => {
            let MemberUpdateRequest { id, peer_ur_ls } = decode(request);
            record.id("member", id).text("peer_urls", peer_ur_ls.join(","))
        }
        Unary::MemberRemove => record.id("member", decode::<MemberRemoveRequest>(request).id),
        Unary::MemberPromote => record.id("member", decode::<MemberPromoteRequest>(request).id),
        Unary::MoveLeader => record.id("member", decode::<MoveLeaderRequest>(request).target_id),
        Unary::Alarm => {
            let alarm: AlarmRequest = decode(request);
            record.text("action", alarm.action().as_str_name());
            record.text("alarm", alarm.alarm().as_str_name()).id("member", alarm.member_id)
        }
        Unary::Downgrade => {
            let downgrade: DowngradeRequest = decode(request);
            record.text("action", downgrade.action().as_str_name());
            record.text("version", downgrade.version)
        }
        Unary::Authenticate => record.text("name", decode::<AuthenticateRequest>(request).name),
        Unary::UserAdd => record.text("name", decode::<AuthUserAddRequest>(request).name),
        Unary::UserGet => record.text("name", decode::<AuthUserGetRequest>(request).name),
        Unary::UserDelete => record.text("name", decode::<AuthUserDeleteRequest>(request).name),
        Unary::UserChangePassword => {
            record.text("name", decode::<AuthUserChangePasswordRequest>(request).name)
        }
        Unary::UserGrantRole => {
            let AuthUserGrantRoleRequest { user, role } = decode(request);
            record.text("name", user).text("role", role)
        }
        Unary::UserRevokeRole => {
            let AuthUserRevokeRoleRequest { name, role } = decode(request);
            record.text("name", name).text("role", role)
        }
        Unary::RoleAdd => record.text("role", decode::<AuthRoleAddRequest>(request).name),
        Unary::RoleGet => record.text("role", decode::<AuthRoleGetRequest>(request).role),
        Unary::RoleDelete => record.text("role", decode::<AuthRoleDeleteRequest>(request).role),
        Unary::RoleGrantPermission => {
            let AuthRoleGrantPermissionRequest { name, perm } = decode(request);
            let permission = perm.unwrap_or_default();
            record.text("role", name).text("permission", permission.perm_type().as_str_name());
            keys(record, &permission.key, &permission.range_end)
        }
        Unary::RoleRevokePermission => {
            let AuthRoleRevokePermissionRequest { role, key, range_end } = decode(request);
            keys(record.text("role", role), &key, &range_end)
        }
        Unary::Lock => record.text("name", decode::<LockRequest>(request).name),
        Unary::Unlock => record.text("key", decode::<UnlockRequest>(request).key),
        Unary::Campaign => record.text("name", decode::<CampaignRequest>(request).name),
        Unary::Leader => record.text("name", decode::<LeaderRequest>(request).name),
        Unary::Proclaim => {
            record.text("key", decode::<ProclaimRequest>(request).leader.unwrap_or_default().key)
        }
        Unary::Resign => {
            record.text("key", decode::<ResignRequest>(request).leader.unwrap_or_default().key)
        }
        // Their names say all.
        Unary::LeaseLeases
        | Unary::MemberList
        | Unary::Status
        | Unary::Defragment
        | Unary::Hash
        | Unary::HashKv
        | Unary::AuthEnable
        | Unary::AuthDisable
        | Unary::AuthStatus
        | Unary::UserList
        | Unary::RoleList => record,
        // They are recorded by `Audit::of_keys`.
        Unary::Range | Unary::Put | Unary::DeleteRange | Unary::Txn => record,
        // They are not recorded.
        Unary::HealthCheck | Unary::HealthList => record,
    };
}

/// A request that cannot be decoded is recorded as an empty one; its handler refuses it.
fn decode<T: Message + Default>(message: &Bytes) -> T {
    T::decode(message.clone()).unwrap_or_default()
}
