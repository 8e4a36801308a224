//! An async etcd client with load balancing and retries. It covers the KV, watch, lease, cluster,
//! maintenance and auth APIs, plus locks and elections.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use quoin_client::{Client, Op};
//!
//! # async fn example() -> Result<(), quoin_client::Error> {
//! let client = Client::connect_to(["127.0.0.1:2379"])?;
//! let kv = client.kv();
//! kv.put("greeting", "hello").await?;
//! assert_eq!(kv.get("greeting").await?.map(|pair| pair.value), Some("hello".into()));
//!
//! let lock = client.lock("locks/greeting", Duration::from_secs(10)).await?;
//! let outcome = kv.txn().when(lock.fence()).then(Op::delete("greeting")).commit().await?;
//! assert!(outcome.succeeded, "the lock was lost");
//! lock.unlock().await?;
//! # Ok(())
//! # }
//! ```
//!
//! | task | start at |
//! |---|---|
//! | connect | [`Client::connect_to`], or [`Client::connect`] for TLS and credentials |
//! | use certificates from memory | [`Client::connect_with_pem`] |
//! | keep keys under a prefix | [`Client::namespace`] |
//! | read and write | [`Kv`], [`Kv::scan`], [`Kv::txn`] |
//! | follow changes | [`Kv::watch`], [`Kv::watch_prefix`] |
//! | coordinate | [`Client::session`], [`Client::lock`], [`Client::election`] |
//! | send any RPC | the methods of [`Client`] that take the messages of [`api`] |
//!
//! A [`Client`] keeps one HTTP/2 connection per endpoint and balances requests round-robin over the
//! ready connections. An RPC waits for a ready connection, so an unreachable cluster always
//! surfaces as [`Error::Deadline`], whose [`source`](std::error::Error::source) says why.
//!
//! Invariants:
//! - A write is processed at most once. It is retried only if it was never sent, or if the server
//!   reports that it did not process it.
//! - Every RPC completes within `Options::command_timeout`, regardless of server behavior. Watches
//!   and lease keep-alives continue until they are dropped.
//! - Unread responses wait in bounded queues. A full queue applies backpressure to the server.
//!
//! The features `aws-lc-rs` (default) and `ring` select the rustls provider. With neither, TLS
//! uses the default provider that the application installs.
//!
//! See [`v2`] for the client of the v2 HTTP API.

mod auth;
mod authenticate;
mod call;
mod certificate;
mod changes;
mod concurrency;
mod connect_failure;
mod connection;
mod credentials;
mod discovery;
mod election;
mod endpoint;
mod error;
mod forward;
mod inspect;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod namespace;
mod options;
mod pool;
mod scan;
mod snapshot;
mod stream;
mod tls;
mod transaction;
pub mod v2;
mod watch;
mod witness;

#[cfg(test)]
mod tests;

/// Compiles the examples of the guide.
#[cfg(doctest)]
#[doc = include_str!(concat!("../", env!("CARGO_PKG_README")))]
struct Guide;

use std::sync::Arc;
use std::time::Duration;

use quoin_api::etcdserverpb as pb;
use quoin_api::namespace::Namespace;
use quoin_api::rpc::Rpc;

use call::Method;
use credentials::Token;
use pool::{Pool, Readiness};

pub use auth::AuthRequest;
pub use bytes::Bytes;
pub use certificate::{Validity, certificate_of, certificate_of_file};
pub use changes::{Change, Changes};
pub use concurrency::{Leaders, Owned, Session};
#[doc(hidden)]
pub use connect_failure::{ConnectFailure, ConnectStage};
pub use credentials::Credentials;
pub use discovery::{Discovered, Target, discover, discover_records, look_up_service};
pub use election::{Election, ElectionObserver, Leadership};
pub use error::{ConnectionFailure, Error};
pub use forward::{ForwardedCall, Responses};
pub use kv::Kv;
pub use lease::KeepAlive;
pub use lock::LockGuard;
pub use quoin_api as api;
pub use quoin_api::keys::prefix_end;
pub use quoin_api::mvccpb::KeyValue;
pub use scan::{Scan, ScanOptions};
pub use snapshot::Snapshot;
pub use tls::{Tls, TlsPem};
pub use tonic::Code;
pub use transaction::{Condition, Op, Transaction, TxnOutcome};
pub use watch::{Watch, WatchUpdate, Watcher};

#[doc(hidden)]
pub use call::name_program;
pub use options::{Addresses, FailedAttempt, Observer, Options};

/// The API version that this client sends in the metadata of every request.
pub const API_VERSION: &str = "3.7";

/// How long a status client waits for the server's HTTP/2 preface before using the connection
/// anyway. Long enough to detect a server that speaks another protocol.
const PREFACE_WAIT: Duration = Duration::from_millis(250);

