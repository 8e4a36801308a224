//! The state shared between an HTTP/2 connection and its RPCs, and the future that drives one RPC.
//!
//! Two kinds of code touch the shared state: the connection's task, which also polls every
//! `RunningRpc` RPC, and the completion callbacks of the KV fast path, which run outside that task.
//! A callback writes directly to the output buffer and then wakes the task to flush it.
//!
//! The lock is not reentrant. Release it before dropping a `RpcSlot` or a `RunningRpc`, because
//! their destructors take it, and before calling a handler or polling a body.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response, Uri, Version, response};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use quoin_api::error::Error;
use quoin_api::status::{status_response, status_trailers};
use quoin_grpc::kv::pipeline::KvStep;
use quoin_grpc::{Caller, Services, call};
use quoin_http_codec::{Http2ErrorCode, Http2Head, Http2ServerConnection, ResponseEnvelope};
use quoin_metrics::CallMetrics;
use tonic::body::Body;
use tonic::{Code as GrpcCode, Status};

use crate::gateway::GatewayFuture;
use crate::serve::router::Router;

/// The headers and trailers of every successful unary response.
pub(super) static SUCCESS: LazyLock<ResponseEnvelope> = LazyLock::new(|| {
    let content_type = HeaderValue::from_static("application/grpc");
    ResponseEnvelope {
        status: 200,
        head: HeaderMap::from_iter([(CONTENT_TYPE, content_type)]),
        tail: status_trailers(&Status::ok("")),
    }
});

/// The state shared by a connection's task and its RPCs. The lock is never held across a wait.
pub(in crate::serve) struct SharedConnection {
    state: Mutex<Http2State>,
    pub(super) router: Arc<Router>,
    pub(super) caller: Caller,
}

#[derive(Debug)]
pub(super) struct Http2State {
    pub(super) connection: Http2ServerConnection,
    /// The request state of each in-flight RPC by stream ID, except RPCs on the KV fast path.
    pub(super) inbound: BTreeMap<u32, InboundStream>,
    /// The wakers of the RPCs that are waiting for send capacity, by stream ID.
    waiting: BTreeMap<u32, Waker>,
    /// The error with which each fast-path RPC expires, keyed by deadline and stream ID.
    deadlines: BTreeMap<(u64, u32), Error>,
    /// The time at which each slow-path RPC is reset for overrunning its deadline, with its stream
    /// ID.
    cutoffs: BTreeSet<(u64, u32)>,
    /// RPCs that have left the fast path and that the connection's task has not started polling
    /// yet.
    deferred: Vec<RunningRpc>,
    /// The waker of the connection's task.
    task: Option<Waker>,
    /// Whether the connection's task is being polled. It then flushes the output without being
    /// woken.
    is_in_turn: bool,
    /// Whether the connection has closed.
    is_closed: bool,
}

/// The buffered request body and cancellation state of one RPC.
#[derive(Debug)]
pub(super) struct InboundStream {
    /// Received bytes that the handler has not consumed. They are kept in one buffer, because a
    /// client may send one byte per frame.
    bytes: Vec<u8>,
    is_end: bool,
    /// Whether the stream was reset by the client or has expired.
    is_canceled: bool,
    /// The waker of the code that is waiting for more of the body.
    reader: Option<Waker>,
    /// The waker of the RPC's future, used to cancel it.
    call: Option<Waker>,
}

