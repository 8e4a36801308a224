//! Drives one HTTP/2 connection: its socket, its protocol state (`quoin_http_codec`) and its
//! in-flight RPCs.
//!
//! A single task serves the connection. In each turn it reads once, polls the RPCs that were woken,
//! and writes once, so that many responses share one write.
//!
//! Invariants:
//! - Nothing is read while the output buffer is full, so a client that does not read cannot send.
//! - A response body is polled for its next chunk only when that chunk can be sent.
//! - An RPC is dropped when its client resets the stream.
//! - An RPC over the process-wide limit is rejected with `REFUSED_STREAM` before it is processed,
//!   so the client can safely retry even a write.
//! - An RPC never expires before the client's deadline.
//!
//! In reading order: `kv_fast_path`, `call` (all other RPCs, and the shared state),
//! `debug` (header logging).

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
use quoin_grpc::clients::OpenClient;
use quoin_grpc::partial_requests::ConnectionBudget;
use quoin_grpc::yielding::yield_to_sockets;
use quoin_http_codec::frame::reset_streams;
use quoin_http_codec::{
    ConnectionError, Http2ErrorCode, Http2Event, Http2Head, Http2Limits, Http2ServerConnection,
    TOO_MANY_PINGS,
};
use thiserror::Error;
use tokio::io::AsyncWrite;
use tokio::time::{Instant, Sleep};
use tonic::body::Body;

use self::call::{Http2RequestBody, RpcSlot, RunningRpc, SharedConnection};
use self::kv_fast_path::{FastPathRpc, KvHeaderCache, KvHeaders, is_single_message};
use super::client_socket::{ClientSocket, LINGER, READ_BYTES, THROTTLE_DELAY, with_read_after};
use super::limits::{UNSENT_BYTES_MAX, UnsentBytes};
use super::router::Router;
use crate::gateway::GatewayFuture;

/// The flow-control receive window of each stream.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The flow-control receive window of the whole connection.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// The maximum size of a request's headers.
const HEADER_LIST_BYTES: usize = 64 << 10;
/// The size of the output buffer, above which RPCs wait before producing more output.
const OUTPUT_BYTES: usize = 256 << 10;
/// How long the rest of a preface, a frame or a header block may take to arrive.
const RECEIVE_TIMEOUT_MS: u64 = 30_000;
/// The memory overhead of a stream whose response is queued.
const STREAM_OVERHEAD_BYTES: usize = 1 << 10;
/// How long a non-gRPC response is delayed until its request body finishes.
const REQUEST_END_WAIT: Duration = Duration::from_millis(250);
/// The maximum number of turns before a connection yields to the others on its thread.
const TURNS_MAX: usize = 8;

/// An error that closes an HTTP/2 connection.
#[derive(Debug, Error)]
pub(super) enum Http2Error {
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error(transparent)]
    Protocol(#[from] ConnectionError),
}

/// An HTTP/2 connection and its in-flight RPCs.
pub(super) struct Http2Connection {
    socket: ClientSocket,
    client: OpenClient,
    shared: Arc<SharedConnection>,
    router: Arc<Router>,
    calls: FuturesUnordered<RunningRpc>,
    /// Unprocessed input: a partial frame, or complete frames that wait for the output to drain.
    unprocessed: Vec<u8>,
    has_complete_frames: bool,
    /// The bytes read since a frame last produced an event for an RPC. Used to throttle floods.
    idle_bytes: usize,
    /// The throttling delay. Nothing is read until it elapses.
    throttle: Option<Pin<Box<Sleep>>>,
    /// The cache of parsed KV request headers.
    heads: KvHeaderCache,
    /// A KV fast-path RPC whose headers have arrived but whose body is incomplete.
    pending_kv: Option<PendingKvRpc>,
    /// The timer for keepalives, timeouts and RPC deadlines. It is postponed only when it fires,
    /// because the keepalive deadline moves with every frame received.
    timer: Pin<Box<Sleep>>,
    timer_ms: u64,
    /// This connection's share of the budget for unsent responses.
    unsent: UnsentBytes,
    /// This connection's budget for partially received requests.
    request_budget: Arc<ConnectionBudget>,
    started: Instant,
    /// Whether output is being withheld; see [`Self::run_withholding_settings`].
    is_muted: bool,
}

/// A KV fast-path RPC that is waiting for the end of its request.
struct PendingKvRpc {
    slot: RpcSlot,
    head: Arc<Http2Head>,
    keys: KvHeaders,
    /// The body received so far, if it is one complete message. Some clients send `END_STREAM` in a
    /// separate frame.
    body: Vec<u8>,
}