/// The keepalive interval of [`Client::connect_to`], and the shortest that [`Options`] allows.
const KEEPALIVE_TIME: Duration = Duration::from_secs(10);

/// A client of one cluster. Clones share the connections, which close when the last clone is
/// dropped.
#[derive(Clone, Debug)]
pub struct Client {
    options: Arc<Options>,
    pem: Arc<TlsPem>,
    namespace: Namespace,
    pool: Arc<Pool>,
    token: Arc<Token>,
    /// Whether watches and lease renewals try other members if theirs has no leader. Otherwise they
    /// fail, as `etcdctl` requires.
    waits_for_leader: bool,
}

impl Client {
    /// Like [`Self::connect`], with default options and keepalive pings, so that watches leave a
    /// member that stops responding. See [`Options::endpoints`] for the syntax.
    pub fn connect_to(endpoints: impl IntoIterator<Item: AsRef<str>>) -> Result<Self, Error> {
        let endpoints = endpoints.into_iter().map(|text| text.as_ref().to_owned()).collect();
        Self::connect(Options { endpoints, keepalive_time: KEEPALIVE_TIME, ..Options::default() })
    }

    /// Starts connecting to all endpoints in the background and returns immediately.
    ///
    /// Fails only if the options are invalid. Must be called within a tokio runtime.
    pub fn connect(options: Options) -> Result<Self, Error> {
        Self::dial(options, TlsPem::default(), Readiness::Preface)
    }

    /// Like [`Self::connect`], with certificates from memory. All endpoints use TLS, unless the
    /// first has the `http` scheme. [`Options::tls`] may supply the server name, and files for what
    /// `pem` lacks.
    pub fn connect_with_pem(mut options: Options, pem: TlsPem) -> Result<Self, Error> {
        options.tls.get_or_insert_default();
        Self::dial(options, pem, Readiness::Preface)
    }

    /// Like [`Self::connect`], but first asks each member whether it has a leader, and avoids it
    /// until it has one. This costs a round trip, and suits a client that sends few requests.
    pub fn connect_preferring_leader(options: Options) -> Result<Self, Error> {
        let has_choice = options.endpoints.len() > 1;
        let readiness = if has_choice { Readiness::Leader } else { Readiness::Preface };
        Self::dial(options, TlsPem::default(), readiness)
    }

    /// Like [`Self::connect`], but also uses a connection on which the server sends no HTTP/2
    /// preface. A quoin member that starts without a quorum behaves that way, and serves only
    /// status requests.
    pub fn connect_for_status(options: Options) -> Result<Self, Error> {
        Self::dial(options, TlsPem::default(), Readiness::PrefaceOrAfter(PREFACE_WAIT))
    }

    /// Like [`Self::connect_for_status`], for another member and with this client's login.
    #[doc(hidden)]
    pub fn for_status_of(&self, endpoint: &str) -> Result<Self, Error> {
        let client = self.dial_one(endpoint, Readiness::PrefaceOrAfter(PREFACE_WAIT))?;
        Ok(Self { token: Arc::clone(&self.token), ..client })
    }

    /// Waits for the first attempt to connect. An RPC would redial until its timeout.
    #[doc(hidden)]
    pub async fn connected(&self) -> Result<(), ConnectFailure> {
        self.pool.connected().await
    }

    /// Returns a client of `endpoint` alone, with this client's options and without its token.
    fn dial_one(&self, endpoint: &str, readiness: Readiness) -> Result<Self, Error> {
        let endpoints = vec![endpoint.to_owned()];
        let options = Options { endpoints, ..Options::clone(&self.options) };
        Self::dial(options, TlsPem::clone(&self.pem), readiness)
    }

    fn dial(options: Options, pem: TlsPem, readiness: Readiness) -> Result<Self, Error> {
        options.check()?;
        let pool = Arc::new(Pool::open(&options.endpoints, &options, &pem, readiness)?);
        Ok(Self {
            options: Arc::new(options),
            pem: Arc::new(pem),
            namespace: Namespace::default(),
            pool,
            token: Arc::default(),
            waits_for_leader: false,
        })
    }

    /// Returns a client whose watches and sessions continue through leader elections.
    fn waiting_for_leader(&self) -> Self {
        Self { waits_for_leader: true, ..self.clone() }
    }

    /// Returns a client that shares these connections but does not report failed attempts.
    #[must_use]
    pub fn without_observer(&self) -> Self {
        let options = Options { observer: None, ..Options::clone(&self.options) };
        Self { options: Arc::new(options), ..self.clone() }
    }

