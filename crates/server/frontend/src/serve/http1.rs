//! Serves one HTTP/1 connection. Each response is completed before the next request is parsed.
//!
//! Invariants:
//! - A request body is read only as fast as its handler consumes it.
//! - A connection holds no buffers while it is idle or waiting for a watch event.
//! - The connection is closed whenever the start of the next request cannot be determined.
//!
//! See `Router` for dispatch, and `quoin_http_codec::http1` for parsing and framing.

mod request;
mod v2_response;
mod websocket;

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Body as HttpBody;
use quoin_api_v2::{FastPathResponse, V2KeyResponse};
use quoin_grpc::Caller;
use quoin_grpc::clients::OpenClient;
use quoin_grpc::partial_requests::ConnectionBudget;
use quoin_http_codec::http1::{
    self, BodyFraming, Expectation, HeadError, RequestHead, ResponseHead,
};
use quoin_runtime::ClientPresence;
use tokio::io::AsyncWrite;
use tokio::time::Instant;
use tonic::body::Body;

use self::request::{Http1RequestBody, IncomingBody};
use super::client_socket::{ClientSocket, StopSignal, TLS_HANDSHAKE_BYTE, with_read};
use super::router::Router;
use crate::http as endpoints;

/// How long a request head may take to arrive, from its first byte.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum amount of pipelined input buffered while a response is pending. Reading then pauses
/// until the response has been sent.
const PIPELINED_BYTES_MAX: usize = 16 << 10;
/// The output buffer is flushed at this size. Larger body chunks are written without being copied.
const OUTPUT_BYTES: usize = 32 << 10;
/// The maximum amount of unread request body that is discarded to keep the connection reusable, as
/// in Go.
const DISCARD_BYTES_MAX: usize = 256 << 10;
/// The time limit for discarding an unread request body.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(50);
/// The number of CR and LF bytes skipped after a POST, because old clients append them, as in Go.
const STRAY_LINE_ENDS_MAX: usize = 4;

/// The state of an HTTP/1 connection that persists across requests.
pub(super) struct Http1Connection {
    socket: ClientSocket,
    router: Arc<Router>,
    /// Received bytes that have not been consumed yet.
    input: Vec<u8>,
    /// Response bytes that have not been written yet.
    output: Vec<u8>,
    client: OpenClient,
    caller: Caller,
    /// This connection's budget for partially received requests.
    request_budget: Arc<ConnectionBudget>,
}

/// The result of handling a request.
enum HandlerOutput {
    /// A response, and whether the request body was read completely.
    Response(Response<Body>, bool),
    /// A v2 key response from the fast path. The request body was read completely.
    Key(V2KeyResponse),
}

impl Http1Connection {
    /// Wraps a socket on which HTTP/1 was detected.
    pub(super) fn new(socket: ClientSocket, router: Arc<Router>) -> Self {
        let request_budget = router.partial_requests.connection();
        let (client, caller) = socket.register(&router.services);
        Self {
            socket,
            router,
            input: Vec::new(),
            output: Vec::new(),
            client,
            caller,
            request_budget,
        }
    }

    /// Serves requests until either side closes the connection, or until shutdown finds it idle.
    pub(super) async fn run(mut self, mut stopped: StopSignal) -> io::Result<()> {
        let mut skippable = 0;
        loop {
            let is_reusable = match self.next_head(&mut stopped, skippable).await? {
                None => return Ok(()),
                Some(Ok(head)) => {
                    skippable = if head.method == Method::POST { STRAY_LINE_ENDS_MAX } else { 0 };
                    self.serve_request(head).await?
                }
                Some(Err(rejection)) => {
                    self.output.extend_from_slice(&rejection.response());
                    self.flush().await?;
                    false
                }
            };
            if !is_reusable {
                return self.socket.close().await;
            }
        }
    }