/// The outcome of one attempt to read from the socket.
enum ReadProgress {
    /// Some input was processed.
    Some,
    /// The read filled the buffer, so more input is probably waiting.
    Full,
    /// No input is available, or reading is paused.
    Nothing,
    /// The client closed the connection.
    End,
}

impl Http2Connection {
    /// Wraps a socket on which HTTP/2 was detected.
    pub(super) fn new(socket: ClientSocket, router: Arc<Router>) -> Self {
        let limits = Http2Limits {
            streams_max: router.streams_max,
            stream_window: STREAM_WINDOW_BYTES,
            connection_window: CONNECTION_WINDOW_BYTES,
            header_block_bytes: HEADER_LIST_BYTES,
            header_list_bytes: HEADER_LIST_BYTES,
            output_bytes: OUTPUT_BYTES,
            waiting_bytes: UNSENT_BYTES_MAX,
            partial_input_timeout_ms: RECEIVE_TIMEOUT_MS,
        };

        let started = Instant::now();
        let connection = Http2ServerConnection::new(limits, router.keep_alive, 0);
        let timer = Box::pin(tokio::time::sleep_until(started));
        let unsent = UnsentBytes::new(&router.rpc_limiter);
        let request_budget = router.partial_requests.connection();
        let (client, caller) = socket.register(&router.services);

        Self {
            socket,
            client,
            shared: Arc::new(SharedConnection::new(connection, Arc::clone(&router), caller)),
            router,
            calls: FuturesUnordered::new(),
            unprocessed: Vec::new(),
            has_complete_frames: false,
            idle_bytes: 0,
            throttle: None,
            heads: KvHeaderCache::default(),
            pending_kv: None,
            timer,
            timer_ms: 0,
            unsent,
            request_budget,
            started,
            is_muted: false,
        }
    }

    /// Serves the connection until it closes.
    pub(super) async fn run(&mut self) -> Result<(), Http2Error> {
        let served = poll_fn(|context| self.poll(context)).await;
        if let Err(Http2Error::Protocol(error)) = &served {
            if error.reason == TOO_MANY_PINGS {
                self.router.member.metrics.client_port.too_many_pings.add(1);
            }
            self.linger().await;
        }
        served
    }

    /// Serves the connection, but sends nothing until the member is ready or a request arrives.
    ///
    /// gRPC clients use a connection only after receiving the server's SETTINGS frame. Until then
    /// they keep using other endpoints, as they do with an etcd that is not accepting connections
    /// yet.
    pub(super) async fn run_withholding_settings(&mut self) -> Result<(), Http2Error> {
        let router = Arc::clone(&self.router);
        self.is_muted = true;
        tokio::select! {
            end = self.run() => return end,
            () = router.gate.wait() => self.is_muted = false,
        }
        self.run().await
    }

    /// Returns true if the client has received nothing yet.
    pub(super) fn is_muted(&self) -> bool {
        self.is_muted
    }

    /// Starts a graceful shutdown: new RPCs are refused, and in-flight RPCs continue.
    pub(super) fn shut_down(&mut self) {
        self.is_muted = false;
        self.shared.lock().connection.shut_down();
    }

    /// Flushes the remaining output, including the GOAWAY frame, and briefly waits for the client
    /// to close its side.
    pub(super) async fn linger(&mut self) {
        let written = poll_fn(|context| {
            self.poll_write(context)?;
            let is_all = self.shared.lock().connection.output().is_empty();
            if is_all { Poll::Ready(io::Result::Ok(())) } else { Poll::Pending }
        });
        // Best effort: the connection closes whether or not the client reads the output.
        if let Ok(Ok(())) = tokio::time::timeout(LINGER, written).await {
            self.socket.close().await.ok();
        }
    }

