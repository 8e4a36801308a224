//! Maps each RPC to its handler and to the request fields that its audit record shows.
//!
//! All other facts about an RPC are in `quoin_api::rpc`. Only the fields named here are audited, so
//! a value, password or token cannot reach the audit log by default.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::Stream;
use prost::Message;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::*;
use quoin_api::healthpb::{HealthCheckRequest, HealthCheckResponse};
use quoin_api::quoinpb::{
    BrowseRequest, ClientsRequest, SearchRequest, UsageRequest, WatchedRequest, WitnessSetRequest,
};
use quoin_api::rpc::{Rpc, unknown_path_message};
use quoin_api::v3electionpb::{
    CampaignRequest, LeaderRequest, LeaderResponse, ProclaimRequest, ResignRequest,
};
use quoin_api::v3lockpb::{LockRequest, UnlockRequest};
use quoin_audit::AuditRecord;
use quoin_runtime::VolumeFlusher;
use tonic::Status;

use crate::encoded::{self, EncodedResponse, MessageStream, StreamTerms};
use crate::{
    Caller, Reply, Services, audit, auth, cluster, election, health, inspect, kv, lease, lock,
    maintenance, snapshot, witness,
};

/// A running handler. Boxing each one separately keeps the future of a small RPC small.
type HandlerFuture<T> = Pin<Box<dyn Future<Output = Reply<T>> + Send>>;

/// Adds the fields of an encoded request to its audit record.
pub(super) type AuditFields = fn(&mut AuditRecord, &Bytes);

/// Serves an RPC whose request is a single message.
pub(super) type HandlerFn<T> = fn(Arc<Services>, Bytes, Caller, StreamTerms) -> HandlerFuture<T>;

/// Decodes the request of a KV RPC.
pub type KvDecoder = fn(Bytes) -> Result<Request, Status>;

/// The code that serves an RPC.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    /// The KV pipeline, which writes its own audit record. The function decodes the request.
    Kv(KvDecoder),
    Unary(HandlerFn<EncodedResponse>, AuditFields),
    ServerStream(HandlerFn<MessageStream>, AuditFields),
    LeaseKeepAlive,
    Watch,
}

macro_rules! audit_fields {
    (name_only) => {
        |_, _| {}
    };
    (fields($request:ty, |$record:ident, $it:ident| $fields:expr)) => {
        |$record, message| {
            let $it: $request = audit::decode(message);
            $fields;
        }
    };
}

macro_rules! handlers {
    (
        kv { $($kv:ident => $variant:ident;)+ }
        unary { $($unary:ident => $handler:path, $kind:ident $(($($fields:tt)+))?;)+ }
        server_stream { $($stream:ident => $open:path, $skind:ident $(($($sfields:tt)+))?;)+ }
        bidi { $($bidi:ident;)+ }
    ) => {
        impl Handler {
            pub(super) fn of(rpc: Rpc) -> Self {
                match rpc {
                    $(Rpc::$kv => Self::Kv(|message| decode(message).map(Request::$variant)),)+
                    $(Rpc::$unary => Self::Unary(
                        |services, message, caller, _| Box::pin(async move {
                            let response = $handler(&services, decode(message)?, caller).await?;
                            EncodedResponse::of(&response)
                        }),
                        audit_fields!($kind $(($($fields)+))?),
                    ),)+
                    $(Rpc::$stream => Self::ServerStream(
                        |services, message, caller, terms| Box::pin(async move {
                            let responses = $open(&services, decode(message)?, caller, terms);
                            Ok(encoded::stream(responses.await?, terms.deadline))
                        }),
                        audit_fields!($skind $(($($sfields)+))?),
                    ),)+
                    $(Rpc::$bidi => Self::$bidi,)+
                }
            }
        }
    };
}

