//! The gRPC services of a member. The store defines the semantics of each request.
//!
//! Every handler is a function of the member's [`Services`], a request and its [`Caller`], and is
//! independent of the transport. A handler validates the request as etcd does, so that only valid
//! requests reach the log, and responds with etcd's status codes and messages.
//!
//! The modules, in reading order:
//! - Dispatch and authorization: `preflight`, `methods`, `access`.
//! - The KV pipeline, which is the hot path: `kv::pipeline`.
//! - Services: `kv`, `lease`, `cluster`, `maintenance`, `auth`, `health`, `watch`, and quoin's
//!   extensions `inspect` and `witness`.
//! - Locks and elections: `lock` and `election`, built on `ownership` and `local_client`.
//! - Protocol handling common to all RPCs: `call`.
//! - Sending clients to other members: `out_of_touch`.
//! - Reading requests: `messages`, `requests`, `partial_requests`.
//! - Compression and response encoding: `compression`, `encoded`.
//! - Metrics and logs: `observed`, `rpc_metrics`, `stats`, `slow_reads`, `audit`.
//! - The record of each connection: `clients`.
//! - The storage quota and per-user or per-prefix limits: `quota`, `limits`.
//! - The wall-clock times of revisions: `revision_times`.
//! - Yielding to other connections: `yielding`.
//!
//! See `quoin_frontend` for connections, HTTP streams and the JSON gateway.

mod access;
mod audit;
mod auth;
pub mod call;
pub mod clients;
mod cluster;
mod compression;
mod election;
pub mod encoded;
pub mod framing;
mod health;
mod inspect;
pub mod kv;
mod lease;
pub mod limits;
mod local_client;
mod lock;
mod maintenance;
mod messages;
mod methods;
pub mod observed;
mod out_of_touch;
mod ownership;
pub mod partial_requests;
pub mod preflight;
pub mod quota;
mod requests;
pub mod revision_times;
pub mod rpc_metrics;
mod slow_reads;
mod snapshot;
mod stats;
pub mod watch;
mod witness;
pub mod yielding;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, CompactionResponse, InternalRaftRequest,
    LeaseGrantResponse, LeaseRevokeResponse, ResponseHeader,
};
use quoin_auth::Authenticator;
use quoin_cluster::{ClientLists, LeaseRouter, MemberChanges, MemberStates, StateMonitor};
use quoin_config::Config;
use quoin_log as log;
use quoin_runtime::NodeHandle;
use quoin_store::EntryReply;
use tokio::sync::watch as watched;
use tonic::Status;

use crate::clients::{ClientRecord, ClientRegistry};
use crate::quota::{Quota, QuotaGuard, QuotaRejection, StoreSize};

pub use inspect::times::RevisionSampler;

/// The metadata key in which gRPC clients send their auth token.
const TOKEN: &str = "token";
/// The header that etcd's gRPC gateway adds to every request that it forwards.
const GATEWAY: &str = "grpcgateway-accept";
/// The optional scheme before the token in an `authorization` header.
const BEARER: &str = "Bearer ";

/// The dependencies shared by a member's handlers.
#[derive(Clone, Debug)]
pub struct Services {
    /// The handle to the running node, used for proposals and reads.
    pub member: Arc<NodeHandle>,
    /// The server configuration.
    pub config: Arc<Config>,
    /// The storage quota.
    pub quota: Arc<Quota>,
    /// The per-user and per-prefix limits.
    pub limiter: Arc<limits::Limiter>,
    /// The memory budget for large responses.
    pub response_budget: Arc<quoin_response_budget::ResponseBudget>,
    /// Verifies passwords, and issues and resolves tokens.
    pub auth: Arc<Authenticator>,
    /// Routes lease renewals and queries to the leader.
    pub leases: LeaseRouter,
    /// Performs membership changes.
    pub changes: MemberChanges,
    /// Collects the state of every member.
    pub member_states: Arc<MemberStates>,
    /// Records the activity of this member's clients.
    pub clients: Arc<ClientRegistry>,
    /// Lists the clients of every member.
    pub client_lists: ClientLists,
    /// Knows the nodes that conflict with this member's history.
    pub monitor: Arc<StateMonitor>,
    /// The wall-clock times of revisions.
    pub times: Arc<RevisionSampler>,
    /// The watch shard of the network thread that serves the caller.
    pub watch: Arc<watch::WatchShard>,
    /// Becomes true when the member is shutting down.
    pub stopped: watched::Receiver<bool>,
}

/// The identity of an RPC's caller, taken from the connection and the request headers.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The client's address.
    pub remote: Option<SocketAddr>,
    /// The record of the client's connection.
    pub client: Option<Arc<ClientRecord>>,
    /// The auth token that the client received from `Authenticate`.
    pub token: Option<Arc<str>>,
    /// The common name of the client certificate, if certificate authentication applies.
    pub common_name: Option<Arc<str>>,
    /// The user whose password was sent with a status request and verified.
    pub password_user: Option<Arc<str>>,
    /// Whether the request is a single read that is authorized on the view that serves it. Only
    /// such a request accepts a token that was issued without a quorum.
    pub is_single_read: bool,
    /// Exempts the request from limits. Set when the member itself cleans up after a client.
    pub is_unlimited: bool,
    /// Whether the request's metadata asks `MemberAdd` for a read replica.
    pub adds_replica: bool,
    /// The time after which a stranded member returns the request, if the client then tries its
    /// other endpoints.
    pub hold: Option<Duration>,
}