    /// Polls the connection. Between `begin_turn` and `end_turn`, RPCs do not wake this task,
    /// because it flushes the output and takes over new RPCs before it sleeps.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Http2Error>> {
        self.shared.begin_turn(context);
        // Refresh the limit first: other connections may have used up the shared budget since the
        // last poll.
        self.update_unsent();
        let polled = self.poll_turns(context);
        self.shared.end_turn();
        self.update_unsent();
        polled
    }

    /// Reports this connection's unsent response bytes to the shared budget, and applies the
    /// resulting limit.
    fn update_unsent(&mut self) {
        let connection = &mut self.shared.lock().connection;
        // An RPC completes once its response is queued, but its stream uses memory until that is
        // sent.
        let streams = connection.open_streams().saturating_sub(self.calls.len());
        let unsent = connection.waiting_bytes() + streams * STREAM_OVERHEAD_BYTES;
        connection.set_waiting_max(self.unsent.count(unsent));
        self.client.set_unsent(connection.waiting_bytes() + connection.output().len());
    }

    /// Runs read, poll and write turns until the connection is idle, closes, or has to yield.
    fn poll_turns(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Http2Error>> {
        for _ in 0..TURNS_MAX {
            let read = self.poll_read(context)?;
            if matches!(read, ReadProgress::End) {
                return Poll::Ready(Ok(()));
            }

            // Take these after reading, because the read may have moved RPCs off the fast path.
            self.calls.extend(self.shared.take_deferred());
            // Poll the woken RPCs until all of them are pending.
            while let Poll::Ready(Some(())) = self.calls.poll_next_unpin(context) {}

            self.shared.lock().connection.pace_uploads(self.request_budget.upload_bytes_max());
            // Count the new responses before the client sees their headers. Its next connection
            // could otherwise get the same share of the budget.
            self.update_unsent();
            let wrote = self.poll_write(context)?;

            let (is_closed, has_output) = {
                let state = self.shared.lock();
                (state.connection.is_closed(), !state.connection.output().is_empty())
            };
            if is_closed && !has_output {
                // Flush before closing, because the TLS layer may still hold buffered data.
                return Pin::new(&mut self.socket).poll_flush(context).map_err(Http2Error::Socket);
            }

            // Sleep only after a turn with no I/O: a write can wake RPCs, and a read can be
            // followed by more.
            if !wrote && matches!(read, ReadProgress::Nothing) {
                return self.poll_timer(context);
            }
            // Yield after a full read, which may have held thousands of frames.
            if matches!(read, ReadProgress::Full) {
                break;
            }
        }
        yield_to_sockets(context)
    }

    /// Handles expired timeouts and deadlines, and arms the timer for the next one.
    fn poll_timer(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Http2Error>> {
        let mut state = self.shared.lock();
        let due = |state: &call::Http2State| {
            state.connection.deadline_ms().into_iter().chain(state.deadline_ms()).min()
        };
        let Some(due_ms) = due(&state) else { return Poll::Pending };

        // Reset the timer now only if it would fire too late. If it fires too early, the loop below
        // rearms it.
        if due_ms < self.timer_ms || self.timer_ms == 0 {
            self.timer_ms = due_ms;
            self.timer.as_mut().reset(at(self.started, due_ms));
        }

        while self.timer.as_mut().poll(context).is_ready() {
            let now_ms = elapsed_ms(self.started);
            state.connection.tick(now_ms)?;
            state.expire(now_ms);
            if !state.connection.output().is_empty() {
                // Schedule another turn to write the new output, such as a ping or a timeout error.
                context.waker().wake_by_ref();
            }

            let Some(due_ms) = due(&state) else { break };
            self.timer_ms = due_ms;
            self.timer.as_mut().reset(at(self.started, due_ms));
        }
        Poll::Pending
    }

    /// Reads from the socket once and processes the frames, unless backpressure or throttling
    /// prevents it.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Result<ReadProgress, Http2Error> {
        if self.shared.lock().connection.is_output_full() {
            return Ok(ReadProgress::Nothing);
        }
        if self.has_complete_frames {
            let input = std::mem::take(&mut self.unprocessed);
            self.unprocessed = self.process_frames(&input)?.to_vec();
            return Ok(ReadProgress::Some);
        }

        // Throttle input that produces no events. The codec cannot limit window updates, because
        // any number of them is valid.
        if self.idle_bytes >= READ_BYTES {
            let throttle =
                self.throttle.get_or_insert_with(|| Box::pin(tokio::time::sleep(THROTTLE_DELAY)));
            if throttle.as_mut().poll(context).is_pending() {
                return Ok(ReadProgress::Nothing);
            }
            self.idle_bytes = 0;
            self.throttle = None;
        }

        let Poll::Ready(read) = self.socket.poll_read(context) else {
            return Ok(ReadProgress::Nothing);
        };
        let length = read?;
        if length == 0 {
            return Ok(ReadProgress::End);
        }

        self.idle_bytes += length;
        let partial = std::mem::take(&mut self.unprocessed);
        with_read_after(&partial, length, |input| {
            self.unprocessed = self.process_frames(input)?.to_vec();
            Ok(if length == READ_BYTES { ReadProgress::Full } else { ReadProgress::Some })
        })
    }

    /// Processes the complete frames in `input`, stopping early if the output fills up. Returns the
    /// unprocessed rest.
    fn process_frames<'a>(&mut self, input: &'a [u8]) -> Result<&'a [u8], ConnectionError> {
        let now_ms = elapsed_ms(self.started);
        let mut rest = input;
        let mut resets = None;
        self.has_complete_frames = false;

        loop {
            let mut state = self.shared.lock();
            if state.connection.is_output_full() && !rest.is_empty() {
                self.has_complete_frames = true;
                break;
            }
            let Some(event) = state.connection.next(&mut rest, now_ms)? else { break };
            self.idle_bytes = 0;

            match event {
                Http2Event::Request { stream, head, is_end } => {
                    self.is_muted = false;
                    self.client.count_request(&head.headers);
                    if !self.router.rpc_limiter.try_acquire(state.connection.open_streams()) {
                        state.connection.reset(stream, Http2ErrorCode::RefusedStream);
                        continue;
                    }
                    // Unlock before starting an RPC: its handler and its `RpcSlot` take the lock.
                    drop(state);
                    // Only one fast-path RPC can be pending, so move the previous one to the slow
                    // path.
                    self.demote_pending_kv();
                    if *debug::LOGS_HEADERS {
                        debug::log_headers(&head);
                    }

                    // A request that waited in the socket may be followed by its cancellation, and
                    // its client may have made a newer write since. The slow path runs only after
                    // these frames, so it drops such a request.
                    let resets = resets.get_or_insert_with(|| reset_streams(rest));
                    if resets.contains(&stream) {
                        self.start_slow_path(RpcSlot::new(&self.shared, stream), &head, is_end);
                    } else {
                        self.start_rpc(stream, head, is_end);
                    }
                }
                Http2Event::Data { stream, bytes, is_end } => {
                    let pending_stream = self.pending_kv.as_ref().map(|rpc| rpc.slot.stream);
                    if pending_stream == Some(stream) {
                        drop(state);
                        self.on_kv_data(bytes, is_end, now_ms);
                    } else {
                        state.push_data(stream, bytes, is_end);
                    }
                }
                Http2Event::Reset { stream, .. } => {
                    state.cancel(stream);
                    drop(state);
                    self.pending_kv.take_if(|pending_kv| pending_kv.slot.stream == stream);
                }
            }
        }

        // The rest of a pending KV request will come in a later read, so move it to the slow path.
        self.demote_pending_kv();
        Ok(rest)
    }

    /// Starts an RPC whose headers have arrived, on the KV fast path if it qualifies.
    ///
    /// The fast path serves unary KV RPCs without a future, and waits in `pending_kv` for the DATA
    /// frame. `is_end` means that the request has no body.
    fn start_rpc(&mut self, stream: u32, head: Arc<Http2Head>, is_end: bool) {
        let slot = RpcSlot::new(&self.shared, stream);
        match self.heads.read(&head, &self.router, &self.shared.caller) {
            Some(keys) if keys.is_admitted(&self.router) && !is_end => {
                self.pending_kv = Some(PendingKvRpc { slot, head, keys, body: Vec::new() })
            }
            Some(_) | None => self.start_slow_path(slot, &head, is_end),
        }
    }

    /// Handles a DATA frame of the pending KV fast-path RPC.
    ///
    /// Starts the RPC once the request has ended, if one frame held its whole uncompressed message.
    /// Any other request moves to the slow path.
    fn on_kv_data(&mut self, bytes: &[u8], is_end: bool, now_ms: u64) {
        let Some(mut pending_kv) = self.pending_kv.take() else { return };
        let stream = pending_kv.slot.stream;
        let has_body = !pending_kv.body.is_empty();
        let body = if has_body { &pending_kv.body[..] } else { bytes };

        // After a complete message, only an empty frame keeps the RPC on the fast path.
        let is_complete = is_single_message(body, self.router.message_bytes);
        let stays_on_fast_path = is_complete && (!has_body || bytes.is_empty());
        if !stays_on_fast_path {
            self.pending_kv = Some(pending_kv);
            self.demote_pending_kv();
            self.shared.lock().push_data(stream, bytes, is_end);
            return;
        }

        if !is_end {
            if !has_body {
                pending_kv.body = bytes.to_vec();
            }
            self.pending_kv = Some(pending_kv);
            return;
        }

        // The message is consumed here, so return its bytes to the flow-control window.
        let count = u32::try_from(body.len()).expect("a frame's length fits in u32");
        self.shared.lock().connection.release(stream, count);

        let due_ms = pending_kv.keys.deadline.map(|timeout| due_ms(now_ms, timeout));
        let slot = pending_kv.slot.with_deadline(due_ms, pending_kv.keys.deadline_error());
        FastPathRpc::start(slot, &pending_kv.keys, body);
    }

    /// Moves the pending KV RPC, if any, to the slow path, because its complete message did not
    /// directly follow its headers.
    fn demote_pending_kv(&mut self) {
        if let Some(PendingKvRpc { slot, head, body, .. }) = self.pending_kv.take() {
            let stream = slot.stream;
            self.start_slow_path(slot, &head, false);
            self.shared.lock().push_data(stream, &body, false);
        }
    }

    /// Starts an RPC on the slow path, as a future polled by this connection's task.
    fn start_slow_path(&mut self, mut slot: RpcSlot, head: &Http2Head, is_end: bool) {
        if let Some(lifetime) = quoin_grpc::call::lifetime(head.path.path(), &head.headers) {
            slot.cut_off_at(due_ms(elapsed_ms(self.started), lifetime));
        }

        let mut state = self.shared.lock();
        state.inbound.insert(slot.stream, call::InboundStream::new(is_end));
        // Watch events are encoded once, and all streams share the buffer.
        if head.path.path() == Rpc::Watch.path() {
            state.connection.set_shared(slot.stream);
        }
        if [Rpc::Campaign.path(), Rpc::Lock.path()].contains(&head.path.path()) {
            state.connection.set_may_block(slot.stream);
        }
        drop(state);

        let mut request = call::request(Http2RequestBody::new(&self.shared, slot.stream), head);
        request.extensions_mut().insert(Arc::clone(&self.request_budget));
        request.extensions_mut().insert(self.shared.caller.clone());

        let mut response_future = self.router.dispatch(request);
        if !is_end && !is_grpc_type(&head.headers) {
            response_future = Box::pin(after_request(
                response_future,
                Http2RequestBody::new(&self.shared, slot.stream),
            ));
        }
        self.calls.push(RunningRpc::new(slot, response_future));
    }

    /// Writes as much output as the socket accepts. Returns whether any bytes were written.
    fn poll_write(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let mut wrote = false;
        let mut state = self.shared.lock();
        while !self.is_muted && !state.connection.output().is_empty() {
            let socket = Pin::new(&mut self.socket);
            let output = state.connection.output();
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
    /// Marks the shared state as closed, because callbacks of KV RPCs can outlive the connection.
    fn drop(&mut self) {
        self.shared.end();
    }
}

/// Delays a fixed-length response, for a short time, until the request body has finished.
///
/// A response that completes earlier is followed by `RST_STREAM`. RFC 9113 allows this, but curl
/// 7.88 then reports a stream error and drops the response.
async fn after_request(
    response_future: GatewayFuture,
    mut request: Http2RequestBody,
) -> Response<Body> {
    let response = response_future.await;
    if response.body().size_hint().exact().is_some() {
        let discarded = async { while let Some(Ok(_)) = request.frame().await {} };
        tokio::time::timeout(REQUEST_END_WAIT, discarded).await.ok();
    }
    response
}

/// Returns the connection's age, which is the clock of all its deadlines.
fn elapsed_ms(started: Instant) -> u64 {
    millis(started.elapsed())
}

/// Returns the time at which an RPC expires. Both terms are rounded up (`now_ms` was truncated), so
/// the client's deadline has always passed by then.
fn due_ms(now_ms: u64, timeout: Duration) -> u64 {
    let timeout_ms = u64::try_from(timeout.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
    now_ms.saturating_add(1).saturating_add(timeout_ms)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Converts a time in milliseconds since the connection `started` to an instant.
fn at(started: Instant, at_ms: u64) -> Instant {
    // Cap the offset at about 35 years to avoid overflowing `Instant`.
    started + Duration::from_millis(at_ms.min(1 << 40))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rounding down would expire an RPC up to 2 ms early, and clientv3 would then retry it.
    #[test]
    fn rpc_never_expires_before_its_deadline() {
        for arrival_us in [0, 1, 999, 1000, 7999] {
            for timeout_us in [0, 1, 999, 1000, 20_990] {
                let due_us = 1000 * due_ms(arrival_us / 1000, Duration::from_micros(timeout_us));
                let deadline_us = arrival_us + timeout_us;
                assert!((deadline_us..deadline_us + 2000).contains(&due_us), "{deadline_us}");
            }
        }
    }
}
