//! Runs a unary RPC with its deadline and retry policy.
//!
//! - A request that the server did not process because the connection was closing is resent on the
//!   next connection and does not count as an attempt.
//! - A read is retried while the server returns `Unavailable` or times out.
//! - A write that was sent is retried only if the server reports that it was not proposed: a
//!   learner rejected it and other endpoints exist, or the server had no leader.
//! - The client backs off briefly after each round of attempts on a quorum of the endpoints.

use std::error::Error as _;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message;
use quoin_api::BytesCodec;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_api::rpc::Rpc;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::client::Grpc;
use tonic::metadata::{AsciiMetadataValue, MetadataValue};
use tonic::{Code, Request, Status};

use crate::connection::{EndpointConnection, Unprocessed};
use crate::credentials::TOKEN;
use crate::pool::Pool;
use crate::{API_VERSION, Addresses, Client, ConnectionFailure, Error, FailedAttempt};

const LIBRARY: &str = concat!("quoin-client/", env!("CARGO_PKG_VERSION"));
static USER_AGENT: OnceLock<AsciiMetadataValue> = OnceLock::new();

/// Adds the name of one of quoin's programs to the user agent, unless a request was already sent.
#[doc(hidden)]
pub fn name_program(name: &'static str) {
    USER_AGENT.get_or_init(|| format!("{name} {LIBRARY}").parse().expect("a name is ASCII"));
}

/// The maximum number of attempts per RPC.
pub(crate) const MAX_ATTEMPTS: u32 = 100;
/// The backoff between rounds of attempts, before jitter.
const BACKOFF: Duration = Duration::from_millis(25);
/// The minimum time before the deadline at which a write may be retried after a server timeout.
/// Closer to the deadline, clock drift may have made the server time out on a write that it had
/// already proposed.
const WRITE_RETRY_MARGIN: Duration = Duration::from_millis(100);
/// A timeout long enough to mean "no deadline". Longer timeouts are clamped to it.
pub(crate) const NO_TIMEOUT: Duration = Duration::from_hours(876000);

/// A gRPC method and its retry policy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Method {
    path: &'static str,
    retry: RetryPolicy,
    requires_leader: bool,
    /// A metadata key that is sent with the value `true`.
    flag: Option<&'static str>,
}

impl Method {
    pub(crate) fn new(path: &'static str, retry: RetryPolicy) -> Self {
        Self { path, retry, requires_leader: false, flag: None }
    }

    /// Sets the metadata key `flag` on the request.
    pub(crate) fn with_flag(self, flag: &'static str) -> Self {
        Self { flag: Some(flag), ..self }
    }

    /// Returns an RPC with the retry rule that its idempotence implies.
    pub(crate) fn of(rpc: Rpc) -> Self {
        Self::new(
            rpc.path(),
            if rpc.is_read() { RetryPolicy::IfUnavailable } else { RetryPolicy::IfUnprocessed },
        )
    }

    /// Makes the RPC fail immediately with `NoLeader` if the server has no leader. That error is
    /// neither retried nor reported to the observer.
    pub(crate) fn requiring_leader(self) -> Self {
        Self { requires_leader: true, ..self }
    }
}

/// The retry policy for a request that has already been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// For reads: retry whenever the server is unavailable or times out.
    IfUnavailable,
    /// For writes: retry only if the server reports that it did not process the request.
    IfUnprocessed,
}

impl RetryPolicy {
    /// Returns whether to retry after `error`, given the number of endpoints and the time `left`
    /// before the deadline.
    pub(crate) fn allows(self, error: &Error, endpoints: usize, left: Duration) -> bool {
        match error {
            // The client's own deadline has passed.
            Error::Deadline { .. } => return false,
            Error::Server(EtcdError::NotSupportedForLearner) if endpoints > 1 => return true,
            _ if error.is_withdrawal() => return endpoints > 1,
            // A server without a leader times out before the client does, and has not proposed the
            // request.
            Error::Server(EtcdError::ContextDeadlineExceeded) if left >= WRITE_RETRY_MARGIN => {
                return true;
            }
            _ => {}
        }
        let transient = [Code::Unavailable, Code::DeadlineExceeded, Code::Cancelled];
        self == Self::IfUnavailable && error.code().is_some_and(|code| transient.contains(&code))
    }
}

/// The error of a failed attempt, with the addresses of the connection that it used.
struct AttemptFailure {
    error: Error,
    addresses: Option<Addresses>,
}