impl SharedConnection {
    pub(super) fn new(
        connection: Http2ServerConnection,
        router: Arc<Router>,
        caller: Caller,
    ) -> Self {
        let state = Http2State {
            connection,
            inbound: BTreeMap::new(),
            waiting: BTreeMap::new(),
            deadlines: BTreeMap::new(),
            cutoffs: BTreeSet::new(),
            deferred: Vec::new(),
            task: None,
            is_in_turn: false,
            is_closed: false,
        };
        Self { state: Mutex::new(state), router, caller }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Http2State> {
        self.state.lock()
    }

    /// Registers the task's waker and suppresses wakeups while the task is being polled.
    pub(super) fn begin_turn(&self, context: &mut Context<'_>) {
        let mut state = self.lock();
        state.is_in_turn = true;
        match &mut state.task {
            Some(task) => task.clone_from(context.waker()),
            None => state.task = Some(context.waker().clone()),
        }
    }

    /// Re-enables wakeups. The caller must already have tried to flush the output.
    pub(super) fn end_turn(&self) {
        self.lock().is_in_turn = false;
    }

    /// Takes the RPCs that have left the fast path, for the connection's task to poll.
    pub(super) fn take_deferred(&self) -> Vec<RunningRpc> {
        std::mem::take(&mut self.lock().deferred)
    }

    /// Marks the connection as closed, and drops the RPCs that its task has not taken.
    pub(super) fn end(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        let deferred = std::mem::take(&mut state.deferred);
        // Unlock first, because dropping an RPC takes the lock.
        drop(state);
        drop(deferred);
    }
}

impl Http2State {
    /// Appends received bytes to a stream's request body and wakes its reader.
    pub(super) fn push_data(&mut self, stream: u32, bytes: &[u8], is_end: bool) {
        let Some(inbound) = self.inbound.get_mut(&stream) else { return };
        inbound.bytes.extend_from_slice(bytes);
        inbound.is_end |= is_end;
        if let Some(reader) = inbound.reader.take() {
            reader.wake();
        }
    }

    /// Marks a stream's RPC as canceled and wakes it, so that it is dropped.
    pub(super) fn cancel(&mut self, stream: u32) {
        let Some(inbound) = self.inbound.get_mut(&stream) else { return };
        inbound.is_canceled = true;
        if let Some(reader) = inbound.reader.take() {
            reader.wake();
        }
        if let Some(call) = inbound.call.take() {
            call.wake();
        }
    }

    /// Wakes the RPCs whose streams have regained send capacity after a write.
    pub(super) fn wake_waiting(&mut self) {
        while let Some(stream) = self.connection.next_writable() {
            if let Some(call) = self.waiting.remove(&stream) {
                call.wake();
            }
        }
    }

    /// Wakes the connection's task if output or RPCs were queued from outside that task.
    pub(super) fn wake_task(&mut self) {
        let has_work = !self.connection.output().is_empty() || !self.deferred.is_empty();
        if !self.is_in_turn
            && has_work
            && let Some(task) = self.task.take()
        {
            task.wake();
        }
    }

    /// Returns when the next RPC must be failed or reset for its deadline, in milliseconds since
    /// the connection started.
    pub(super) fn deadline_ms(&self) -> Option<u64> {
        let firsts = self.deadlines.keys().next().into_iter().chain(self.cutoffs.first());
        firsts.map(|(due_ms, _)| *due_ms).min()
    }

    /// Fails the fast-path RPCs whose deadline has passed, and resets the streams past their
    /// cutoff.
    pub(super) fn expire(&mut self, now_ms: u64) {
        while let Some((&(due_ms, stream), &error)) = self.deadlines.first_key_value()
            && due_ms <= now_ms
        {
            self.deadlines.pop_first();
            // This does not cancel a pending callback. The callback runs later, finds the stream
            // closed, and only records the outcome.
            if self.connection.awaits_response(stream) {
                let exceeded = status_response::<()>(error.into());
                self.connection.send_head(stream, 200, exceeded.headers(), true);
                self.cancel(stream);
            }
        }

        while let Some(&(due_ms, stream)) = self.cutoffs.first()
            && due_ms <= now_ms
        {
            self.cutoffs.pop_first();
            if self.inbound.get(&stream).is_some_and(|it| !it.is_canceled) {
                // Do not use `CANCEL`, because clientv3 may retry a write after it.
                self.connection.reset(stream, Http2ErrorCode::Internal);
                self.cancel(stream);
            }
        }
    }
}

impl InboundStream {
    /// Creates the state of a request body. `is_end` means that no further data will arrive.
    pub(super) fn new(is_end: bool) -> Self {
        Self { bytes: Vec::new(), is_end, is_canceled: false, reader: None, call: None }
    }
}

/// Builds an HTTP request from a stream's headers and body.
pub(super) fn request(body: Http2RequestBody, head: &Http2Head) -> Request<Http2RequestBody> {
    let mut request = Request::new(body);
    *request.method_mut() = head.method.clone();
    *request.uri_mut() = Uri::from(head.path.clone());
    *request.version_mut() = Version::HTTP_2;
    *request.headers_mut() = head.headers.clone();
    request
}

/// The body of an HTTP/2 request, read from the connection's shared state.
pub(in crate::serve) struct Http2RequestBody {
    shared: Arc<SharedConnection>,
    stream: u32,
}

impl Http2RequestBody {
    pub(super) fn new(shared: &Arc<SharedConnection>, stream: u32) -> Self {
        Self { shared: Arc::clone(shared), stream }
    }
}

impl HttpBody for Http2RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut state = self.shared.lock();
        let Some(inbound) = state.inbound.get_mut(&self.stream) else {
            return Poll::Ready(Some(Err(Status::cancelled("context canceled"))));
        };

