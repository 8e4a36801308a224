//! One connection of HTTP/2: a socket, the rules of the protocol (`quoin_http_codec`), and the
//! calls that are under way.
//!
//! One task serves the connection. In a turn it reads once, lets every call go on that can, and
//! writes once: what many calls answer leaves together.
//!
//! Invariants:
//! - Nothing is read while the output is full, so a client that does not read sends nothing either.
//! - The body of an answer is asked for its next part only when that part would leave.
//! - A call of which the client wants nothing more is dropped.
//! - A call beyond the places for all calls is refused before anything of it is looked at, in the
//!   way that lets a client try it again, here or elsewhere, whatever it does.
//! - An RPC never expires before the client's deadline.
//!
//! In reading order: `keys` (calls on keys, which take no task), `call` (all others), `debug` (what
//! heads say).
//!
//! Not here: what a request means (`Router`), how frames look.

mod call;
mod debug;
mod kv_fast_path;

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::Response;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use quoin_api::rpc::Rpc;
use quoin_grpc::call::is_grpc_type;
use quoin_grpc::turn::yield_to_sockets;
use quoin_grpc::unfinished::OnConnection;
use quoin_http_codec::{Code, Connection, ConnectionError, Event, Head, Limits, TOO_MANY_PINGS};
use thiserror::Error;
use tokio::io::AsyncWrite;
use tokio::time::{Instant, Sleep};
use tonic::body::Body;

use self::call::{Arrives, Place, Running, Shared};
use self::kv_fast_path::{KeysCall, KeysHead, KnownHeads, only_message};
use super::opened::{LINGER, Opened, READ_BYTES, READ_PAUSE, with_read};
use super::places::{UNTAKEN_MAX, Untaken};
use super::router::Router;
use crate::gateway::Answer;

/// Bytes that a client may send on one stream before it must wait for the server.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The same for a whole connection.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Bytes of headers in one request.
const HEADER_LIST_BYTES: usize = 64 << 10;
/// Bytes of output that wait for the socket before calls wait for them.
const OUTPUT_BYTES: usize = 256 << 10;
/// How long the rest of a preface, a frame or a header block may take to arrive.
const REST_TIME_MAX_MS: u64 = 30_000;
/// Bytes that a stream takes by itself while its answer waits.
const STREAM_BYTES: usize = 1 << 10;
/// How long a response that is not gRPC waits for the end of its request.
const REQUEST_END_WAIT: Duration = Duration::from_millis(250);
/// Turns that a connection has before the others of its thread.
const TURNS_MAX: usize = 8;

/// Why a connection ended.
#[derive(Debug, Error)]
pub(super) enum Ended {
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error(transparent)]
    Protocol(#[from] ConnectionError),
}

/// A connection and its calls.
pub(super) struct Http2Connection {
    socket: Opened,
    shared: Arc<Shared>,
    router: Arc<Router>,
    calls: FuturesUnordered<Running>,
    /// What has arrived and is not handled: the beginning of a frame, or whole ones that wait until
    /// answers have left.
    left: Vec<u8>,
    has_whole_frames: bool,
    /// Bytes that were read since a frame last brought something for a call.
    idle_bytes: usize,
    /// Nothing is read until it ends.
    pause: Option<Pin<Box<Sleep>>>,
    /// What the heads of calls on keys say.
    heads: KnownHeads,
    /// A call on keys whose message has not arrived.
    begun: Option<Begun>,
    /// Rings when the connection may have something to do although nothing arrives. It is moved
    /// only when it rings, because the time that it waits for moves with everything that arrives.
    alarm: Pin<Box<Sleep>>,
    alarm_ms: u64,
    /// What the client has asked for and not taken.
    untaken: Untaken,
    /// What the requests of this connection hold while they are not whole.
    on_connection: Arc<OnConnection>,
    began: Instant,
    /// Whether the output is held back; see [`Self::hold_greeting`].
    is_muted: bool,
}

/// A call on keys whose request has not ended.
struct Begun {
    place: Place,
    head: Arc<Head>,
    keys: KeysHead,
    /// The body so far, if that is one whole message: some clients send the end in a frame of its
    /// own.
    body: Vec<u8>,
}

/// What came of one attempt to read.
enum Read {
    /// Something arrived.
    Some,
    /// As much arrived as is read at once.
    Full,
    /// Nothing is there, or nothing may be read now.
    Nothing,
    /// The client has closed the connection.
    End,
}