impl Client {
    /// Sends a unary RPC, retrying according to `method` and renewing the auth token if the server
    /// rejects it.
    pub(crate) async fn unary<Req, Resp>(
        &self,
        pool: &Pool,
        method: Method,
        request: Req,
    ) -> Result<Resp, Error>
    where
        Req: Message,
        Resp: Message + Default,
    {
        let request = Bytes::from(request.encode_to_vec());
        let deadline = self.deadline();
        let mut attempt = 0;
        loop {
            match self.retry(pool, method, &request, deadline, &mut attempt).await {
                Err(error) if attempt < MAX_ATTEMPTS && self.needs_token(&error) => {
                    self.renew_token(deadline).await?;
                }
                result => return decode(result?),
            }
        }
    }

    /// Sends a unary RPC, retrying according to `method`. Increments `attempt` after each failure.
    pub(crate) async fn retry(
        &self,
        pool: &Pool,
        method: Method,
        request: &Bytes,
        deadline: Instant,
        attempt: &mut u32,
    ) -> Result<Bytes, Error> {
        loop {
            let failure = match self.attempt(pool, method, request, deadline).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            if method.requires_leader && failure.error == Error::Server(EtcdError::NoLeader) {
                return Err(failure.error);
            }

            self.observe(pool, method, *attempt, &failure);
            *attempt += 1;

            let left = deadline.saturating_duration_since(Instant::now());
            let may_retry = method.retry.allows(&failure.error, pool.len(), left);
            if *attempt >= MAX_ATTEMPTS || !may_retry {
                // The server received the deadline and may time out just before the client does.
                // Report both cases as the client's deadline.
                let timed_out = match failure.error {
                    Error::Server(EtcdError::ContextDeadlineExceeded) => left < WRITE_RETRY_MARGIN,
                    Error::Server(EtcdError::Timeout) => left.is_zero(),
                    _ => false,
                };
                let over = Error::Deadline { unreachable: None };
                return Err(if timed_out { over } else { failure.error });
            }

            // Back off after trying a quorum of the endpoints: if that many fail, the cluster is
            // likely unavailable, and trying the rest at once would not help.
            let round = u32::try_from(pool.len() / 2 + 1).unwrap_or(u32::MAX);
            if attempt.is_multiple_of(round) && timeout_at(deadline, backoff()).await.is_err() {
                return Err(Error::Deadline { unreachable: None });
            }
        }
    }

    /// Sends a streaming range request and merges the chunks into one response. Makes a single
    /// attempt, and does not report a failure to the observer.
    pub(crate) async fn collect_range(
        &self,
        path: &'static str,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Error> {
        let deadline = self.deadline();
        let collect = async {
            self.renew_token(deadline).await?;
            let connection = self.pool.next().await;
            let request = self.request(request.encode_to_vec().into(), deadline)?;
            let path = PathAndQuery::from_static(path);
            let stream = self.grpc(connection).server_streaming(request, path, BytesCodec).await?;
            let mut stream = stream.into_inner();
            let mut whole = pb::RangeResponse::default();
            while let Some(chunk) = stream.message().await? {
                let chunk: pb::RangeStreamResponse = decode(chunk)?;
                append(&mut whole, chunk.range_response.unwrap_or_default());
            }
            Ok(whole)
        };
        match timeout_at(deadline, collect).await {
            Ok(outcome) => outcome,
            Err(_) => Err(self.deadline_error()),
        }
    }