    /// Stores a value under a key.
    pub async fn put(&self, mut request: pb::PutRequest) -> Result<pb::PutResponse, Error> {
        self.prefix_range(&mut request.key, &mut Bytes::new())?;
        let method = Method::of(Rpc::Put);
        let mut response: pb::PutResponse = self.unary(&self.pool, method, request).await?;
        self.namespace.strip_prefix_from_pairs(&mut response.prev_kv);
        Ok(response)
    }

    /// Reads a key or a range of keys.
    pub async fn range(&self, mut request: pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
        self.prefix_range(&mut request.key, &mut request.range_end)?;
        let method = Method::of(Rpc::Range);
        let mut response: pb::RangeResponse = self.unary(&self.pool, method, request).await?;
        self.namespace.strip_prefix_from_pairs(&mut response.kvs);
        Ok(response)
    }

    /// Reads a range of keys as a stream of chunks and merges them into one response. Does not
    /// retry.
    pub async fn range_stream(
        &self,
        mut request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Error> {
        self.prefix_range(&mut request.key, &mut request.range_end)?;
        let mut response = self.collect_range(Rpc::RangeStream.path(), request).await?;
        self.namespace.strip_prefix_from_pairs(&mut response.kvs);
        Ok(response)
    }

    /// Deletes a key or a range of keys.
    pub async fn delete_range(
        &self,
        mut request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Error> {
        self.prefix_range(&mut request.key, &mut request.range_end)?;
        let method = Method::of(Rpc::DeleteRange);
        let mut response: pb::DeleteRangeResponse = self.unary(&self.pool, method, request).await?;
        self.namespace.strip_prefix_from_pairs(&mut response.prev_kvs);
        Ok(response)
    }

    /// Runs a transaction: evaluates the comparisons, then atomically applies the success or the
    /// failure operations.
    pub async fn txn(&self, mut request: pb::TxnRequest) -> Result<pb::TxnResponse, Error> {
        self.prefix_txn(&mut request)?;
        let method = Method::of(Rpc::Txn);
        let mut response: pb::TxnResponse = self.unary(&self.pool, method, request).await?;
        self.namespace.strip_prefix_from_txn(&mut response);
        Ok(response)
    }

    /// Compacts the key history before a revision.
    pub async fn compact(
        &self,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, Error> {
        let method = Method::of(Rpc::Compact);
        self.unary(&self.pool, method, request).await
    }

    /// Lists the members. Unless `linearizable` is set, the server responds from its local state,
    /// which may be stale.
    pub async fn member_list(&self, linearizable: bool) -> Result<pb::MemberListResponse, Error> {
        let method = Method::of(Rpc::MemberList);
        self.unary(&self.pool, method, pb::MemberListRequest { linearizable }).await
    }

    /// Adds a member to the cluster configuration. Start the member afterward.
    pub async fn member_add(
        &self,
        request: pb::MemberAddRequest,
    ) -> Result<pb::MemberAddResponse, Error> {
        let method = Method::of(Rpc::MemberAdd);
        self.unary(&self.pool, method, request).await
    }

    /// Adds a read replica with these peer URLs. A server or proxy without support for replicas
    /// adds a learner instead, which [`quoin_api::replica::is_replica_id`] detects.
    pub async fn member_add_replica(
        &self,
        peer_urls: Vec<String>,
    ) -> Result<pb::MemberAddResponse, Error> {
        let method = Method::of(Rpc::MemberAdd).with_flag(quoin_api::replica::READ_REPLICA);
        let request = pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner: true };
        self.unary(&self.pool, method, request).await
    }

    /// Permanently removes a member.
    pub async fn member_remove(&self, id: u64) -> Result<pb::MemberRemoveResponse, Error> {
        let method = Method::of(Rpc::MemberRemove);
        self.unary(&self.pool, method, pb::MemberRemoveRequest { id }).await
    }

    /// Updates a member's peer URLs.
    pub async fn member_update(
        &self,
        request: pb::MemberUpdateRequest,
    ) -> Result<pb::MemberUpdateResponse, Error> {
        let method = Method::of(Rpc::MemberUpdate);
        self.unary(&self.pool, method, request).await
    }

    /// Promotes a learner to a voter.
    pub async fn member_promote(&self, id: u64) -> Result<pb::MemberPromoteResponse, Error> {
        let method = Method::of(Rpc::MemberPromote);
        self.unary(&self.pool, method, pb::MemberPromoteRequest { id }).await
    }

    /// Returns a pool that connects only to `endpoint`. Opens a temporary pool unless `endpoint` is
    /// the client's only endpoint.
    fn pool_of(&self, endpoint: &str) -> Result<Arc<Pool>, Error> {
        if self.options.endpoints == [endpoint] {
            return Ok(Arc::clone(&self.pool));
        }
        let endpoints = [endpoint.to_owned()];
        Ok(Arc::new(Pool::open(&endpoints, &self.options, &self.pem, Readiness::Preface)?))
    }
}
