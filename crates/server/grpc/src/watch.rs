//! The Watch service.
//!
//! The store's `WatchHub` selects, orders and encodes the events. Each network thread has a shard:
//! a hub for that thread's streams, and a task that publishes new views to the hub.
//!
//! A stream is an HTTP body that reads watch requests and yields the hub's encoded responses. It
//! also drives the catch-up of its own lagging watchers. The body is polled only while the
//! client's HTTP/2 window is open, so the hub's limits bound the memory used by a client that stops
//! reading.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response};
use hyper::body::{Body as HttpBody, Frame};
use quoin_api::error::Error;
use quoin_api::etcdserverpb::WatchRequest;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::metadata::{COMPACT_REVISION, HISTORY};
use quoin_api::status::{status_response, status_trailers};
use quoin_metrics::ReceivedCounter;
use quoin_store::{PermissionChecker, View};
use tokio::time::Sleep;
use tonic::Status;
use tonic::body::Body;

use super::audit::RpcAudit;
use super::partial_requests::ConnectionBudget;
use super::preflight::{RpcOptions, requires_leader};
use super::requests::RequestStream;
use super::yielding::yield_to_sockets;
use super::{Caller, Services, compression};

mod internal;
mod shard;

pub(super) use internal::{InternalWatch, WatchTarget};
use shard::StreamId;
pub use shard::{PROGRESS_PERIOD_MIN, WatchShard};

/// The maximum number of requests read from a stream before it is polled for responses.
const REQUESTS_PER_TURN: usize = 64;
const AUTH_ENABLED: &str = "etcdserver: authentication has been enabled; watch again";

/// Opens a watch stream whose requests have at most `limit` bytes.
pub(super) fn open<B>(
    services: &Arc<Services>,
    request: Request<B>,
    limit: usize,
    terms: RpcOptions,
    received: Option<ReceivedCounter>,
) -> Response<Body>
where
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let shard = &services.watch;
    let RpcOptions { deadline, encoding } = terms;
    let requires_leader = requires_leader(request.headers());
    let caller = request.extensions().get::<Caller>().cloned().unwrap_or_default();
    let caller = caller.with_token_of(request.headers());
    let id = match shard.open(requires_leader, caller.resumes_streams(), caller.client.clone()) {
        Ok(id) => id,
        Err(status) => return status_response(status),
    };

    let period = shard.progress_period();
    let connection = request.extensions().get::<Arc<ConnectionBudget>>().cloned();
    let token_wait: Option<TokenWait> = if services.waits_for_token(&caller) {
        let services = Arc::clone(services);
        let caller = caller.clone();
        Some(Box::pin(async move { services.await_token(&caller).await }))
    } else {
        None
    };

    let requests = RequestStream::new(request.into_body(), limit, encoding, received, connection);
    let body = WatchBody {
        id,
        services: Arc::clone(services),
        caller,
        token_wait,
        requests: Some(requests),
        deadline: deadline.map(|deadline| Box::pin(tokio::time::sleep(deadline))),
        period,
        progress_due: Box::pin(tokio::time::sleep(period)),
        predates_auth: false,
        is_done: false,
        shard: Arc::clone(shard),
    };

    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    // The history ID changes with a restore or a forced start, so a client that resumes can tell
    // whether its revisions still apply.
    let view = services.member.peek();
    let history = HeaderValue::try_from(view.history_id().to_string());
    response.headers_mut().insert(HISTORY, history.expect("a history ID is a valid header value"));
    response.headers_mut().insert(COMPACT_REVISION, view.compact_revision().into());
    compression::deflate(encoding, response)
}

/// Completes when this member recognizes the client's auth token, or the wait times out.
type TokenWait = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The response body of one watch stream, which also reads the stream's requests.
struct WatchBody<B> {
    services: Arc<Services>,
    shard: Arc<WatchShard>,
    caller: Caller,
    /// If set, no requests are read until this wait for the auth token completes.
    token_wait: Option<TokenWait>,
    id: StreamId,
    /// `None` once the client has half-closed the stream. Responses continue to be sent.
    requests: Option<RequestStream<B, WatchRequest>>,
    deadline: Option<Pin<Box<Sleep>>>,
    period: Duration,
    progress_due: Pin<Box<Sleep>>,
    /// Whether a watcher was created while authentication was off.
    predates_auth: bool,
    is_done: bool,
}