    /// Reads the next request head. Returns `None` if the connection should be closed without a
    /// response.
    ///
    /// Up to `skippable` leading CR and LF bytes are ignored, because old clients append them to a
    /// POST. The inner error is a rejection to send to the client.
    async fn next_head(
        &mut self,
        stopped: &mut StopSignal,
        mut skippable: usize,
    ) -> io::Result<Option<Result<RequestHead, HeadError>>> {
        let mut charge = self.request_budget.charge();
        let mut searched = 0;
        let mut deadline = None;
        loop {
            let first = self.input.iter().take(skippable);
            let stray = first.take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
            self.input.drain(..stray);
            skippable -= stray;

            // Reject a TLS handshake at once. Otherwise the client would wait for a ServerHello
            // while the server waits for the end of the head.
            if self.input.first() == Some(&TLS_HANDSHAKE_BYTE) {
                return Ok(Some(Err(http1::MALFORMED)));
            }

            let length = http1::head_length(&self.input, searched);
            if length.unwrap_or(self.input.len()) > http1::HEAD_BYTES_MAX {
                return Ok(Some(Err(HeadError::TooLarge)));
            }
            if let Some(length) = length {
                let head = Bytes::copy_from_slice(&self.input[..length]);
                self.input.drain(..length);
                return Ok(Some(RequestHead::parse(&head)));
            }

            // Charge incomplete heads to the shared budget, so that many connections cannot exhaust
            // memory.
            if charge.add(self.input.len() - searched).is_err() {
                return Ok(None);
            }
            searched = self.input.len();

            let count = if searched == 0 {
                // Free the buffers, so that an idle connection holds only its socket.
                self.input = Vec::new();
                self.output = Vec::new();
                tokio::select! {
                    biased;
                    count = self.read() => count?,
                    _ = stopped.changed() => return Ok(None),
                }
            } else {
                let deadline = *deadline.get_or_insert_with(|| Instant::now() + HEAD_TIMEOUT);
                match tokio::time::timeout_at(deadline, self.read()).await {
                    Ok(count) => count?,
                    Err(_) => return Ok(None),
                }
            };
            if count == 0 {
                return Ok(None);
            }
        }
    }