handlers! {
    kv {
        Range => RequestRange;
        Put => RequestPut;
        DeleteRange => RequestDeleteRange;
        Txn => RequestTxn;
    }
    unary {
        Compact => kv::compact, fields(CompactionRequest, |record, it|
            record.number("at", it.revision));
        LeaseGrant => lease::grant, fields(LeaseGrantRequest, |record, it|
            record.number("ttl", it.ttl));
        LeaseRevoke => lease::revoke, fields(LeaseRevokeRequest, |record, it|
            audit::lease(record, it.id));
        LeaseTimeToLive => lease::time_to_live, fields(LeaseTimeToLiveRequest, |record, it|
            audit::lease(record, it.id));
        LeaseLeases => lease::list, name_only;
        MemberAdd => cluster::add, fields(MemberAddRequest, |record, it|
            record.text("peer_urls", it.peer_ur_ls.join(",")).flag("learner", it.is_learner));
        MemberRemove => cluster::remove, fields(MemberRemoveRequest, |record, it|
            record.id("member", it.id));
        MemberUpdate => cluster::update, fields(MemberUpdateRequest, |record, it|
            record.id("member", it.id).text("peer_urls", it.peer_ur_ls.join(",")));
        MemberList => cluster::list, name_only;
        MemberPromote => cluster::promote, fields(MemberPromoteRequest, |record, it|
            record.id("member", it.id));
        Alarm => maintenance::alarm, fields(AlarmRequest, |record, it|
            record.text("action", it.action().as_str_name())
            .text("alarm", it.alarm().as_str_name()).id("member", it.member_id));
        Status => maintenance::status, name_only;
        Defragment => maintenance::defragment, name_only;
        Hash => maintenance::hash, name_only;
        HashKv => maintenance::hash_kv, name_only;
        MoveLeader => maintenance::move_leader, fields(MoveLeaderRequest, |record, it|
            record.id("member", it.target_id));
        Downgrade => maintenance::downgrade, fields(DowngradeRequest, |record, it|
            record.text("action", it.action().as_str_name()).text("version", it.version));
        AuthEnable => auth::enable, name_only;
        AuthDisable => auth::disable, name_only;
        AuthStatus => auth::status, name_only;
        Authenticate => auth::authenticate, fields(AuthenticateRequest, |record, it|
            record.text("name", it.name));
        UserAdd => auth::add_user, fields(AuthUserAddRequest, |record, it|
            record.text("name", it.name));
        UserGet => auth::user, fields(AuthUserGetRequest, |record, it|
            record.text("name", it.name));
        UserList => auth::users, name_only;
        UserDelete => auth::delete_user, fields(AuthUserDeleteRequest, |record, it|
            record.text("name", it.name));
        UserChangePassword => auth::change_password,
            fields(AuthUserChangePasswordRequest, |record, it|
                record.text("name", it.name));
        UserGrantRole => auth::grant_role, fields(AuthUserGrantRoleRequest, |record, it|
            record.text("name", it.user).text("role", it.role));
        UserRevokeRole => auth::revoke_role, fields(AuthUserRevokeRoleRequest, |record, it|
            record.text("name", it.name).text("role", it.role));
        RoleAdd => auth::add_role, fields(AuthRoleAddRequest, |record, it|
            record.text("role", it.name));
        RoleGet => auth::role, fields(AuthRoleGetRequest, |record, it|
            record.text("role", it.role));
        RoleList => auth::roles, name_only;
        RoleDelete => auth::delete_role, fields(AuthRoleDeleteRequest, |record, it|
            record.text("role", it.role));
        RoleGrantPermission => auth::grant_permission,
            fields(AuthRoleGrantPermissionRequest, |record, it|
                audit::permission(record.text("role", it.name), it.perm.unwrap_or_default()));
        RoleRevokePermission => auth::revoke_permission,
            fields(AuthRoleRevokePermissionRequest, |record, it|
                audit::keys(record.text("role", it.role), &it.key, &it.range_end));
        HealthCheck => health::check, name_only;
        HealthList => health::list, name_only;
        Usage => inspect::usage, fields(UsageRequest, |record, it|
            record.text("prefix", it.prefix));
        Watched => inspect::watched, fields(WatchedRequest, |record, it|
            record.text("prefix", it.prefix));
        Browse => inspect::browse::browse, fields(BrowseRequest, |record, it|
            record.text("prefix", it.prefix));
        Search => inspect::browse::search, fields(SearchRequest, |record, it|
            record.text("prefix", it.prefix));
        RevisionAt => inspect::times::revision_at, name_only;
        RevisionTimes => inspect::times::revision_times, name_only;
        MemberStates => inspect::members::states, name_only;
        AuthenticateLocally => inspect::members::authenticate,
            fields(AuthenticateRequest, |record, it| record.text("name", it.name));
        Clients => inspect::clients::clients, fields(ClientsRequest, |record, it|
            record.text("prefix", inspect::clients::scope_of(it)));
        Assess => inspect::members::assess, name_only;
        Histories => inspect::members::histories, name_only;
        WitnessStatus => witness::status, name_only;
        WitnessSet => witness::set, fields(WitnessSetRequest, |record, it|
            record.text("url", witness::audited_url(&it.url)));
        WitnessRemove => witness::remove, name_only;
        Campaign => election::campaign, fields(CampaignRequest, |record, it|
            record.text("name", it.name));
        Proclaim => election::proclaim, fields(ProclaimRequest, |record, it|
            record.text("key", it.leader.unwrap_or_default().key));
        Leader => election::leader, fields(LeaderRequest, |record, it|
            record.text("name", it.name));
        Resign => election::resign, fields(ResignRequest, |record, it|
            record.text("key", it.leader.unwrap_or_default().key));
        Lock => lock::lock, fields(LockRequest, |record, it| record.text("name", it.name));
        Unlock => lock::unlock, fields(UnlockRequest, |record, it| record.text("key", it.key));
    }
    server_stream {
        RangeStream => kv::range_stream, fields(RangeRequest, |record, it|
            audit::describe_kv(record, &Request::RequestRange(it)));
        Snapshot => open_snapshot, name_only;
        HealthWatch => open_health_watch, name_only;
        Observe => open_observe, fields(LeaderRequest, |record, it| record.text("name", it.name));
    }
    bidi {
        LeaseKeepAlive;
        Watch;
    }
}

