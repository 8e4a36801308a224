//! The gRPC services: wire in, wire out. What a request means is the store's business.
//!
//! Every handler is a function of the member's [`Services`], a request and its [`Caller`]. It
//! checks the request as etcd does, so that what reaches the log is valid, and answers with etcd's
//! codes and texts. It does not know how the request came.
//!
//! In reading order: `methods` (which path is which handler), `access` (who may call it), `keys`
//! (calls on keys, the hot path), `kv`, `lease`, `cluster`, `maintenance`, `auth`, `health`,
//! `watch` (the services), `lock` and `election` with `claim` and `own_client` below them, `call`
//! (what every call has in common), `messages`, `requests`, `unfinished` (requests as they arrive),
//! `encoding`, `encoded` (responses as bytes), `counted`, `stats`, `slow` (metrics and log lines),
//! `audit` (the audit log), `quota` (how much may be stored), `limits` (by each user or prefix),
//! `inspect` (calls that etcd does not have), `turn` (letting other sockets run).
//!
//! Not here: connections, streams of HTTP, the JSON gateway.

mod access;
mod audit;
mod auth;
pub mod call;
mod claim;
mod cluster;
pub mod counted;
mod election;
pub mod encoded;
mod encoding;
pub mod framing;
mod health;
mod inspect;
pub mod kv;
mod lease;
pub mod limits;
mod lock;
mod maintenance;
mod messages;
mod methods;
mod own_client;
pub mod preflight;
pub mod quota;
mod requests;
mod slow;
mod snapshot;
mod stats;
pub mod turn;
pub mod unfinished;
pub mod watch;

use std::net::SocketAddr;
use std::sync::Arc;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, CompactionResponse, InternalRaftRequest,
    LeaseGrantResponse, LeaseRevokeResponse, ResponseHeader,
};
use quoin_auth::Authenticator;
use quoin_cluster::{Leases, MemberChanges};
use quoin_config::Config;
use quoin_log as log;
use quoin_runtime::Member;
use quoin_store::EntryReply;
use tokio::sync::watch as watched;
use tonic::Status;

use crate::quota::{Charge, Quota, Shortage, StoreSize};

/// Where clients of gRPC put their token.
const TOKEN: &str = "token";
/// What gateways of etcd send along.
const GATEWAY: &str = "grpcgateway-accept";
/// What may stand before a token in `authorization`.
const BEARER: &str = "Bearer ";

/// What the handlers of one member need.
#[derive(Clone, Debug)]
pub struct Services {
    /// The member, which takes requests.
    pub member: Arc<Member>,
    /// Its settings.
    pub config: Arc<Config>,
    /// How much may be stored.
    pub quota: Arc<Quota>,
    /// What each user or prefix may use.
    pub limiter: Arc<limits::Limiter>,
    /// The bytes that large responses may take.
    pub room: Arc<quoin_response_budget::ResponseBudget>,
    /// Who a client is.
    pub auth: Arc<Authenticator>,
    /// Renewals, wherever the leader is.
    pub leases: Leases,
    /// Changes of the membership.
    pub changes: MemberChanges,
    /// The watch streams of the thread that serves the caller.
    pub watch: Arc<watch::Shard>,
    /// True when the member stops.
    pub stopped: watched::Receiver<bool>,
}

/// Who calls, as far as the connection and the head of the request say.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// Where the client is.
    pub remote: Option<SocketAddr>,
    /// The token that the client was given when it authenticated.
    pub token: Option<Arc<str>>,
    /// The name in the certificate that the client showed, if that counts as a user.
    pub common_name: Option<Arc<str>>,
    /// The user whose password came with a status request and was correct.
    pub password_user: Option<Arc<str>>,
    /// Whether the member itself cleans up after the client, which no limit may prevent.
    pub is_unlimited: bool,
}

impl Caller {
    /// Returns this caller with the token that a request carries: as `token`, or as `authorization`
    /// from clients of plain HTTP, which may name its kind before it.
    pub fn with_token_of(&self, headers: &HeaderMap) -> Self {
        let value = headers.get(TOKEN).or_else(|| headers.get(AUTHORIZATION));
        let token = value.map(|value| {
            let text = String::from_utf8_lossy(value.as_bytes());
            Arc::from(text.strip_prefix(BEARER).unwrap_or(&text))
        });
        // A gateway shows its own certificate, and not that of whoever asks it.
        let common_name = self.common_name.clone().filter(|_| !headers.contains_key(GATEWAY));
        Self { remote: self.remote, token, common_name, ..Self::default() }
    }
}

type Reply<T> = Result<T, Status>;

/// A response that an entry can have.
trait OfEntry: Sized {
    /// Takes it out of what the entry returned.
    fn of(reply: EntryReply) -> Reply<Self>;
    fn header(&mut self) -> &mut Option<ResponseHeader>;
}

macro_rules! of_entry {
    ($($kind:ident $response:ty),+) => {
        $(impl OfEntry for $response {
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
    /// Proposes a request, and returns the response when its entry was applied here.
    async fn propose<T: OfEntry>(&self, request: InternalRaftRequest) -> Reply<T> {
        let reply = self.member.propose(request).await?.result?.make()?;
        let mut response = T::of(reply)?;
        self.member.fill(response.header());
        Ok(response)
    }

    /// Charges a write to the quota until the result is dropped.
    ///
    /// # Errors
    /// If the write does not fit. NOSPACE is raised if the store is full.
    pub async fn charge(&self, cost: i64) -> Result<Charge, Error> {
        self.await_space(cost, usize::try_from(cost).unwrap_or(0)).await?;
        Ok(Charge { quota: Arc::clone(&self.quota), cost })
    }

    /// Like [`Services::charge`], for a caller that calls [`Quota::release`] itself.
    async fn await_space(&self, cost: i64, request_bytes: usize) -> Result<(), Error> {
        let size = || StoreSize::of(&self.member);
        if self.has_no_space_alarm() {
            return self.quota.try_charge(cost, size).map_err(|_| Error::NoSpace);
        }
        let mut charged = self.quota.charge(cost, request_bytes, size).await;
        // A lagging member may not have applied the compaction that made space.
        if charged == Err(Shortage::Full) && self.member.linearize().await.is_ok() {
            charged = self.quota.charge(cost, request_bytes, size).await;
            if charged == Err(Shortage::Full) {
                self.raise_no_space().await;
            }
        }
        Ok(charged?)
    }

    fn has_no_space_alarm(&self) -> bool {
        let raised = self.member.peek().alarms(AlarmType::Nospace);
        raised.iter().any(|alarm| alarm.member_id == self.member.id)
    }

    /// Raises the alarm NOSPACE of this member, unless that is done.
    async fn raise_no_space(&self) {
        if self.has_no_space_alarm() {
            return;
        }
        let (member_id, alarm) = (self.member.id, AlarmType::Nospace.into());
        let action = AlarmAction::Activate.into();
        let alarm = Some(AlarmRequest { action, member_id, alarm });
        let request = InternalRaftRequest { alarm, ..Default::default() };
        // The write is refused whether or not the others hear of it: the next one tries again.
        // The alarm's entry is not the outcome of the call, so it stays out of the call's record.
        let raised = self.propose::<AlarmResponse>(request);
        if let Err(error) = quoin_runtime::audit::track(&mut None, raised).await {
            log::warn!("failed to raise the alarm", "alarm" => "NOSPACE",
                "error" => error.message().to_owned());
        }
    }
}

/// Reports a reply of another kind than the request's, which no entry can give.
fn unexpected(reply: &EntryReply) -> Status {
    Status::internal(format!("etcdserver: the request was answered with {reply:?}"))
}