impl Caller {
    /// Returns this caller with the request's auth token, taken from the `token` header or, for
    /// plain HTTP clients, from `authorization` with an optional `Bearer` scheme.
    ///
    /// Also notes whether the headers ask `MemberAdd` for a read replica, and come from clientv3.
    pub fn with_token_of(&self, headers: &HeaderMap) -> Self {
        let value = headers.get(TOKEN).or_else(|| headers.get(AUTHORIZATION));
        let token = value.map(|value| {
            let text = String::from_utf8_lossy(value.as_bytes());
            Arc::from(text.strip_prefix(BEARER).unwrap_or(&text))
        });

        // A gateway presents its own certificate, which must not authenticate the gateway's
        // clients.
        let common_name =
            if headers.contains_key(GATEWAY) { None } else { self.common_name.clone() };
        let adds_replica = headers.contains_key(quoin_api::replica::READ_REPLICA);
        let hold = out_of_touch::hold_of(headers);
        Self { token, common_name, adds_replica, hold, ..self.anonymous() }
    }

    /// Returns a caller on the same connection, without credentials.
    pub fn anonymous(&self) -> Self {
        Self { remote: self.remote, client: self.client.clone(), ..Self::default() }
    }

    /// Counts a request on one of the caller's streams.
    fn count_message(&self) {
        self.client.as_deref().inspect(|client| client.count_message());
    }
}

type Reply<T> = Result<T, Status>;

/// A response type that is produced by applying a log entry.
trait FromEntryReply: Sized {
    /// Extracts the response from the entry's reply. Fails if the reply has another type.
    fn of(reply: EntryReply) -> Reply<Self>;
    fn header(&mut self) -> &mut Option<ResponseHeader>;
}

macro_rules! of_entry {
    ($($kind:ident $response:ty),+) => {
        $(impl FromEntryReply for $response {
            fn of(reply: EntryReply) -> Reply<Self> {
                match reply {
                    EntryReply::$kind(response) => Ok(response),
                    other => Err(unexpected(&other)),
                }
            }

            fn header(&mut self) -> &mut Option<ResponseHeader> {
                &mut self.header
            }
        })+
    };
}

of_entry!(
    Compaction CompactionResponse,
    LeaseGrant LeaseGrantResponse,
    LeaseRevoke LeaseRevokeResponse,
    Alarm AlarmResponse
);

impl Services {
    /// Proposes a request and returns its response once this member has applied the entry.
    async fn propose<T: FromEntryReply>(&self, request: InternalRaftRequest) -> Reply<T> {
        let applied = self.member.propose(request).await;
        let applied = applied.map_err(|error| preflight::proposal_status(&self.member, error))?;
        let reply = applied.result?.build()?;
        let mut response = T::of(reply)?;
        self.member.fill(response.header());
        Ok(response)
    }

    /// Charges a write to the quota until the returned guard is dropped.
    ///
    /// # Errors
    /// Fails if the write does not fit. If the store is full, also raises the NOSPACE alarm.
    pub async fn charge(&self, cost: i64) -> Result<QuotaGuard, Error> {
        self.await_space(cost, usize::try_from(cost).unwrap_or(0)).await?;
        Ok(QuotaGuard { quota: Arc::clone(&self.quota), cost })
    }

    /// Charges `cost` to the quota, waiting out a transient lack of space, and raises NOSPACE if
    /// the store is full. On success, the caller must call [`Quota::release`].
    ///
    /// `request_bytes` is the memory that the request holds while it waits.
    async fn await_space(&self, cost: i64, request_bytes: usize) -> Result<(), Error> {
        let size = || StoreSize::of(&self.member);
        if cost == 0 {
            return Ok(());
        }

        let mut charged = if self.member.peek().has_no_space_alarm() {
            Err(QuotaRejection::Alarm)
        } else {
            self.quota.charge(cost, request_bytes, size).await
        };

        // Catch up first: this member may not have applied a compaction that freed space, or the
        // entry that disarmed the alarm.
        let is_refused = matches!(charged, Err(QuotaRejection::Full | QuotaRejection::Alarm));
        if is_refused && self.member.linearize().await.is_ok() {
            charged = if self.has_no_space_alarm() {
                Err(QuotaRejection::Alarm)
            } else {
                self.quota.charge(cost, request_bytes, size).await
            };
            if charged == Err(QuotaRejection::Full) {
                self.raise_no_space().await;
            }
        }
        Ok(charged?)
    }

    /// Returns whether this member's own NOSPACE alarm is active. Other members' alarms do not
    /// count.
    fn has_no_space_alarm(&self) -> bool {
        let raised = self.member.peek().alarms(AlarmType::Nospace);
        raised.iter().any(|alarm| alarm.member_id == self.member.id)
    }

    /// Raises this member's NOSPACE alarm, unless it is already active.
    async fn raise_no_space(&self) {
        if self.has_no_space_alarm() {
            return;
        }

        let alarm = Some(AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: self.member.id,
            alarm: AlarmType::Nospace.into(),
        });
        let request = InternalRaftRequest { alarm, ..Default::default() };
        // The write is rejected even if this proposal fails, and the next write retries it. The
        // alarm is not the RPC's outcome, so keep it out of the RPC's audit record.
        let raised = self.propose::<AlarmResponse>(request);
        if let Err(error) = quoin_runtime::audit::track(&mut None, raised).await {
            log::warn!("failed to raise the alarm", "alarm" => "NOSPACE",
                "error" => error.message().to_owned());
        }
    }
}

/// Returns an internal error for a reply whose type does not match its request, which indicates a
/// bug.
fn unexpected(reply: &EntryReply) -> Status {
    Status::internal(format!("etcdserver: unexpected reply to the request: {reply:?}"))
}