    async fn attempt(
        &self,
        pool: &Pool,
        method: Method,
        request: &Bytes,
        deadline: Instant,
    ) -> Result<Bytes, AttemptFailure> {
        loop {
            if Instant::now() >= deadline {
                let error = Error::Deadline { unreachable: None };
                return Err(AttemptFailure { error, addresses: None });
            }
            let Ok(connection) = timeout_at(deadline, pool.next()).await else {
                return Err(AttemptFailure { error: unreachable(pool), addresses: None });
            };

            let addresses = connection.addresses;
            let failed = |error| AttemptFailure { error, addresses };
            let mut request = self.request(request.clone(), deadline).map_err(failed)?;
            self.set_method_metadata(method, &mut request);

            let path = PathAndQuery::from_static(method.path);
            let mut grpc = self.grpc(connection);
            match timeout_at(deadline, grpc.unary(request, path, BytesCodec)).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                // Yield so that the connection's task can remove it from the pool. The deadline
                // bounds this loop.
                Ok(Err(status)) if is_unprocessed(&status) => tokio::task::yield_now().await,
                Ok(Err(status)) => return Err(failed(status.into())),
                Err(_) => return Err(failed(Error::Deadline { unreachable: None })),
            }
        }
    }

    /// Adds the metadata that `method` needs, and removes the metadata that it must not carry.
    fn set_method_metadata(&self, method: Method, request: &mut Request<Bytes>) {
        let leader_flag = method.requires_leader.then_some("hasleader");
        for key in leader_flag.into_iter().chain(method.flag) {
            request.metadata_mut().insert(key, MetadataValue::from_static("true"));
        }

        // etcd 3.4 rejects even a login if it carries the invalid token that it is to replace.
        if method.path == Rpc::Authenticate.path() {
            request.metadata_mut().remove(TOKEN);
        }
        self.add_status_password(method.path, request);
    }

    /// Returns the deadline for an RPC that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        deadline_after(self.options.command_timeout)
    }

    /// Returns the error for a stream that exceeded its deadline.
    pub(crate) fn deadline_error(&self) -> Error {
        if self.pool.is_connected() {
            return Error::Deadline { unreachable: None };
        }
        unreachable(&self.pool)
    }

    pub(crate) fn request(
        &self,
        message: Bytes,
        deadline: Instant,
    ) -> Result<Request<Bytes>, Error> {
        let (size, limit) = (message.len(), self.options.send_limit());
        if size > limit {
            let message = format!("trying to send message larger than max ({size} vs. {limit})");
            return Err(Error::Status { code: Code::ResourceExhausted, message });
        }
        let mut request = self.with_metadata(message);
        let left = deadline.saturating_duration_since(Instant::now());
        // The server starts a timer for every deadline, so send none if there is no timeout.
        if self.options.command_timeout.is_some() {
            request.set_timeout(left);
        }
        Ok(request)
    }

    /// Wraps `message` in a request with the API version, the user agent and the auth token.
    pub(crate) fn with_metadata<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let version = MetadataValue::from_static(API_VERSION);
        request.metadata_mut().insert("client-api-version", version);
        let agent = USER_AGENT.get_or_init(|| MetadataValue::from_static(LIBRARY));
        request.metadata_mut().insert("user-agent", agent.clone());
        self.token.attach(&mut request);
        request
    }

    pub(crate) fn grpc(&self, connection: EndpointConnection) -> Grpc<EndpointConnection> {
        let origin = connection.origin.clone();
        // `request` checks the send limit instead of tonic, to return etcd's error message.
        Grpc::with_origin(connection, origin).max_decoding_message_size(self.options.recv_limit())
    }

    fn observe(&self, pool: &Pool, method: Method, attempt: u32, failure: &AttemptFailure) {
        if let Some(observer) = &self.options.observer {
            observer.observe(&FailedAttempt {
                target: pool.first(),
                addresses: failure.addresses,
                method: method.path,
                attempt,
                error: &failure.error,
            });
        }
    }
}

/// Returns the error for an RPC that found no connection, with the last connection failure.
fn unreachable(pool: &Pool) -> Error {
    let reason = match pool.last_failure() {
        Some(failure) => failure.grpc_text(),
        None => "context deadline exceeded while waiting for connections to become ready".into(),
    };
    Error::Deadline { unreachable: Some(ConnectionFailure(reason)) }
}

/// Decodes a response.
pub(crate) fn decode<Resp: Message + Default>(response: Bytes) -> Result<Resp, Error> {
    Resp::decode(response).map_err(|error| Status::internal(error.to_string()).into())
}

/// Returns the deadline `limit` from now, or a far-future deadline if `limit` is `None`.
pub(crate) fn deadline_after(limit: Option<Duration>) -> Instant {
    Instant::now() + limit.unwrap_or(NO_TIMEOUT).min(NO_TIMEOUT)
}

pub(crate) fn is_unprocessed(status: &Status) -> bool {
    status.source().is_some_and(|source| source.is::<Unprocessed>())
}

/// Merges a range chunk into `whole`. The header of the latest chunk wins.
fn append(whole: &mut pb::RangeResponse, chunk: pb::RangeResponse) {
    whole.kvs.extend(chunk.kvs);
    whole.header = chunk.header.or_else(|| whole.header.take());
    whole.more |= chunk.more;
    if chunk.count != 0 {
        whole.count = chunk.count;
    }
}

/// Sleeps for [`BACKOFF`] with 10% jitter, so that clients do not retry in lockstep.
pub(crate) async fn backoff() {
    sleep(BACKOFF * fastrand::u32(900..=1100) / 1000).await;
}