impl Http2Connection {
    /// A driver for a connection whose client begins to speak HTTP/2.
    pub(super) fn new(socket: Opened, router: Arc<Router>) -> Self {
        let limits = Limits {
            streams_max: router.streams_max,
            stream_window: STREAM_WINDOW_BYTES,
            connection_window: CONNECTION_WINDOW_BYTES,
            header_block_bytes: HEADER_LIST_BYTES,
            header_list_bytes: HEADER_LIST_BYTES,
            output_bytes: OUTPUT_BYTES,
            waiting_bytes: UNTAKEN_MAX,
            rest_time_ms: REST_TIME_MAX_MS,
        };
        let began = Instant::now();
        let connection = Connection::new(limits, router.keep_alive, 0);
        let alarm = Box::pin(tokio::time::sleep_until(began));
        let untaken = Untaken::new(&router.call_places);
        let on_connection = router.unfinished.connection();
        let caller = socket.caller(router.config.client_cert_auth);
        Self {
            socket,
            shared: Arc::new(Shared::new(connection, Arc::clone(&router), caller)),
            router,
            calls: FuturesUnordered::new(),
            left: Vec::new(),
            has_whole_frames: false,
            idle_bytes: 0,
            pause: None,
            heads: KnownHeads::default(),
            begun: None,
            alarm,
            alarm_ms: 0,
            untaken,
            on_connection,
            began,
            is_muted: false,
        }
    }

    /// Serves the connection until it ends.
    pub(super) async fn run(&mut self) -> Result<(), Ended> {
        let served = poll_fn(|context| self.poll(context)).await;
        if let Err(Ended::Protocol(error)) = &served {
            if error.reason == TOO_MANY_PINGS {
                self.router.member.metrics.client_port.too_many_pings.add(1);
            }
            self.linger().await;
        }
        served
    }

    /// Serves the connection, but sends nothing until the member is ready or a request arrives.
    ///
    /// gRPC clients use a connection only after the server's SETTINGS frame. Without it they keep
    /// to the other endpoints, as with an etcd that does not accept yet.
    pub(super) async fn hold_greeting(&mut self) -> Result<(), Ended> {
        let router = Arc::clone(&self.router);
        self.is_muted = true;
        tokio::select! {
            end = self.run() => return end,
            () = router.gate.wait() => self.is_muted = false,
        }
        self.run().await
    }

    /// Takes no more calls; those under way go on.
    pub(super) fn shut_down(&mut self) {
        self.is_muted = false;
        self.shared.lock().connection.shut_down();
    }