    /// Serves one request. Returns whether the connection can be reused.
    async fn serve_request(&mut self, head: RequestHead) -> io::Result<bool> {
        self.client.count_request(&head.headers);
        let method = head.method.clone();
        let version = head.version;
        let keeps_alive = head.keeps_alive;
        if head.expectation == Expectation::Unknown {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::EXPECTATION_FAILED;
            self.respond(response, &method, version, false).await?;
            return Ok(false);
        }
        if self.is_for_websocket(&head) {
            return self.serve_websocket(head).await;
        }

        // Abort a gateway response soon after its `grpc-timeout`, even if the client stops reading.
        let lifetime = quoin_grpc::call::lifetime(head.target.path(), &head.headers);
        let cutoff = lifetime.and_then(|lifetime| Instant::now().checked_add(lifetime));
        let (response, is_body_read) = match self.handle(head).await? {
            HandlerOutput::Response(response, is_body_read) => (response, is_body_read),
            HandlerOutput::Key(reply) => {
                let keeps_alive = !self.is_stopping();
                let cluster_id = self.cluster_id();
                let is_open = self.router.config.cors.allows_all();
                with_date(|date| {
                    let out = &mut self.output;
                    v2_response::write(&reply, cluster_id, date, is_open, keeps_alive, out)
                });
                self.flush().await?;
                return Ok(keeps_alive);
            }
        };

        // A client behind a load balancer reaches another member only with a new connection.
        let is_closing = response.headers().contains_key(http::header::CONNECTION)
            || self.router.member.is_withdrawn()
            || self.is_stopping();
        let keeps_alive = keeps_alive && is_body_read && !is_closing;
        let responded = self.respond(response, &method, version, keeps_alive);
        let Some(cutoff) = cutoff else { return responded.await };
        let responded = Box::pin(tokio::time::timeout_at(cutoff, responded)).await;
        responded.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Returns whether a response must announce the end of the connection. The client would
    /// otherwise send its next request into a socket that is about to close.
    fn is_stopping(&self) -> bool {
        *self.router.services.stopped.borrow()
    }

    fn cluster_id(&self) -> u64 {
        self.router.member.cluster_id
    }

    /// Runs a request's handler, and feeds it the body as it arrives. Returns the unsent response,
    /// and whether the whole body was consumed, which reusing the connection requires.
    async fn handle(&mut self, head: RequestHead) -> io::Result<HandlerOutput> {
        let RequestHead { method, target, version, headers, body, expectation, keeps_alive } = head;
        let mut decoder = body;
        // With `Expect: 100-continue`, send the interim response when the handler first reads the
        // body, even if the body has already arrived.
        let expects_continue = expectation == Expectation::Continue && !decoder.is_end();
        let mut first = Vec::new();
        let decoded = decoder.decode(&self.input, &mut first);
        self.input.drain(..*decoded.as_ref().unwrap_or(&0));
        let is_complete = decoder.is_end() && !expects_continue;

        if is_complete
            && keeps_alive
            && version == http::Version::HTTP_11
            && self.router.is_serving()
            && !self.is_stopping()
        {
            match self.try_v2_fast_path(&method, &target, &headers, &first).await {
                Some(FastPathResponse::Key(reply)) => return Ok(HandlerOutput::Key(reply)),
                Some(FastPathResponse::Response(response)) => {
                    return Ok(HandlerOutput::Response(*response, true));
                }
                None => {}
            }
        }

        let (body, incoming) = if is_complete {
            (Http1RequestBody::complete(first), None)
        } else {
            let incoming = IncomingBody::new(decoder, first, decoded.err(), expects_continue);
            (Http1RequestBody::incoming(&incoming), Some(incoming))
        };

        // Cancel a gateway call if its client disconnects, because a call such as Lock can block
        // indefinitely.
        let cancels_on_disconnect = target.path().starts_with("/v3");
        // Any other handler runs to its end, as in etcd, but its writes are abandoned.
        let abandons_writes = !cancels_on_disconnect && method != Method::GET;
        let mut presence = if abandons_writes { Some(ClientPresence::default()) } else { None };

        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = target;
        *request.version_mut() = version;
        *request.headers_mut() = headers;
        request.extensions_mut().insert(self.caller.clone());
        // A gateway call needs the budget even for a complete body, because it may wait for a
        // permit.
        if !is_complete || cancels_on_disconnect {
            request.extensions_mut().insert(Arc::clone(&self.request_budget));
        }

        let mut reply = self.router.dispatch(request);
        if let Some(presence) = &presence {
            reply = Box::pin(presence.scope(reply));
        }

        // The handler and the socket share this task. Poll the handler first, and read from the
        // socket only when the handler is waiting for its body or a disconnect must be detected.
        let response = poll_fn(|context| {
            loop {
                if let Poll::Ready(response) = reply.as_mut().poll(context) {
                    return Poll::Ready(io::Result::Ok(response));
                }
                let Some(incoming) = incoming.as_ref().filter(|it| it.has_waiting_reader()) else {
                    let is_read = incoming.as_ref().is_none_or(IncomingBody::is_finished);
                    if is_read {
                        watch_presence(&mut self.socket, &mut self.input, &mut presence, context);
                    }
                    let watches = cancels_on_disconnect && is_read;
                    return if watches { self.poll_disconnect(context) } else { Poll::Pending };
                };
                ready!(self.poll_body(context, incoming))?;
            }
        });
        let response = response.await?;

        let is_read = match &incoming {
            Some(incoming) => self.drain(incoming).await?,
            None => true,
        };
        Ok(HandlerOutput::Response(response, is_read))
    }

    /// Serves a fully received v2 key request without the general router. Returns `None` if it does
    /// not qualify. A write is abandoned if its client disconnects, but its handler still finishes.
    async fn try_v2_fast_path(
        &mut self,
        method: &Method,
        target: &http::Uri,
        headers: &http::HeaderMap,
        body: &[u8],
    ) -> Option<FastPathResponse> {
        let Router { v2, services, .. } = &*self.router;
        // Pinned here, because every future that took the handler by value would hold a copy of it.
        let caller = &self.caller;
        let handler =
            pin!(endpoints::try_v2_fast_path(v2, services, caller, method, target, headers, body));
        if method == Method::GET {
            return handler.await;
        }
        outlive_client(&mut self.socket, &mut self.input, handler).await
    }

    /// Reads more of a request body for the handler, sending `100 Continue` first if needed.
    fn poll_body(
        &mut self,
        context: &mut Context<'_>,
        incoming: &IncomingBody,
    ) -> Poll<io::Result<()>> {
        if incoming.take_continue() {
            self.output.extend_from_slice(http1::CONTINUE);
        }
        ready!(self.poll_flush(context))?;
        if incoming.wake_if_ready() {
            return Poll::Ready(Ok(()));
        }

        let count = ready!(self.poll_read(context))?;
        let used = incoming.feed(&self.input, count == 0);
        self.input.drain(..used);
        Poll::Ready(Ok(()))
    }

    /// Discards the part of the body that the handler did not read. Returns false if the rest is
    /// too large or too slow, or if the client is still waiting for `100 Continue`.
    async fn drain(&mut self, incoming: &IncomingBody) -> io::Result<bool> {
        let mut left = DISCARD_BYTES_MAX;
        let drained = poll_fn(|context| {
            loop {
                let Some(next) = left.checked_sub(incoming.discard()) else {
                    return Poll::Ready(io::Result::Ok(false));
                };
                left = next;
                if incoming.waits_for_continue() {
                    return Poll::Ready(Ok(false));
                }
                if incoming.is_finished() {
                    return Poll::Ready(Ok(incoming.is_complete()));
                }
                ready!(self.poll_body(context, incoming))?;
            }
        });
        tokio::time::timeout(DISCARD_TIMEOUT, drained).await.unwrap_or(Ok(false))
    }

    /// Writes a response. Returns whether the connection can be reused.
    async fn respond(
        &mut self,
        response: Response<Body>,
        method: &Method,
        version: http::Version,
        keeps_alive: bool,
    ) -> io::Result<bool> {
        /// The size of a typical response head.
        const HEAD_BYTES: usize = 512;
        let (head, mut body) = response.into_parts();
        let has_body = !(head.status.is_informational()
            || matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED));
        let framing = match body.size_hint().exact() {
            _ if !has_body => BodyFraming::None,
            Some(length) => BodyFraming::FixedLength(length),
            None if *method == Method::HEAD => BodyFraming::None,
            None if version == http::Version::HTTP_10 => BodyFraming::UntilClose,
            None => BodyFraming::Chunked,
        };
        let keeps_alive = keeps_alive && framing != BodyFraming::UntilClose;

        let body_bytes = usize::try_from(body.size_hint().lower()).unwrap_or(OUTPUT_BYTES);
        self.output.reserve(HEAD_BYTES + body_bytes.min(OUTPUT_BYTES));
        with_date(|date| {
            let status = head.status;
            let headers = &head.headers;
            let head = ResponseHead { version, status, headers, date, body: framing, keeps_alive };
            head.write(&mut self.output);
        });
        drop(head);

        if has_body && *method != Method::HEAD {
            let is_chunked = framing == BodyFraming::Chunked;
            while let Some(chunk) = poll_fn(|context| self.poll_chunk(context, &mut body)).await? {
                self.send_chunk(&chunk, is_chunked).await?;
            }
            if is_chunked {
                self.output.extend_from_slice(b"0\r\n\r\n");
            }
        }

        self.flush().await?;
        Ok(keeps_alive)
    }