        if !inbound.bytes.is_empty() {
            let bytes = Bytes::from(std::mem::take(&mut inbound.bytes));
            // Return the consumed bytes to the flow-control window, so that the client can send
            // more.
            let count = u32::try_from(bytes.len()).expect("the flow-control window fits in u32");
            state.connection.release(self.stream, count);
            state.wake_task();
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }

        if inbound.is_canceled {
            return Poll::Ready(Some(Err(Status::cancelled("context canceled"))));
        }
        if inbound.is_end {
            return Poll::Ready(None);
        }
        store_waker(&mut inbound.reader, context);
        Poll::Pending
    }

    fn is_end_stream(&self) -> bool {
        let state = self.shared.lock();
        state.inbound.get(&self.stream).is_some_and(|it| it.is_end && it.bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

fn store_waker(slot: &mut Option<Waker>, context: &Context<'_>) {
    match slot {
        Some(waker) => waker.clone_from(context.waker()),
        None => *slot = Some(context.waker().clone()),
    }
}

/// An RPC's slot in the process-wide RPC limit, and its handle to its stream. Dropping it frees the
/// slot and removes the RPC's deadlines.
pub(super) struct RpcSlot {
    pub(super) shared: Arc<SharedConnection>,
    pub(super) stream: u32,
    /// The RPC's deadline, if the connection enforces it (fast path only).
    due_ms: Option<u64>,
    cutoff_ms: Option<u64>,
}

/// A deferred step of the KV pipeline.
pub(super) type DeferredStep = Box<dyn FnOnce(&Arc<Services>) -> KvStep + Send>;

impl RpcSlot {
    /// Takes ownership of a slot that the caller has acquired with `RpcLimiter::try_acquire`.
    pub(super) fn new(shared: &Arc<SharedConnection>, stream: u32) -> Self {
        Self { shared: Arc::clone(shared), stream, due_ms: None, cutoff_ms: None }
    }

    /// Registers a deadline, at which the connection fails the RPC with `error`.
    pub(super) fn with_deadline(mut self, due_ms: Option<u64>, error: Error) -> Self {
        self.due_ms = due_ms;
        if let Some(due_ms) = due_ms {
            self.shared.lock().deadlines.insert((due_ms, self.stream), error);
        }
        self
    }

    /// Schedules a reset of the stream at the connection age `cutoff_ms`, unless the RPC completes
    /// first. A handler cannot notice its deadline while its client does not read.
    pub(super) fn cut_off_at(&mut self, cutoff_ms: u64) {
        self.cutoff_ms = Some(cutoff_ms);
        self.shared.lock().cutoffs.insert((cutoff_ms, self.stream));
    }

    /// Returns whether the stream is still open and waiting for its response.
    pub(super) fn is_awaited(&self) -> bool {
        let mut state = self.shared.lock();
        !state.is_closed && state.connection.awaits_response(self.stream)
    }

    /// Returns whether the output buffer has capacity for a response.
    pub(super) fn has_capacity(&self) -> bool {
        !self.shared.lock().connection.is_output_full()
    }

    /// Sends a trailers-only error response. Returns the status code to record in the metrics.
    pub(super) fn reject(&self, status: Status) -> GrpcCode {
        let code = status.code();
        let rejection = status_response::<()>(status);

        let mut state = self.shared.lock();
        if !state.connection.awaits_response(self.stream) {
            drop(state);
            return self.abort_code();
        }

        state.connection.send_head(self.stream, 200, rejection.headers(), true);
        state.wake_task();
        code
    }

    /// Returns the status code of an RPC whose stream is already closed: `DeadlineExceeded` if the
    /// connection expired it, and `Cancelled` otherwise.
    pub(super) fn abort_code(&self) -> GrpcCode {
        // Only `expire` removes the deadline of a live RPC, so a missing entry means that it fired.
        let is_due = |due_ms| !self.shared.lock().deadlines.contains_key(&(due_ms, self.stream));
        if self.due_ms.is_some_and(is_due) {
            GrpcCode::DeadlineExceeded
        } else {
            GrpcCode::Cancelled
        }
    }

    /// Moves a fast-path RPC to the connection's task, which runs `step` once the stream has send
    /// capacity.
    pub(super) fn defer(self, step: DeferredStep, rpc: CallMetrics) {
        let shared = Arc::clone(&self.shared);
        let stream = self.stream;
        let running = RunningRpc { slot: self, phase: RpcPhase::DeferredStep(Some((step, rpc))) };

        let mut state = shared.lock();
        // Drop the RPC if its stream is already closed, because nothing would ever wake it.
        if state.is_closed || !state.connection.awaits_response(stream) {
            drop(state);
            drop(running);
            return;
        }

        // The body is already consumed, but this entry lets a reset cancel the RPC.
        state.inbound.insert(stream, InboundStream::new(true));
        state.deferred.push(running);
        state.wake_task();
    }
}

impl std::fmt::Debug for RpcSlot {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("RpcSlot").field("stream", &self.stream).finish_non_exhaustive()
    }
}

impl Drop for RpcSlot {
    fn drop(&mut self) {
        if let Some(due_ms) = self.due_ms {
            self.shared.lock().deadlines.remove(&(due_ms, self.stream));
        }
        if let Some(cutoff_ms) = self.cutoff_ms {
            self.shared.lock().cutoffs.remove(&(cutoff_ms, self.stream));
        }
        self.shared.router.rpc_limiter.release();
    }
}

/// The future of a slow-path RPC, polled by the connection's task.
pub(super) struct RunningRpc {
    slot: RpcSlot,
    phase: RpcPhase,
}

enum RpcPhase {
    /// A KV step that waits for send capacity; `None` once it has been taken.
    DeferredStep(Option<(DeferredStep, CallMetrics)>),
    Handling(GatewayFuture),
    Sending {
        /// The response headers, until they are sent together with the first frame.
        head: Option<Box<response::Parts>>,
        body: Body,
    },
}

impl std::fmt::Debug for RunningRpc {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("RunningRpc").field("slot", &self.slot).finish_non_exhaustive()
    }
}

