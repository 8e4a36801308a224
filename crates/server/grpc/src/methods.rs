//! Which path is which handler.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use http::Response;
use quoin_api::etcdserverpb::SnapshotRequest;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;

use super::access::Need;
use super::encoded::{self, Encode as _, Encoded};
use super::{
    Caller, Services, auth, cluster, election, health, inspect, kv, lease, lock, maintenance,
    snapshot,
};

/// The services that exist. A path of another one is answered differently from an unknown method.
const SERVICES: &[&str] = &[
    "etcdserverpb.Auth",
    "etcdserverpb.KV",
    "etcdserverpb.Cluster",
    "etcdserverpb.Lease",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Watch",
    "grpc.health.v1.Health",
    "quoinpb.Inspect",
    "v3electionpb.Election",
    "v3lockpb.Lock",
];

/// A call that is being answered. Each has a box of its own size.
pub(super) type Answering = Pin<Box<dyn Future<Output = Result<Encoded, Status>> + Send>>;

macro_rules! unary {
    ($($name:ident $path:literal $need:ident $handler:path;)+) => {
        /// The methods of one message each way.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Unary {
            $($name),+
        }

        impl Unary {
            fn of(path: &str) -> Option<Self> {
                match path {
                    $($path => Some(Self::$name),)+
                    _ => None,
                }
            }

            /// What a caller needs for it while authentication is on.
            pub(super) fn need(self) -> Need {
                match self {
                    $(Self::$name => Need::$need,)+
                }
            }

            /// Decodes a request and has its handler answer it.
            pub(super) fn answer(
                self,
                services: Arc<Services>,
                request: Bytes,
                caller: Caller,
            ) -> Answering {
                match self {
                    $(Self::$name => Box::pin(async move {
                        services.admit(&caller, self.need()).await?;
                        $handler(&services, decode(request)?, caller).await?.encode().await
                    }),)+
                }
            }
        }
    };
}

unary! {
    Range "/etcdserverpb.KV/Range" AsRequested kv::range;
    Put "/etcdserverpb.KV/Put" AsRequested kv::put;
    DeleteRange "/etcdserverpb.KV/DeleteRange" AsRequested kv::delete_range;
    Txn "/etcdserverpb.KV/Txn" AsRequested kv::txn;
    Compact "/etcdserverpb.KV/Compact" Root kv::compact;
    LeaseGrant "/etcdserverpb.Lease/LeaseGrant" User lease::grant;
    LeaseRevoke "/etcdserverpb.Lease/LeaseRevoke" User lease::revoke;
    LeaseTimeToLive "/etcdserverpb.Lease/LeaseTimeToLive" User lease::time_to_live;
    LeaseLeases "/etcdserverpb.Lease/LeaseLeases" User lease::list;
    MemberAdd "/etcdserverpb.Cluster/MemberAdd" AsRequested cluster::add;
    MemberRemove "/etcdserverpb.Cluster/MemberRemove" Root cluster::remove;
    MemberUpdate "/etcdserverpb.Cluster/MemberUpdate" Root cluster::update;
    MemberList "/etcdserverpb.Cluster/MemberList" User cluster::list;
    MemberPromote "/etcdserverpb.Cluster/MemberPromote" Root cluster::promote;
    Alarm "/etcdserverpb.Maintenance/Alarm" AsRequested maintenance::alarm;
    Status "/etcdserverpb.Maintenance/Status" User maintenance::status;
    Defragment "/etcdserverpb.Maintenance/Defragment" Root maintenance::defragment;
    Hash "/etcdserverpb.Maintenance/Hash" Root maintenance::hash;
    HashKv "/etcdserverpb.Maintenance/HashKV" Root maintenance::hash_kv;
    MoveLeader "/etcdserverpb.Maintenance/MoveLeader" Root maintenance::move_leader;
    Downgrade "/etcdserverpb.Maintenance/Downgrade" Root maintenance::downgrade;
    AuthEnable "/etcdserverpb.Auth/AuthEnable" AsRequested auth::enable;
    AuthDisable "/etcdserverpb.Auth/AuthDisable" AsRequested auth::disable;
    AuthStatus "/etcdserverpb.Auth/AuthStatus" AsRequested auth::status;
    Authenticate "/etcdserverpb.Auth/Authenticate" Nothing auth::authenticate;
    UserAdd "/etcdserverpb.Auth/UserAdd" AsRequested auth::add_user;
    UserGet "/etcdserverpb.Auth/UserGet" AsRequested auth::user;
    UserList "/etcdserverpb.Auth/UserList" AsRequested auth::users;
    UserDelete "/etcdserverpb.Auth/UserDelete" AsRequested auth::delete_user;
    UserChangePassword "/etcdserverpb.Auth/UserChangePassword" AsRequested
        auth::change_password;
    UserGrantRole "/etcdserverpb.Auth/UserGrantRole" AsRequested auth::grant_role;
    UserRevokeRole "/etcdserverpb.Auth/UserRevokeRole" AsRequested auth::revoke_role;
    RoleAdd "/etcdserverpb.Auth/RoleAdd" AsRequested auth::add_role;
    RoleGet "/etcdserverpb.Auth/RoleGet" AsRequested auth::role;
    RoleList "/etcdserverpb.Auth/RoleList" AsRequested auth::roles;
    RoleDelete "/etcdserverpb.Auth/RoleDelete" AsRequested auth::delete_role;
    RoleGrantPermission "/etcdserverpb.Auth/RoleGrantPermission" AsRequested
        auth::grant_permission;
    RoleRevokePermission "/etcdserverpb.Auth/RoleRevokePermission" AsRequested
        auth::revoke_permission;
    HealthCheck "/grpc.health.v1.Health/Check" Nothing health::check;
    HealthList "/grpc.health.v1.Health/List" Nothing health::list;
    Usage "/quoinpb.Inspect/Usage" AsRequested inspect::usage;
    Watched "/quoinpb.Inspect/Watched" Root inspect::watched;
    Campaign "/v3electionpb.Election/Campaign" AsRequested election::campaign;
    Proclaim "/v3electionpb.Election/Proclaim" AsRequested election::proclaim;
    Leader "/v3electionpb.Election/Leader" AsRequested election::leader;
    Resign "/v3electionpb.Election/Resign" AsRequested election::resign;
    Lock "/v3lockpb.Lock/Lock" AsRequested lock::lock;
    Unlock "/v3lockpb.Lock/Unlock" AsRequested lock::unlock;
}

