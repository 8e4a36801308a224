//! One connection of HTTP/1: requests one after the other, each answered before the next is read.
//!
//! Invariants:
//! - Nothing is read that is not asked for: a body arrives as fast as the handler takes it.
//! - A connection that waits, for a request or for a change that a client wants to see, holds no
//!   buffer.
//! - What cannot be told apart from the next request ends the connection.
//!
//! Not here: what a request means (`Router`), how heads and bodies look
//! (`quoin_http_codec::http1`).

mod key_answer;
mod request;
mod websocket;

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Body as HttpBody;
use quoin_api_v2::{KeyAnswer, Usual};
use quoin_grpc::Caller;
use quoin_grpc::unfinished::OnConnection;
use quoin_http_codec::http1::{
    self, Expectation, Refusal, RequestHead, ResponseBody, ResponseHead,
};
use tokio::io::AsyncWrite;
use tokio::time::Instant;
use tonic::body::Body;

use self::request::{Arriving, RequestBody};
use super::connection::{HANDSHAKE, Stopped};
use super::opened::{Opened, with_read};
use super::router::Router;
use crate::http as endpoints;

/// How long the rest of a head may take to arrive.
const HEAD_TIME_MAX: Duration = Duration::from_secs(10);
/// Bytes that a client may send while it waits for a response. Beyond, nothing is read until it has
/// it.
const KEPT_BYTES_MAX: usize = 16 << 10;
/// Bytes of output that are collected before they are written, and of a part that is not copied
/// there.
const OUTPUT_BYTES: usize = 32 << 10;
/// Bytes of a body that are read although nobody wants them, so that the connection can go on. As
/// in Go.
const UNWANTED_BYTES_MAX: usize = 256 << 10;
/// How long that may take.
const UNWANTED_TIME_MAX: Duration = Duration::from_millis(50);
/// CR and LF bytes that are skipped after a POST, because old clients append them. As in Go.
const STRAY_LINE_ENDS_MAX: usize = 4;

/// A connection between two requests.
pub(super) struct Connection {
    socket: Opened,
    router: Arc<Router>,
    /// What has arrived and was not used.
    input: Vec<u8>,
    /// What has not left.
    output: Vec<u8>,
    caller: Caller,
    /// What the requests of this connection hold while they are not whole.
    on_connection: Arc<OnConnection>,
}

/// What came of a request.
enum Handled {
    /// A response, and whether the whole request was read.
    Response(Response<Body>, bool),
    /// A key of the v2 API, of a request that was read.
    Key(KeyAnswer),
}

impl Connection {
    /// A connection whose client begins to speak HTTP/1.
    pub(super) fn new(socket: Opened, router: Arc<Router>) -> Self {
        let on_connection = router.unfinished.connection();
        let caller = socket.caller(router.config.client_cert_auth);
        Self { socket, router, input: Vec::new(), output: Vec::new(), caller, on_connection }
    }

    /// Serves requests until a side ends the connection, or until the stop between two requests.
    pub(super) async fn run(mut self, mut stopped: Stopped) -> io::Result<()> {
        let mut skippable = 0;
        loop {
            let goes_on = match self.next_head(&mut stopped, skippable).await? {
                None => return Ok(()),
                Some(Ok(head)) => {
                    skippable = if head.method == Method::POST { STRAY_LINE_ENDS_MAX } else { 0 };
                    self.serve_request(head).await?
                }
                Some(Err(refusal)) => {
                    self.output.extend_from_slice(&refusal.response());
                    self.flush().await?;
                    false
                }
            };
            if !goes_on {
                return self.socket.end().await;
            }
        }
    }