    /// Polls for the next chunk of a response body. While the body is pending, flushes the output
    /// and fails if the client disconnects.
    fn poll_chunk(
        &mut self,
        context: &mut Context<'_>,
        body: &mut Body,
    ) -> Poll<io::Result<Option<Bytes>>> {
        loop {
            match Pin::new(&mut *body).poll_frame(context) {
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => return Poll::Ready(Ok(Some(data))),
                    // Drop trailers, which only gRPC uses.
                    Err(_) => continue,
                },
                // Close the connection without finishing the body, so that the client sees the
                // truncation.
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(io::Error::other(error))),
                Poll::Ready(None) => return Poll::Ready(Ok(None)),
                Poll::Pending => {}
            }

            ready!(self.poll_flush(context))?;
            self.output = Vec::new();
            return self.poll_disconnect(context);
        }
    }

    /// Resolves to an error when the client disconnects. Buffers any input that arrives meanwhile.
    fn poll_disconnect<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        poll_disconnect(&mut self.socket, &mut self.input, context).map(Err)
    }

    /// Sends part of a response body. Small parts are buffered, and a large one is written directly
    /// to avoid a copy.
    async fn send_chunk(&mut self, chunk: &[u8], is_chunked: bool) -> io::Result<()> {
        if is_chunked {
            self.output.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
        }

        if chunk.len() < OUTPUT_BYTES {
            self.output.extend_from_slice(chunk);
        } else {
            self.flush().await?;
            let mut rest = chunk;
            while !rest.is_empty() {
                self.client.set_unsent(rest.len());
                let write = |context: &mut Context<'_>| {
                    Pin::new(&mut self.socket).poll_write(context, rest)
                };
                match poll_fn(write).await? {
                    0 => return Err(io::ErrorKind::WriteZero.into()),
                    written => rest = &rest[written..],
                }
            }
        }

        if is_chunked {
            self.output.extend_from_slice(b"\r\n");
        }
        if self.output.len() < OUTPUT_BYTES { Ok(()) } else { self.flush().await }
    }

    /// Appends the available input to the buffer. Returns the number of bytes read, or 0 at EOF.
    async fn read(&mut self) -> io::Result<usize> {
        poll_fn(|context| self.poll_read(context)).await
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        poll_read(&mut self.socket, &mut self.input, context)
    }

    async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_flush(context)).await
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            self.client.set_unsent(self.output.len());
            let count = ready!(Pin::new(&mut self.socket).poll_write(context, &self.output))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.output.drain(..count);
        }
        self.client.set_unsent(0);
        // The TLS layer may still hold buffered data.
        Pin::new(&mut self.socket).poll_flush(context)
    }
}