impl RunningRpc {
    pub(super) fn new(slot: RpcSlot, response_future: GatewayFuture) -> Self {
        Self { slot, phase: RpcPhase::Handling(response_future) }
    }

    /// Waits until the stream has send capacity.
    fn poll_capacity(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.slot.shared.lock();
        if state.connection.is_writable(self.slot.stream) {
            return Poll::Ready(());
        }
        // The failed check made the codec track this stream, and `wake_waiting` wakes it after a
        // write.
        state.waiting.insert(self.slot.stream, context.waker().clone());
        Poll::Pending
    }

    /// Starts sending a response. Returns true if the response has no body and is therefore
    /// complete.
    fn start_response(&mut self, response: Response<Body>) -> bool {
        let (head, body) = response.into_parts();
        let is_end = body.is_end_stream();

        // Like etcd, delay gRPC headers until the first message, because clients do not wait for
        // them. Send other headers now, because they tell an HTTP client that the response has
        // started.
        let waits = !is_end && head.headers.get(CONTENT_TYPE) == SUCCESS.head.get(CONTENT_TYPE);
        let mut head = Some(Box::new(head));
        if !waits {
            self.send_head(head.take(), None, is_end);
        }
        self.phase = RpcPhase::Sending { head, body };
        is_end
    }

    /// Sends the headers if they are still pending, merged with `trailers` for a response without a
    /// body.
    fn send_head(
        &self,
        head: Option<Box<response::Parts>>,
        trailers: Option<HeaderMap>,
        is_end: bool,
    ) {
        let Some(mut head) = head else { return };
        head.headers.extend(trailers.into_iter().flatten());
        let status = head.status.as_u16();
        let stream = self.slot.stream;
        self.slot.shared.lock().connection.send_head(stream, status, &head.headers, is_end);
    }