async fn open_snapshot(
    services: &Arc<Services>,
    _: SnapshotRequest,
    caller: Caller,
    _: StreamTerms,
) -> Reply<impl Stream<Item = Reply<SnapshotResponse>> + Send + use<>> {
    let Services { member, config, .. } = &**services;
    // A client on this machine may save to the WAL's volume. Flushing it in steps keeps the
    // client's final sync from stalling the WAL.
    let flusher = VolumeFlusher::for_client(caller.remote, config.wal_path(), &member.log_barrier);

    // The caller may lose its rights while the snapshot waits for its turn.
    snapshot::send(member, flusher, |view| services.require_root(&caller, view)).await
}

async fn open_health_watch(
    services: &Arc<Services>,
    request: HealthCheckRequest,
    _: Caller,
    _: StreamTerms,
) -> Reply<impl Stream<Item = Reply<HealthCheckResponse>> + Send + use<>> {
    Ok(health::watch(services, &request))
}

async fn open_observe(
    services: &Arc<Services>,
    request: LeaderRequest,
    caller: Caller,
    terms: StreamTerms,
) -> Reply<impl Stream<Item = Reply<LeaderResponse>> + Send + use<>> {
    Ok(election::observe(services, request, caller, terms.requires_leader))
}

/// Returns the error for a path that names no RPC.
pub(super) fn unknown_path(path: &str) -> Status {
    let has_service = |service: &str| Rpc::ALL.iter().any(|rpc| rpc.service() == service);
    Status::unimplemented(unknown_path_message(path, has_service))
}

fn decode<T: Message + Default>(message: Bytes) -> Reply<T> {
    T::decode(message).map_err(|error| Status::internal(error.to_string()))
}

#[cfg(test)]
mod tests {
    use quoin_api::rpc::Streaming;

    use super::*;

    #[test]
    fn unknown_paths_get_the_messages_of_etcd() {
        for (path, text) in [
            ("/etcdserverpb.KV/put", "unknown method put for service etcdserverpb.KV"),
            ("/etcdserverpb.Watch/", "unknown method  for service etcdserverpb.Watch"),
            ("/etcdserverpb.Kv/Put", "unknown service etcdserverpb.Kv"),
            ("/Put", "malformed method name: \"/Put\""),
        ] {
            assert_eq!(unknown_path(path).message(), text);
        }
    }

    #[test]
    fn handlers_match_the_streaming_column() {
        for rpc in Rpc::ALL {
            let streaming = match Handler::of(rpc) {
                Handler::Kv(_) | Handler::Unary(..) => Streaming::Unary,
                Handler::ServerStream(..) => Streaming::Server,
                Handler::LeaseKeepAlive | Handler::Watch => Streaming::Bidi,
            };
            assert_eq!(streaming, rpc.streaming(), "{rpc:?}");
        }
    }
}