impl Unary {
    /// Whether its handler is in `keys`.
    pub(super) fn is_on_keys(self) -> bool {
        matches!(self, Self::Range | Self::Put | Self::DeleteRange | Self::Txn)
    }
}

/// The methods of one request and any number of responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerStream {
    Range,
    Snapshot,
    Health,
    Observe,
}

impl ServerStream {
    /// As [`Unary::need`].
    fn need(self) -> Need {
        match self {
            Self::Range | Self::Observe => Need::AsRequested,
            Self::Snapshot => Need::Root,
            Self::Health => Need::Nothing,
        }
    }

    /// Decodes a request and has its handler answer it until the deadline. `requires_leader` is
    /// true if the client wants no answers from a member without a leader.
    pub(super) async fn answer(
        self,
        services: &Arc<Services>,
        request: Bytes,
        caller: Caller,
        requires_leader: bool,
        deadline: Option<Instant>,
    ) -> Result<Response<Body>, Status> {
        services.admit(&caller, self.need()).await?;
        Ok(match self {
            Self::Range => {
                let responses = kv::range_stream(services, decode(request)?, caller).await?;
                encoded::stream(responses, deadline)
            }
            Self::Snapshot => {
                decode::<SnapshotRequest>(request)?;
                encoded::stream(snapshot::send(&services.member).await?, deadline)
            }
            Self::Health => encoded::stream(health::watch(services, &decode(request)?), deadline),
            Self::Observe => {
                let request = decode(request)?;
                let responses = election::observe(services, request, caller, requires_leader);
                encoded::stream(responses, deadline)
            }
        })
    }
}

/// How a call goes. Streams of watches are in `watch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    /// One message each way.
    Unary(Unary),
    ServerStream(ServerStream),
    /// Any number of messages each way.
    LeaseKeepAlive,
}

impl Method {
    /// Whether a second copy of the request could change the state again. This is the default for
    /// unary methods.
    pub(super) fn must_not_repeat(self) -> bool {
        let Self::Unary(method) = self else { return false };
        let is_read = matches!(
            method,
            Unary::Range
                | Unary::LeaseTimeToLive
                | Unary::LeaseLeases
                | Unary::MemberList
                | Unary::Status
                | Unary::Hash
                | Unary::HashKv
                | Unary::AuthStatus
                | Unary::UserGet
                | Unary::UserList
                | Unary::RoleGet
                | Unary::RoleList
                | Unary::HealthCheck
                | Unary::HealthList
                | Unary::Usage
                | Unary::Watched
                | Unary::Leader
        );
        // A lease has one key per lock or election, and a deadline is the usual end of the wait.
        !is_read && !matches!(method, Unary::Authenticate | Unary::Lock | Unary::Campaign)
    }

    /// Returns the method at a path, or the refusal of a path at which there is none.
    pub(super) fn of(path: &str) -> Result<Self, Status> {
        match path {
            "/etcdserverpb.KV/RangeStream" => Ok(Self::ServerStream(ServerStream::Range)),
            "/etcdserverpb.Maintenance/Snapshot" => Ok(Self::ServerStream(ServerStream::Snapshot)),
            "/grpc.health.v1.Health/Watch" => Ok(Self::ServerStream(ServerStream::Health)),
            "/v3electionpb.Election/Observe" => Ok(Self::ServerStream(ServerStream::Observe)),
            "/etcdserverpb.Lease/LeaseKeepAlive" => Ok(Self::LeaseKeepAlive),
            _ => Unary::of(path).map(Self::Unary).ok_or_else(|| unknown(path)),
        }
    }
}

fn unknown(path: &str) -> Status {
    Status::unimplemented(match path.strip_prefix('/').and_then(|name| name.rsplit_once('/')) {
        Some((service, method)) if SERVICES.contains(&service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    })
}

fn decode<T: prost::Message + Default>(message: Bytes) -> Result<T, Status> {
    T::decode(message).map_err(|error| Status::internal(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_without_a_method_is_refused_in_the_words_of_etcd() {
        for (path, text) in [
            ("/etcdserverpb.KV/put", "unknown method put for service etcdserverpb.KV"),
            ("/etcdserverpb.Watch/", "unknown method  for service etcdserverpb.Watch"),
            ("/etcdserverpb.Kv/Put", "unknown service etcdserverpb.Kv"),
            ("/Put", "malformed method name: \"/Put\""),
        ] {
            assert_eq!(Method::of(path).unwrap_err().message(), text);
        }
        assert_eq!(Method::of("/etcdserverpb.KV/Put").unwrap(), Method::Unary(Unary::Put));
    }
}