impl<B> WatchBody<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    /// Polls for the next response bytes. An error is the stream's final status.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        if let Some(deadline) = &mut self.deadline
            && deadline.as_mut().poll(context).is_ready()
        {
            return Poll::Ready(Err(Error::ContextDeadlineExceeded.into()));
        }

        self.take_requests(context)?;
        while self.progress_due.as_mut().poll(context).is_ready() {
            self.shard.notify_progress(self.id);
            let next = self.progress_due.deadline() + self.period;
            self.progress_due.as_mut().reset(next);
        }

        let responses = ready!(self.shard.poll_responses(self.id, context));
        // A client that has a password gets its first token when it resumes the stream.
        if self.predates_auth && self.services.member.peek().auth().is_enabled() {
            return Poll::Ready(Err(Status::unavailable(AUTH_ENABLED)));
        }
        Poll::Ready(responses)
    }

    /// Passes received requests to the hub, as long as the stream's queue can hold their responses.
    fn take_requests(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        if let Some(token_wait) = &mut self.token_wait {
            if token_wait.as_mut().poll(context).is_pending() {
                return Ok(());
            }
            self.token_wait = None;
        }

        let Some(requests) = &mut self.requests else { return Ok(()) };
        for _ in 0..REQUESTS_PER_TURN {
            if !self.shard.has_capacity(self.id) {
                // No waker is needed: sending queued bytes frees capacity and polls this again.
                return Ok(());
            }
            match requests.poll(context) {
                Poll::Ready(Some(Ok(request))) => {
                    self.caller.count_message();
                    let mut audit = RpcAudit::for_watch(&self.services, &self.caller, &request);
                    match authorize(&self.services, &self.caller, &request) {
                        Err(error) => {
                            audit.end_with(Some(error));
                            self.shard.reject(self.id, &go_status_text(error));
                        }
                        Ok(user) => {
                            self.predates_auth |= !self.services.member.peek().auth().is_enabled();
                            audit.end_watch(self.shard.request(self.id, user.as_deref(), request));
                        }
                    }
                }
                Poll::Ready(Some(Err(status))) => {
                    self.shard.stream_failed(&status);
                    return Err(status);
                }
                Poll::Ready(None) => {
                    self.requests = None;
                    return Ok(());
                }
                Poll::Pending => return Ok(()),
            }
        }

        // Schedule another poll for the remaining requests, but still send the queued responses
        // now.
        let _pending: Poll<()> = yield_to_sockets(context);
        Ok(())
    }
}

/// Checks that the caller may watch the range of a create request, and returns its name. The check
/// uses `range_end` exactly as sent, because any other end would select different keys.
fn authorize(
    services: &Services,
    caller: &Caller,
    request: &WatchRequest,
) -> Result<Option<String>, Error> {
    let Some(RequestUnion::CreateRequest(create)) = &request.request_union else { return Ok(None) };
    // Let the hub reject a negative start revision first, as etcd does.
    if create.start_revision < 0 {
        return Ok(None);
    }

    // An empty key means the smallest possible key.
    let key = if create.key.is_empty() { &[0][..] } else { &create.key };
    let check = |access: PermissionChecker<'_>| access.check_read(key, &create.range_end);
    let view = services.member.view();
    services.check_read(caller, &view, check)?;
    watcher_name(services, caller, &view).map(Some)
}

/// Returns the user whose permissions a new watcher needs from now on. While authentication is off,
/// that is the one that the client's certificate names.
pub(super) fn watcher_name(
    services: &Services,
    caller: &Caller,
    view: &View,
) -> Result<String, Error> {
    if view.auth().is_enabled() {
        return Ok(services.user_of(caller, view.auth())?.name);
    }
    Ok(caller.common_name.as_deref().unwrap_or_default().to_owned())
}

/// Formats an error as grpc-go prints a status, which is the cancel reason that etcd sends.
fn go_status_text(error: Error) -> String {
    format!("rpc error: code = {} desc = {error}", error.code())
}

impl<B> HttpBody for WatchBody<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.is_done {
            return Poll::Ready(None);
        }
        self.poll(context).map(|next| match next {
            Ok(bytes) => Some(Ok(Frame::data(bytes))),
            Err(status) => {
                self.is_done = true;
                Some(Ok(Frame::trailers(status_trailers(&status))))
            }
        })
    }
}

impl<B> Drop for WatchBody<B> {
    fn drop(&mut self) {
        self.shard.close(self.id);
    }
}

#[cfg(test)]
mod tests;