    /// Says why the connection ends, and waits a little until the client has seen it.
    pub(super) async fn linger(&mut self) {
        let written = poll_fn(|context| {
            self.poll_write(context)?;
            let is_all = self.shared.lock().connection.output().is_empty();
            if is_all { Poll::Ready(io::Result::Ok(())) } else { Poll::Pending }
        });
        // The connection has ended whether or not the client waits for it.
        if let Ok(Ok(())) = tokio::time::timeout(LINGER, written).await {
            self.socket.end().await.ok();
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Ended>> {
        self.shared.begin_turn(context);
        // Others may have left so much that this client may have little of what it asks for now.
        self.count_untaken();
        let polled = self.poll_turns(context);
        self.shared.end_turn();
        self.count_untaken();
        polled
    }

    /// Counts the answers that the client has not taken beside those of all connections.
    fn count_untaken(&mut self) {
        let connection = &mut self.shared.lock().connection;
        // A call is over when its answer is made. What is left of it is a stream.
        let streams = connection.open_streams().saturating_sub(self.calls.len());
        let untaken = connection.waiting_bytes() + streams * STREAM_BYTES;
        connection.set_waiting_max(self.untaken.count(untaken));
    }

    fn poll_turns(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Ended>> {
        for _ in 0..TURNS_MAX {
            let read = self.poll_read(context)?;
            if matches!(read, Read::End) {
                return Poll::Ready(Ok(()));
            }
            self.calls.extend(self.shared.take_joining());
            // Each call that was woken goes on as far as it can.
            while let Poll::Ready(Some(())) = self.calls.poll_next_unpin(context) {}
            let wrote = self.poll_write(context)?;
            let (is_over, has_output) = {
                let state = self.shared.lock();
                (state.connection.is_over(), !state.connection.output().is_empty())
            };
            if is_over && !has_output {
                // What is encrypted and had no room in the socket would be lost.
                return Pin::new(&mut self.socket).poll_flush(context).map_err(Ended::Socket);
            }
            // What left made room, for which calls were woken; what arrived was all handled.
            if !wrote && matches!(read, Read::Nothing) {
                return self.poll_alarm(context);
            }
            // Thousands of frames may have been in it, and more are waiting.
            if matches!(read, Read::Full) {
                break;
            }
        }
        yield_to_sockets(context)
    }

    /// Does what is due, and lets the alarm ring when something else is.
    fn poll_alarm(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Ended>> {
        let mut state = self.shared.lock();
        let due = |state: &call::State| {
            state.connection.deadline_ms().into_iter().chain(state.deadline_ms()).min()
        };
        let Some(due_ms) = due(&state) else { return Poll::Pending };
        // One that rings too early is moved then; one that would ring too late, now.
        if due_ms < self.alarm_ms || self.alarm_ms == 0 {
            self.alarm_ms = due_ms;
            self.alarm.as_mut().reset(at(self.began, due_ms));
        }
        while self.alarm.as_mut().poll(context).is_ready() {
            let now_ms = now_ms(self.began);
            state.connection.tick(now_ms)?;
            state.expire(now_ms);
            let Some(due_ms) = due(&state) else { break };
            self.alarm_ms = due_ms;
            self.alarm.as_mut().reset(at(self.began, due_ms));
            if !state.connection.output().is_empty() {
                // The question for a sign of life leaves in another turn.
                context.waker().wake_by_ref();
            }
        }
        Poll::Pending
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Result<Read, Ended> {
        if self.shared.lock().connection.is_output_full() {
            return Ok(Read::Nothing);
        }
        if self.has_whole_frames {
            let input = std::mem::take(&mut self.left);
            self.left = self.take(&input)?.to_vec();
            return Ok(Read::Some);
        }
        // Window updates have no allowance, because no number of them is wrong.
        if self.idle_bytes >= READ_BYTES {
            let pause = self.pause.get_or_insert_with(|| Box::pin(tokio::time::sleep(READ_PAUSE)));
            if pause.as_mut().poll(context).is_pending() {
                return Ok(Read::Nothing);
            }
            (self.idle_bytes, self.pause) = (0, None);
        }
        let Poll::Ready(read) = self.socket.poll_read(context) else { return Ok(Read::Nothing) };
        let length = read?;
        if length == 0 {
            return Ok(Read::End);
        }
        self.idle_bytes += length;
        with_read(length, |bytes| {
            if self.left.is_empty() {
                let left = self.take(bytes)?;
                self.left.extend_from_slice(left);
            } else {
                let mut input = std::mem::take(&mut self.left);
                input.extend_from_slice(bytes);
                self.left = self.take(&input)?.to_vec();
            }
            Ok(if length == READ_BYTES { Read::Full } else { Read::Some })
        })
    }

    /// Handles whole frames in `input`, all of them unless answers fill the output; returns what is
    /// left.
    fn take<'a>(&mut self, input: &'a [u8]) -> Result<&'a [u8], ConnectionError> {
        let now_ms = now_ms(self.began);
        let mut rest = input;
        self.has_whole_frames = false;
        loop {
            let mut state = self.shared.lock();
            if state.connection.is_output_full() && !rest.is_empty() {
                self.has_whole_frames = true;
                break;
            }
            let Some(event) = state.connection.next(&mut rest, now_ms)? else { break };
            self.idle_bytes = 0;
            match event {
                Event::Request { stream, head, is_end } => {
                    self.is_muted = false;
                    if !self.router.call_places.enter(state.connection.open_streams()) {
                        state.connection.reset(stream, Code::RefusedStream);
                        continue;
                    }
                    drop(state);
                    self.begin_waiting();
                    self.begin_call(stream, head, is_end);
                }
                Event::Data { stream, bytes, is_end } => {
                    if self.begun.as_ref().is_some_and(|begun| begun.place.stream == stream) {
                        drop(state);
                        self.take_body(bytes, is_end, now_ms);
                    } else {
                        state.arrived(stream, bytes, is_end);
                    }
                }
                Event::Reset { stream, .. } => {
                    state.gone(stream);
                    drop(state);
                    self.begun.take_if(|begun| begun.place.stream == stream);
                }
            }
        }
        // Its message comes in another part.
        self.begin_waiting();
        Ok(rest)
    }

    /// Begins a call whose head has arrived.
    fn begin_call(&mut self, stream: u32, head: Arc<Head>, is_end: bool) {
        if *debug::SHOWS_HEADS {
            debug::show(&head);
        }
        let place = Place::new(&self.shared, stream);
        let keys = self.heads.read(&head, &self.router, &self.shared.caller);
        let keys = keys.filter(|keys| keys.is_admitted(&self.router));
        match keys.filter(|_| !is_end) {
            Some(keys) => self.begun = Some(Begun { place, head, keys, body: Vec::new() }),
            None => self.begin_usual(place, &head, is_end),
        }
    }

    /// Takes the next part of the call on keys that has begun.
    fn take_body(&mut self, bytes: &[u8], is_end: bool, now_ms: u64) {
        let Some(mut begun) = self.begun.take() else { return };
        let stream = begun.place.stream;
        let has_body = !begun.body.is_empty();
        let body = if has_body { &begun.body[..] } else { bytes };
        // Behind a whole message nothing but the end may come.
        let message = only_message(body, self.router.message_bytes);
        match message.filter(|_| !has_body || bytes.is_empty()) {
            Some(message) if is_end => {
                let count = u32::try_from(body.len()).expect("a frame's content fits");
                self.shared.lock().connection.release(stream, count);
                let due_ms = begun.keys.deadline.map(|timeout| due_ms(now_ms, timeout));
                let place = begun.place.until(due_ms, begun.keys.deadline_error());
                KeysCall::begin(place, &begun.keys, message);
            }
            Some(_) => {
                if !has_body {
                    begun.body = bytes.to_vec();
                }
                self.begun = Some(begun);
            }
            None => {
                self.begun = Some(begun);
                self.begin_waiting();
                self.shared.lock().arrived(stream, bytes, is_end);
            }
        }
    }

    /// Begins a call on keys as any other: its message has not come as a whole behind its head.
    fn begin_waiting(&mut self) {
        if let Some(Begun { place, head, body, .. }) = self.begun.take() {
            let stream = place.stream;
            self.begin_usual(place, &head, false);
            self.shared.lock().arrived(stream, &body, false);
        }
    }

    fn begin_usual(&mut self, mut place: Place, head: &Head, is_end: bool) {
        if let Some(lifetime) = quoin_grpc::call::lifetime(head.path.path(), &head.headers) {
            place.cut_off_at(due_ms(now_ms(self.began), lifetime));
        }
        let mut state = self.shared.lock();
        state.arriving.insert(place.stream, call::Arriving::new(is_end));
        // Watch events are encoded once, and all streams share the buffer.
        if head.path.path() == Rpc::Watch.path() {
            state.connection.set_shared(place.stream);
        }
        drop(state);
        let mut request = call::request(Arrives::new(&self.shared, place.stream), head);
        request.extensions_mut().insert(Arc::clone(&self.on_connection));
        request.extensions_mut().insert(self.shared.caller.clone());
        let mut answer = self.router.answer(request);
        if !is_end && !is_grpc_type(&head.headers) {
            answer = Box::pin(after_request(answer, Arrives::new(&self.shared, place.stream)));
        }
        self.calls.push(Running::new(place, answer));
    }

    /// Writes what can be written. Returns whether something was.
    fn poll_write(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let mut wrote = false;
        let mut state = self.shared.lock();
        while !self.is_muted && !state.connection.output().is_empty() {
            let (socket, output) = (Pin::new(&mut self.socket), state.connection.output());
            let written = match output.as_slice() {
                Some(bytes) => socket.poll_write(context, bytes),
                None => {
                    let slices: Vec<IoSlice<'_>> = output.slices().map(IoSlice::new).collect();
                    socket.poll_write_vectored(context, &slices)
                }
            };
            let Poll::Ready(count) = written else { break };
            match count? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                count => state.connection.advance_output(count),
            }
            wrote = true;
        }
        if wrote {
            state.wake_waiting();
        }
        Ok(wrote)
    }
}

impl Drop for Http2Connection {
    fn drop(&mut self) {
        self.shared.end();
    }
}

/// Holds a complete response back until the request has ended, for a short time.
///
/// An earlier response is followed by `RST_STREAM`, which RFC 9113 allows. curl 7.88 then reports a
/// stream error and drops the response.
async fn after_request(answer: Answer, mut request: Arrives) -> Response<Body> {
    let response = answer.await;
    if response.body().size_hint().exact().is_some() {
        let discarded = async { while let Some(Ok(_)) = request.frame().await {} };
        tokio::time::timeout(REQUEST_END_WAIT, discarded).await.ok();
    }
    response
}

fn now_ms(began: Instant) -> u64 {
    millis(began.elapsed())
}

/// Returns when an RPC expires. `now_ms` is truncated, so both terms are rounded up: the client's
/// deadline must have passed by then.
fn due_ms(now_ms: u64, timeout: Duration) -> u64 {
    let timeout_ms = u64::try_from(timeout.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
    now_ms.saturating_add(1).saturating_add(timeout_ms)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn at(began: Instant, at_ms: u64) -> Instant {
    // Beyond some decades, later is the same.
    began + Duration::from_millis(at_ms.min(1 << 40))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With both terms rounded down, an RPC expired up to 2 ms early, and clientv3 retried it.
    #[test]
    fn an_rpc_never_expires_before_its_deadline() {
        for arrival_us in [0, 1, 999, 1000, 7999] {
            for timeout_us in [0, 1, 999, 1000, 20_990] {
                let due_us = 1000 * due_ms(arrival_us / 1000, Duration::from_micros(timeout_us));
                let deadline_us = arrival_us + timeout_us;
                assert!((deadline_us..deadline_us + 2000).contains(&due_us), "{deadline_us}");
            }
        }
    }
}