/// Runs `handler` to its end, and abandons its writes if the client disconnects meanwhile.
async fn outlive_client<T>(
    socket: &mut ClientSocket,
    input: &mut Vec<u8>,
    handler: Pin<&mut impl Future<Output = T>>,
) -> T {
    let presence = ClientPresence::default();
    let mut handler = pin!(presence.scope(handler));
    let mut presence = Some(presence);
    poll_fn(|context| {
        let polled = handler.as_mut().poll(context);
        if polled.is_pending() {
            watch_presence(socket, input, &mut presence, context);
        }
        polled
    })
    .await
}

/// Drops `presence` if the client has disconnected, which marks the handler's pending writes as
/// abandoned. Pipelined bytes are appended to `input`.
fn watch_presence(
    socket: &mut ClientSocket,
    input: &mut Vec<u8>,
    presence: &mut Option<ClientPresence>,
    context: &mut Context<'_>,
) {
    if presence.is_some() && poll_disconnect(socket, input, context).is_ready() {
        *presence = None;
    }
}

/// Resolves when the client disconnects. Appends the bytes that arrive meanwhile to `input`.
///
/// Once `input` is full, it stops reading and registers no waker, so a disconnect goes unnoticed.
fn poll_disconnect(
    socket: &mut ClientSocket,
    input: &mut Vec<u8>,
    context: &mut Context<'_>,
) -> Poll<io::Error> {
    while input.len() < PIPELINED_BYTES_MAX {
        match ready!(poll_read(socket, input, context)) {
            Ok(0) => return Poll::Ready(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => {}
            Err(error) => return Poll::Ready(error),
        }
    }
    Poll::Pending
}

/// Appends the available bytes to `input`. Returns their number, or 0 at EOF.
fn poll_read(
    socket: &mut ClientSocket,
    input: &mut Vec<u8>,
    context: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    let length = ready!(socket.poll_read(context))?;
    with_read(length, |bytes| input.extend_from_slice(bytes));
    Poll::Ready(Ok(length))
}

/// Calls `write` with the current `Date` header value, which each thread formats once per second.
fn with_date(write: impl FnOnce(&str)) {
    thread_local! {
        static DATE: RefCell<(u64, String)> = RefCell::default();
    }

    let now = SystemTime::now();
    let second = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    DATE.with_borrow_mut(|(written, date)| {
        if *written != second {
            *written = second;
            *date = httpdate::fmt_http_date(now);
        }
        write(date);
    });
}