    /// Reads the head of the next request; none if the client wants nothing more.
    async fn next_head(
        &mut self,
        stopped: &mut Stopped,
        mut skippable: usize,
    ) -> io::Result<Option<Result<RequestHead, Refusal>>> {
        let mut charge = self.on_connection.charge();
        let mut searched = 0;
        let mut deadline = None;
        loop {
            let first = self.input.iter().take(skippable);
            let stray = first.take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
            self.input.drain(..stray);
            skippable -= stray;
            // A TLS client would wait for a response, and the server for the end of a head.
            if self.input.first() == Some(&HANDSHAKE) {
                return Ok(Some(Err(http1::MALFORMED)));
            }
            let length = http1::head_length(&self.input, searched);
            if length.unwrap_or(self.input.len()) > http1::HEAD_BYTES_MAX {
                return Ok(Some(Err(Refusal::TooLarge)));
            }
            if let Some(length) = length {
                let head = Bytes::copy_from_slice(&self.input[..length]);
                self.input.drain(..length);
                return Ok(Some(RequestHead::parse(&head)));
            }
            // Heads without an end on many connections are bounded together.
            if charge.add(self.input.len() - searched).is_err() {
                return Ok(None);
            }
            searched = self.input.len();
            let count = if searched == 0 {
                // An idle connection holds nothing but its socket.
                self.input = Vec::new();
                self.output = Vec::new();
                tokio::select! {
                    biased;
                    count = self.read() => count?,
                    _ = stopped.changed() => return Ok(None),
                }
            } else {
                let deadline = *deadline.get_or_insert_with(|| Instant::now() + HEAD_TIME_MAX);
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

    /// Answers a request. Returns whether another one may follow.
    async fn serve_request(&mut self, head: RequestHead) -> io::Result<bool> {
        let (method, version, keeps_alive) = (head.method.clone(), head.version, head.keeps_alive);
        if head.expectation == Expectation::Unknown {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::EXPECTATION_FAILED;
            self.respond(response, &method, version, false).await?;
            return Ok(false);
        }
        if self.is_for_websocket(&head) {
            return self.serve_websocket(head).await;
        }
        let lifetime = quoin_grpc::call::lifetime(head.target.path(), &head.headers);
        let cutoff = lifetime.and_then(|lifetime| Instant::now().checked_add(lifetime));
        let (response, is_body_read) = match self.handle(head).await? {
            Handled::Response(response, is_body_read) => (response, is_body_read),
            Handled::Key(answer) => {
                with_date(|date| {
                    key_answer::write(&answer, self.cluster_id(), date, &mut self.output)
                });
                self.flush().await?;
                return Ok(true);
            }
        };
        let is_closing = response.headers().contains_key(http::header::CONNECTION);
        let keeps_alive = keeps_alive && is_body_read && !is_closing;
        let responded = self.respond(response, &method, version, keeps_alive);
        let Some(cutoff) = cutoff else { return responded.await };
        let responded = Box::pin(tokio::time::timeout_at(cutoff, responded)).await;
        responded.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    fn cluster_id(&self) -> u64 {
        self.router.member.cluster_id
    }

    async fn handle(&mut self, head: RequestHead) -> io::Result<Handled> {
        let RequestHead {
            method,
            target,
            version,
            headers,
            body: mut decoder,
            expectation,
            keeps_alive,
        } = head;
        // A client that expects to be asked for its body is asked when somebody wants it, even if
        // the body is there already.
        let is_asked_for = expectation == Expectation::Continue && !decoder.is_end();
        let mut first = Vec::new();
        let decoded = decoder.decode(&self.input, &mut first);
        self.input.drain(..*decoded.as_ref().unwrap_or(&0));
        let is_whole = decoder.is_end() && !is_asked_for;
        if is_whole && keeps_alive && version == http::Version::HTTP_11 && self.router.is_ready() {
            let Router { v2, services, .. } = &*self.router;
            let usual = endpoints::answer_usual(
                v2,
                services,
                &self.caller,
                &method,
                &target,
                &headers,
                &first,
            );
            match usual.await {
                Some(Usual::Key(answer)) => return Ok(Handled::Key(answer)),
                Some(Usual::Response(response)) => return Ok(Handled::Response(*response, true)),
                None => {}
            }
        }
        let (body, arriving) = if is_whole {
            (RequestBody::whole(first), None)
        } else {
            let arriving = Arriving::new(decoder, first, decoded.err(), is_asked_for);
            (RequestBody::arriving(&arriving), Some(arriving))
        };
        // A lock may be waited for as long as the client likes.
        let ends_with_client = target.path().starts_with("/v3");
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = target;
        *request.version_mut() = version;
        *request.headers_mut() = headers;
        request.extensions_mut().insert(self.caller.clone());
        // A call of the gateway may wait for its place although its request is whole.
        if !is_whole || ends_with_client {
            request.extensions_mut().insert(Arc::clone(&self.on_connection));
        }
        let mut answer = self.router.answer(request);
        let response = poll_fn(|context| {
            loop {
                if let Poll::Ready(response) = answer.as_mut().poll(context) {
                    return Poll::Ready(io::Result::Ok(response));
                }
                let Some(arriving) = arriving.as_ref().filter(|it| it.is_wanted()) else {
                    let is_read = arriving.as_ref().is_none_or(Arriving::is_over);
                    let watches = ends_with_client && is_read;
                    return if watches { self.poll_gone(context) } else { Poll::Pending };
                };
                ready!(self.poll_body(context, arriving))?;
            }
        });
        let response = response.await?;
        let is_read = match &arriving {
            Some(arriving) => self.drain(arriving).await?,
            None => true,
        };
        Ok(Handled::Response(response, is_read))
    }

    /// Reads more of a body.
    fn poll_body(
        &mut self,
        context: &mut Context<'_>,
        arriving: &Arriving,
    ) -> Poll<io::Result<()>> {
        if arriving.take_continue() {
            self.output.extend_from_slice(http1::CONTINUE);
        }
        ready!(self.poll_flush(context))?;
        if arriving.wake_if_ready() {
            return Poll::Ready(Ok(()));
        }
        let count = ready!(self.poll_read(context))?;
        let used = arriving.arrive(&self.input, count == 0);
        self.input.drain(..used);
        Poll::Ready(Ok(()))
    }

    /// Reads what the handler left of a body. Returns false if that is too much, or takes too long,
    /// or if the client still waits to be asked for it.
    async fn drain(&mut self, arriving: &Arriving) -> io::Result<bool> {
        let mut left = UNWANTED_BYTES_MAX;
        let drained = poll_fn(|context| {
            loop {
                let Some(next) = left.checked_sub(arriving.discard()) else {
                    return Poll::Ready(io::Result::Ok(false));
                };
                left = next;
                if arriving.waits_for_continue() {
                    return Poll::Ready(Ok(false));
                }
                if arriving.is_over() {
                    return Poll::Ready(Ok(arriving.is_whole()));
                }
                ready!(self.poll_body(context, arriving))?;
            }
        });
        tokio::time::timeout(UNWANTED_TIME_MAX, drained).await.unwrap_or(Ok(false))
    }

    /// Writes a response. Returns whether another request may follow.
    async fn respond(
        &mut self,
        response: Response<Body>,
        method: &Method,
        version: http::Version,
        keeps_alive: bool,
    ) -> io::Result<bool> {
        /// Bytes of a usual head.
        const HEAD_BYTES: usize = 512;
        let (head, mut body) = response.into_parts();
        let has_body = !(head.status.is_informational()
            || matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED));
        let framing = match body.size_hint().exact() {
            _ if !has_body => ResponseBody::None,
            Some(length) => ResponseBody::Counted(length),
            None if *method == Method::HEAD => ResponseBody::None,
            None if version == http::Version::HTTP_10 => ResponseBody::UntilClose,
            None => ResponseBody::Chunked,
        };
        let keeps_alive = keeps_alive && framing != ResponseBody::UntilClose;
        let body_bytes = usize::try_from(body.size_hint().lower()).unwrap_or(OUTPUT_BYTES);
        self.output.reserve(HEAD_BYTES + body_bytes.min(OUTPUT_BYTES));
        with_date(|date| {
            let (status, headers) = (head.status, &head.headers);
            let head = ResponseHead { version, status, headers, date, body: framing, keeps_alive };
            head.write(&mut self.output);
        });
        drop(head);
        if has_body && *method != Method::HEAD {
            let is_chunked = framing == ResponseBody::Chunked;
            while let Some(part) = poll_fn(|context| self.poll_part(context, &mut body)).await? {
                self.send_part(&part, is_chunked).await?;
            }
            if is_chunked {
                self.output.extend_from_slice(b"0\r\n\r\n");
            }
        }
        self.flush().await?;
        Ok(keeps_alive)
    }

    /// Returns the next part of a response. What was written before leaves while it is waited for,
    /// and a client that goes away ends the waiting.
    fn poll_part(
        &mut self,
        context: &mut Context<'_>,
        body: &mut Body,
    ) -> Poll<io::Result<Option<Bytes>>> {
        loop {
            match Pin::new(&mut *body).poll_frame(context) {
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => return Poll::Ready(Ok(Some(data))),
                    // Fields behind a body are for gRPC.
                    Err(_) => continue,
                },
                // The client learns from the missing end that something is missing.
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(io::Error::other(error))),
                Poll::Ready(None) => return Poll::Ready(Ok(None)),
                Poll::Pending => {}
            }
            ready!(self.poll_flush(context))?;
            self.output = Vec::new();
            return self.poll_gone(context);
        }
    }

    /// Waits until the client goes away. What it sends meanwhile is kept.
    fn poll_gone<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        while self.input.len() < KEPT_BYTES_MAX {
            if ready!(self.poll_read(context))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
        Poll::Pending
    }

    async fn send_part(&mut self, part: &[u8], is_chunked: bool) -> io::Result<()> {
        if is_chunked {
            self.output.extend_from_slice(format!("{:x}\r\n", part.len()).as_bytes());
        }
        if part.len() < OUTPUT_BYTES {
            self.output.extend_from_slice(part);
        } else {
            self.flush().await?;
            let mut rest = part;
            while !rest.is_empty() {
                let write = |context: &mut Context<'_>| {
                    Pin::new(&mut self.socket).poll_write(context, rest)
                };
                rest = &rest[poll_fn(write).await?..];
            }
        }
        if is_chunked {
            self.output.extend_from_slice(b"\r\n");
        }
        if self.output.len() < OUTPUT_BYTES { Ok(()) } else { self.flush().await }
    }

    /// Reads what is there. Returns how many bytes that is, none at the end.
    async fn read(&mut self) -> io::Result<usize> {
        poll_fn(|context| self.poll_read(context)).await
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let length = ready!(self.socket.poll_read(context))?;
        with_read(length, |bytes| self.input.extend_from_slice(bytes));
        Poll::Ready(Ok(length))
    }

    async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_flush(context)).await
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            let count = ready!(Pin::new(&mut self.socket).poll_write(context, &self.output))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.output.drain(..count);
        }
        // Over TLS, what was written may wait for the socket.
        Pin::new(&mut self.socket).poll_flush(context)
    }
}

/// Gives the time as the field `Date` has it. It is written once a second for each thread.
fn with_date(write: impl FnOnce(&str)) {
    thread_local! {
        static DATE: RefCell<(u64, String)> = RefCell::default();
    }
    let now = SystemTime::now();
    let second = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    DATE.with_borrow_mut(|(written, date)| {
        if *written != second {
            (*written, *date) = (second, httpdate::fmt_http_date(now));
        }
        write(date);
    });
}