    /// Advances the RPC through its phases. Resolves once the whole response is queued.
    fn poll_phases(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            // Backpressure applies to building and sending output. A running handler is always
            // polled, so that it makes progress while the client is not reading.
            if !matches!(self.phase, RpcPhase::Handling(_)) {
                ready!(self.poll_capacity(context));
            }

            match &mut self.phase {
                RpcPhase::DeferredStep(step) => {
                    let Some((step, rpc)) = step.take() else { return Poll::Ready(()) };
                    let services = Arc::clone(&self.slot.shared.router.services);
                    let next = step(&services);
                    self.phase = RpcPhase::Handling(Box::pin(call::finish(services, next, rpc)));
                }
                RpcPhase::Handling(response_future) => {
                    let response = ready!(response_future.as_mut().poll(context));
                    if self.start_response(response) {
                        return Poll::Ready(());
                    }
                }
                RpcPhase::Sending { body, .. } => {
                    let next_frame = ready!(Pin::new(&mut *body).poll_frame(context));
                    let is_end = body.is_end_stream();
                    if self.send(next_frame, is_end) {
                        return Poll::Ready(());
                    }
                }
            }
        }
    }

    /// Queues one body frame, or the end of the stream. Returns true if the response is complete.
    fn send(&mut self, next_frame: Option<Result<Frame<Bytes>, Status>>, is_end: bool) -> bool {
        let head = match &mut self.phase {
            RpcPhase::Sending { head, .. } => head.take(),
            RpcPhase::DeferredStep(_) | RpcPhase::Handling(_) => None,
        };

        // The outer error is a failed body, and the inner one is a trailers frame.
        let next_frame = next_frame.map(|next_frame| next_frame.map(Frame::into_data));
        match next_frame {
            // No data was sent, so this becomes a trailers-only response.
            Some(Ok(Err(frame))) if head.is_some() => {
                self.send_head(head, frame.into_trailers().ok(), true);
                return true;
            }
            None if head.is_some() => {
                self.send_head(head, None, true);
                return true;
            }
            _ => self.send_head(head, None, false),
        }

        let mut state = self.slot.shared.lock();
        let connection = &mut state.connection;
        match next_frame {
            None => connection.send_end(self.slot.stream, None),
            Some(Err(status)) => connection.reset(self.slot.stream, reset_code(&status)),
            Some(Ok(Ok(bytes))) => {
                if !connection.send_data(self.slot.stream, bytes) {
                    return true;
                }
                if !is_end {
                    return false;
                }
                connection.send_end(self.slot.stream, None);
            }
            Some(Ok(Err(frame))) => connection.send_end(self.slot.stream, frame.trailers_ref()),
        }
        true
    }
}

impl Future for RunningRpc {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let stream = self.slot.stream;
        let is_canceled =
            |state: &Http2State| state.inbound.get(&stream).is_none_or(|it| it.is_canceled);
        if is_canceled(&self.slot.shared.lock()) {
            return Poll::Ready(());
        }

        if self.poll_phases(context).is_ready() {
            return Poll::Ready(());
        }

        // Register for cancellation, so that a reset wakes the RPC whatever it is waiting for.
        let mut state = self.slot.shared.lock();
        if let Some(inbound) = state.inbound.get_mut(&stream) {
            store_waker(&mut inbound.call, context);
        }
        Poll::Pending
    }
}

impl Drop for RunningRpc {
    fn drop(&mut self) {
        let mut state = self.slot.shared.lock();
        state.inbound.remove(&self.slot.stream);
        state.waiting.remove(&self.slot.stream);
    }
}

/// Returns the HTTP/2 error code with which to reset a stream whose body failed with `status`.
fn reset_code(status: &Status) -> Http2ErrorCode {
    let source = std::error::Error::source(status);
    let reset = source.and_then(|source| source.downcast_ref::<h2::Error>());
    match reset.and_then(h2::Error::reason) {
        Some(h2::Reason::ENHANCE_YOUR_CALM) => Http2ErrorCode::EnhanceYourCalm,
        _ => Http2ErrorCode::Internal,
    }
}
