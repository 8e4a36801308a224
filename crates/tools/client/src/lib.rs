//! Async client of an etcd cluster: endpoints, balancing, retry, key-value, watch, lease, cluster,
//! maintenance, users and roles, locks and elections.
//!
//! A [`Client`] keeps one HTTP/2 connection per endpoint and sends each request over the next
//! one that is up. A call waits until a connection is up, so a cluster that cannot be reached
//! shows itself as [`Error::Deadline`] and nothing else.
//!
//! Invariants:
//! - A request that changes something is processed at most once: it is repeated only when it was
//!   never sent, or when the server says that it did not take it.
//! - Every call ends at `Options::command_timeout`, whatever the servers do. Watches and the
//!   renewal of leases continue until they are dropped.
//! - What arrives and is not taken waits in bounded queues, and beyond them with the server.
//!
//! The v2 API, which is HTTP and JSON, has a client of its own in [`v2`].
//!
//! Not here: how an error is shown to a person.

mod auth;
mod authenticate;
mod call;
mod certificate;
mod concurrency;
mod connection;
mod credentials;
mod discovery;
mod endpoint;
mod error;
mod forward;
mod inspect;
mod lease;
mod maintenance;
mod options;
mod pool;
mod snapshot;
mod stream;
mod tls;
pub mod v2;
mod watch;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use quoin_api::etcdserverpb as pb;
use quoin_api::rpc::Rpc;

use call::Method;
use credentials::Token;
use pool::Pool;

pub use auth::AuthRequest;
pub use certificate::{Validity, certificate_of, certificate_of_file};
pub use concurrency::{Leaders, Owned, Session};
pub use credentials::Credentials;
pub use discovery::{Discovered, Target, discover, discover_records, look_up_service};
pub use error::Error;
pub use forward::{ForwardedCall, Responses};
pub use lease::KeepAlive;
pub use quoin_api::keys::prefix_end;
pub use snapshot::Snapshot;
pub use tls::Tls;
pub use tonic::Code;
pub use watch::{Watch, WatchUpdate, Watcher};

pub use options::{Addresses, FailedAttempt, Observer, Options};

/// The version of the API that this client speaks, announced with every request.
pub const API_VERSION: &str = "3.7";

/// How long a client for the status waits for a greeting. A wrong protocol shows within this time.
const GREETING_WAIT: Duration = Duration::from_millis(250);

/// A handle on a cluster. Clones share the connections, which close with the last clone.
#[derive(Clone, Debug)]
pub struct Client {
    options: Arc<Options>,
    pool: Arc<Pool>,
    token: Arc<Token>,
}

impl Client {
    /// Begins to connect to all endpoints and returns at once.
    ///
    /// Fails only if the options themselves are wrong. Must be called within a tokio runtime.
    pub fn connect(options: Options) -> Result<Self, Error> {
        Self::dial(options, None)
    }

    /// Like [`Self::connect`], but also uses a server that accepts the connection without greeting.
    /// A quoin member that starts without a quorum does that, and serves only its status.
    pub fn connect_for_status(options: Options) -> Result<Self, Error> {
        Self::dial(options, Some(GREETING_WAIT))
    }

    fn dial(options: Options, greeting_wait: Option<Duration>) -> Result<Self, Error> {
        options.check()?;
        let pool = Arc::new(Pool::open(&options.endpoints, &options, greeting_wait)?);
        Ok(Self { options: Arc::new(options), pool, token: Arc::default() })
    }

    /// Returns a handle on the same connections that reports no failed attempts.
    #[must_use]
    pub fn without_observer(&self) -> Self {
        let options = Options { observer: None, ..Options::clone(&self.options) };
        Self { options: Arc::new(options), ..self.clone() }
    }

    /// Stores a value under a key.
    pub async fn put(&self, request: pb::PutRequest) -> Result<pb::PutResponse, Error> {
        self.unary(&self.pool, Method::of(Rpc::Put), request).await
    }

    /// Reads a key or a range of keys.
    pub async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
        let method = Method::of(Rpc::Range);
        self.unary(&self.pool, method, request).await
    }

    /// Reads a range of keys in chunks and returns the whole. It is not retried.
    pub async fn range_stream(
        &self,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Error> {
        self.collect_range(Rpc::RangeStream.path(), request).await
    }

    /// Deletes a key or a range of keys.
    pub async fn delete_range(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Error> {
        let method = Method::of(Rpc::DeleteRange);
        self.unary(&self.pool, method, request).await
    }

    /// Compares, then runs one of two lists of operations as a whole.
    pub async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, Error> {
        self.unary(&self.pool, Method::of(Rpc::Txn), request).await
    }

    /// Drops the history before a revision.
    pub async fn compact(
        &self,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, Error> {
        let method = Method::of(Rpc::Compact);
        self.unary(&self.pool, method, request).await
    }

    /// Lists the members; `linearizable` asks the leader instead of the endpoint alone.
    pub async fn member_list(&self, linearizable: bool) -> Result<pb::MemberListResponse, Error> {
        let method = Method::of(Rpc::MemberList);
        self.unary(&self.pool, method, pb::MemberListRequest { linearizable }).await
    }

    /// Adds a member, which has not started yet.
    pub async fn member_add(
        &self,
        request: pb::MemberAddRequest,
    ) -> Result<pb::MemberAddResponse, Error> {
        let method = Method::of(Rpc::MemberAdd);
        self.unary(&self.pool, method, request).await
    }

    /// Removes a member for good.
    pub async fn member_remove(&self, id: u64) -> Result<pb::MemberRemoveResponse, Error> {
        let method = Method::of(Rpc::MemberRemove);
        self.unary(&self.pool, method, pb::MemberRemoveRequest { id }).await
    }

    /// Tells the cluster where a member can be reached from now on.
    pub async fn member_update(
        &self,
        request: pb::MemberUpdateRequest,
    ) -> Result<pb::MemberUpdateResponse, Error> {
        let method = Method::of(Rpc::MemberUpdate);
        self.unary(&self.pool, method, request).await
    }

    /// Makes a learner a voter.
    pub async fn member_promote(&self, id: u64) -> Result<pb::MemberPromoteResponse, Error> {
        let method = Method::of(Rpc::MemberPromote);
        self.unary(&self.pool, method, pb::MemberPromoteRequest { id }).await
    }

    /// Connections that lead to `endpoint` only. They last as long as the call unless it is the
    /// only endpoint anyway.
    fn pool_of(&self, endpoint: &str) -> Result<Arc<Pool>, Error> {
        if self.options.endpoints == [endpoint] {
            return Ok(Arc::clone(&self.pool));
        }
        Ok(Arc::new(Pool::open(&[endpoint.to_owned()], &self.options, None)?))
    }
}
