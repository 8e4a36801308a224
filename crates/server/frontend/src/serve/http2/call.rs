//! The state shared between an HTTP/2 connection and its RPCs, and the future that drives one RPC.
//!
//! Two kinds of code touch the shared state: the connection's task, which also polls every
//! `Running` RPC, and the completion callbacks of the KV fast path, which run outside that task. A
//! callback writes directly to the output buffer and then wakes the task to flush it.
//!
//! The lock is not reentrant. Release it before dropping a `Place` or a `Running`, because their
//! destructors take it, and before calling a handler or polling a body.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Uri, Version, response};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use quoin_api::error::Error;
use quoin_grpc::kv::pipeline::Next;
use quoin_grpc::{Caller, Services, call};
use quoin_http_codec::{Connection, Http2ErrorCode, Http2Head, ResponseEnvelope};
use quoin_metrics::Call;
use tonic::body::Body;
use tonic::{Code as GrpcCode, Status};

use crate::gateway::ResponseFuture;
use crate::serve::router::Router;

/// The headers and trailers of every successful unary response.
pub(super) static SUCCESS: LazyLock<ResponseEnvelope> = LazyLock::new(|| {
    let content_type = HeaderValue::from_static("application/grpc");
    let status = HeaderName::from_static("grpc-status");
    ResponseEnvelope {
        status: 200,
        head: HeaderMap::from_iter([(CONTENT_TYPE, content_type)]),
        tail: HeaderMap::from_iter([(status, HeaderValue::from_static("0"))]),
    }
});

/// The state shared by a connection's task and its RPCs. The lock is never held across a wait.
pub(in crate::serve) struct Shared {
    state: Mutex<State>,
    pub(super) router: Arc<Router>,
    pub(super) caller: Caller,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) connection: Connection,
    /// The request state of each in-flight RPC by stream ID, except RPCs on the KV fast path.
    pub(super) arriving: BTreeMap<u32, Arriving>,
    /// The wakers of the RPCs that are waiting for send capacity, by stream ID.
    waiting: BTreeMap<u32, Waker>,
    /// The error with which each fast-path RPC expires, keyed by deadline and stream ID.
    deadlines: BTreeMap<(u64, u32), Error>,
    /// The time at which each slow-path RPC is reset for overrunning its deadline, with its stream
    /// ID.
    cutoffs: BTreeSet<(u64, u32)>,
    /// RPCs that have left the fast path and that the connection's task has not started polling
    /// yet.
    joining: Vec<Running>,
    /// The waker of the connection's task.
    task: Option<Waker>,
    /// Whether the connection's task is being polled. It then flushes the output without being
    /// woken.
    is_in_turn: bool,
    /// Whether the connection has closed.
    is_over: bool,
}

/// The buffered request body and cancellation state of one RPC.
#[derive(Debug)]
pub(super) struct Arriving {
    /// Received bytes that the handler has not consumed. They are kept in one buffer, because a
    /// client may send one byte per frame.
    bytes: Vec<u8>,
    is_end: bool,
    /// Whether the stream was reset by the client or has expired.
    is_gone: bool,
    /// The waker of the code that is waiting for more of the body.
    reader: Option<Waker>,
    /// The waker of the RPC's future, used to cancel it.
    call: Option<Waker>,
}

impl Shared {
    pub(super) fn new(connection: Connection, router: Arc<Router>, caller: Caller) -> Self {
        let state = State {
            connection,
            arriving: BTreeMap::new(),
            waiting: BTreeMap::new(),
            deadlines: BTreeMap::new(),
            cutoffs: BTreeSet::new(),
            joining: Vec::new(),
            task: None,
            is_in_turn: false,
            is_over: false,
        };
        Self { state: Mutex::new(state), router, caller }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
    pub(super) fn take_joining(&self) -> Vec<Running> {
        std::mem::take(&mut self.lock().joining)
    }

    /// Marks the connection as closed, and drops the RPCs that its task has not taken.
    pub(super) fn end(&self) {
        let mut state = self.lock();
        state.is_over = true;
        let joining = std::mem::take(&mut state.joining);
        // Unlock first, because dropping an RPC takes the lock.
        drop(state);
        drop(joining);
    }
}

impl State {
    /// Appends received bytes to a stream's request body and wakes its reader.
    pub(super) fn arrived(&mut self, stream: u32, bytes: &[u8], is_end: bool) {
        let Some(arriving) = self.arriving.get_mut(&stream) else { return };
        arriving.bytes.extend_from_slice(bytes);
        arriving.is_end |= is_end;
        if let Some(reader) = arriving.reader.take() {
            reader.wake();
        }
    }

    /// Marks a stream's RPC as canceled and wakes it, so that it is dropped.
    pub(super) fn gone(&mut self, stream: u32) {
        let Some(arriving) = self.arriving.get_mut(&stream) else { return };
        arriving.is_gone = true;
        let (reader, call) = (arriving.reader.take(), arriving.call.take());
        reader.into_iter().chain(call).for_each(Waker::wake);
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
        let has_work = !self.connection.output().is_empty() || !self.joining.is_empty();
        if !self.is_in_turn
            && has_work
            && let Some(task) = self.task.take()
        {
            task.wake();
        }
    }

    /// Returns the earliest deadline or cutoff of any RPC.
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
                let exceeded = Status::from(error);
                self.connection.send_head(stream, 200, exceeded.into_http::<()>().headers(), true);
                self.gone(stream);
            }
        }
        while let Some(&(due_ms, stream)) = self.cutoffs.first()
            && due_ms <= now_ms
        {
            self.cutoffs.pop_first();
            if self.arriving.get(&stream).is_some_and(|it| !it.is_gone) {
                // Do not use `CANCEL`, because clientv3 may retry a write after it.
                self.connection.reset(stream, Http2ErrorCode::Internal);
                self.gone(stream);
            }
        }
    }
}

impl Arriving {
    pub(super) fn new(is_end: bool) -> Self {
        Self { bytes: Vec::new(), is_end, is_gone: false, reader: None, call: None }
    }
}

/// Builds an HTTP request from a stream's headers and body.
pub(super) fn request(body: Arrives, head: &Http2Head) -> Request<Arrives> {
    let mut request = Request::new(body);
    *request.method_mut() = head.method.clone();
    *request.uri_mut() = Uri::from(head.path.clone());
    *request.version_mut() = Version::HTTP_2;
    *request.headers_mut() = head.headers.clone();
    request
}

/// The body of an HTTP/2 request, read from the connection's shared state.
pub(in crate::serve) struct Arrives {
    shared: Arc<Shared>,
    stream: u32,
}

impl Arrives {
    pub(super) fn new(shared: &Arc<Shared>, stream: u32) -> Self {
        Self { shared: Arc::clone(shared), stream }
    }
}

impl HttpBody for Arrives {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut state = self.shared.lock();
        let Some(arriving) = state.arriving.get_mut(&self.stream) else {
            return Poll::Ready(Some(Err(Status::cancelled("context canceled"))));
        };
        if !arriving.bytes.is_empty() {
            let bytes = Bytes::from(std::mem::take(&mut arriving.bytes));
            // Return the consumed bytes to the flow-control window, so that the client can send
            // more.
            let count = u32::try_from(bytes.len()).expect("the flow-control window fits in u32");
            state.connection.release(self.stream, count);
            state.wake_task();
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        if arriving.is_gone {
            return Poll::Ready(Some(Err(Status::cancelled("context canceled"))));
        }
        if arriving.is_end {
            return Poll::Ready(None);
        }
        note(&mut arriving.reader, context);
        Poll::Pending
    }

    fn is_end_stream(&self) -> bool {
        let state = self.shared.lock();
        state.arriving.get(&self.stream).is_some_and(|it| it.is_end && it.bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

fn note(place: &mut Option<Waker>, context: &Context<'_>) {
    match place {
        Some(waker) => waker.clone_from(context.waker()),
        None => *place = Some(context.waker().clone()),
    }
}

/// An RPC's slot in the process-wide RPC limit, and its handle to its stream. Dropping it frees the
/// slot and removes the RPC's deadlines.
pub(super) struct Place {
    pub(super) shared: Arc<Shared>,
    pub(super) stream: u32,
    /// The RPC's deadline, if the connection enforces it (fast path only).
    due_ms: Option<u64>,
    cutoff_ms: Option<u64>,
}

/// A deferred step of the KV pipeline.
pub(super) type Step = Box<dyn FnOnce(&Arc<Services>) -> Next + Send>;

impl Place {
    /// Takes ownership of a slot that the caller has already acquired with `CallPlaces::enter`.
    pub(super) fn new(shared: &Arc<Shared>, stream: u32) -> Self {
        Self { shared: Arc::clone(shared), stream, due_ms: None, cutoff_ms: None }
    }

    /// Registers a deadline, at which the connection fails the RPC with `error`.
    pub(super) fn until(mut self, due_ms: Option<u64>, error: Error) -> Self {
        self.due_ms = due_ms;
        if let Some(due_ms) = due_ms {
            self.shared.lock().deadlines.insert((due_ms, self.stream), error);
        }
        self
    }

    /// Resets the stream at `cutoff_ms` unless the RPC has completed.
    pub(super) fn cut_off_at(&mut self, cutoff_ms: u64) {
        self.cutoff_ms = Some(cutoff_ms);
        self.shared.lock().cutoffs.insert((cutoff_ms, self.stream));
    }

    /// Returns whether the stream is still open and waiting for its response.
    pub(super) fn is_awaited(&self) -> bool {
        self.shared.lock().connection.awaits_response(self.stream)
    }

    /// Returns whether the output buffer has capacity for a response.
    pub(super) fn has_room(&self) -> bool {
        !self.shared.lock().connection.is_output_full()
    }

    /// Sends a trailers-only error response. Returns the status code to record in the metrics.
    pub(super) fn refuse(&self, status: Status) -> GrpcCode {
        let code = status.code();
        let refusal = status.into_http::<()>();
        let mut state = self.shared.lock();
        if !state.connection.awaits_response(self.stream) {
            drop(state);
            return self.given_up();
        }
        state.connection.send_head(self.stream, 200, refusal.headers(), true);
        state.wake_task();
        code
    }

    /// Returns the status code of an RPC whose stream is already closed: `DeadlineExceeded` if the
    /// connection expired it, and `Cancelled` otherwise.
    pub(super) fn given_up(&self) -> GrpcCode {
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
    pub(super) fn wait(self, step: Step, rpc: Call) {
        let (shared, stream) = (Arc::clone(&self.shared), self.stream);
        let running = Running { place: self, phase: Phase::Step(Some((step, rpc))) };
        let mut state = shared.lock();
        // Drop the RPC if its stream is already closed, because nothing would ever wake it.
        if state.is_over || !state.connection.awaits_response(stream) {
            drop(state);
            return drop(running);
        }
        // The body is already consumed, but this entry lets a reset cancel the RPC.
        state.arriving.insert(stream, Arriving::new(true));
        state.joining.push(running);
        state.wake_task();
    }
}

impl std::fmt::Debug for Place {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Place").field("stream", &self.stream).finish_non_exhaustive()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if let Some(due_ms) = self.due_ms {
            self.shared.lock().deadlines.remove(&(due_ms, self.stream));
        }
        if let Some(cutoff_ms) = self.cutoff_ms {
            self.shared.lock().cutoffs.remove(&(cutoff_ms, self.stream));
        }
        self.shared.router.call_places.leave();
    }
}

/// The future of a slow-path RPC, polled by the connection's task.
pub(super) struct Running {
    place: Place,
    phase: Phase,
}

enum Phase {
    /// A KV step that waits for send capacity; `None` once it has been taken.
    Step(Option<(Step, Call)>),
    Answering(ResponseFuture),
    Sending {
        /// The response headers, until they are sent together with the first frame.
        head: Option<Box<response::Parts>>,
        body: Body,
    },
}

impl std::fmt::Debug for Running {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Running").field("place", &self.place).finish_non_exhaustive()
    }
}

impl Running {
    pub(super) fn new(place: Place, answer: ResponseFuture) -> Self {
        Self { place, phase: Phase::Answering(answer) }
    }

    /// Waits until the stream has send capacity.
    fn poll_room(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.place.shared.lock();
        if state.connection.is_writable(self.place.stream) {
            return Poll::Ready(());
        }
        // The failed check made the codec track this stream, and `wake_waiting` wakes it after a
        // write.
        state.waiting.insert(self.place.stream, context.waker().clone());
        Poll::Pending
    }

    /// Starts sending a response. Returns true if the response has no body and is therefore
    /// complete.
    fn begin(&mut self, response: Response<Body>) -> bool {
        let (head, body) = response.into_parts();
        let is_end = body.is_end_stream();
        // Like etcd, delay gRPC headers until the first message, because clients do not wait for
        // them. Send other headers now, because they tell an HTTP client that the response has
        // started.
        let waits = !is_end && head.headers.get(CONTENT_TYPE) == SUCCESS.head.get(CONTENT_TYPE);
        let head = Some(Box::new(head));
        let head = if waits { head } else { self.send_head(head, None, is_end) };
        self.phase = Phase::Sending { head, body };
        is_end
    }

    /// Sends the headers if they are still pending, merged with `trailers` for a response without a
    /// body. Always returns `None`.
    fn send_head(
        &self,
        head: Option<Box<response::Parts>>,
        trailers: Option<HeaderMap>,
        is_end: bool,
    ) -> Option<Box<response::Parts>> {
        if let Some(mut head) = head {
            head.headers.extend(trailers.into_iter().flatten());
            let (status, stream) = (head.status.as_u16(), self.place.stream);
            self.place.shared.lock().connection.send_head(stream, status, &head.headers, is_end);
        }
        None
    }

    /// Advances the RPC through its phases. Resolves once the whole response is queued.
    fn poll_on(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            // Backpressure applies to building and sending output. A running handler is always
            // polled, so that it makes progress while the client is not reading.
            if !matches!(self.phase, Phase::Answering(_)) {
                ready!(self.poll_room(context));
            }
            match &mut self.phase {
                Phase::Step(step) => {
                    let Some((step, rpc)) = step.take() else { return Poll::Ready(()) };
                    let services = Arc::clone(&self.place.shared.router.services);
                    let next = step(&services);
                    self.phase = Phase::Answering(Box::pin(call::finish(services, next, rpc)));
                }
                Phase::Answering(answer) => {
                    let response = ready!(answer.as_mut().poll(context));
                    if self.begin(response) {
                        return Poll::Ready(());
                    }
                }
                Phase::Sending { body, .. } => {
                    let part = ready!(Pin::new(&mut *body).poll_frame(context));
                    let is_end = body.is_end_stream();
                    if self.send(part, is_end) {
                        return Poll::Ready(());
                    }
                }
            }
        }
    }

    /// Queues one body frame, or the end of the stream. Returns true if the response is complete.
    fn send(&mut self, part: Option<Result<Frame<Bytes>, Status>>, is_end: bool) -> bool {
        let head = match &mut self.phase {
            Phase::Sending { head, .. } => head.take(),
            Phase::Step(_) | Phase::Answering(_) => None,
        };
        let part = part.map(|part| part.map(Frame::into_data));
        match part {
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
        };
        let mut state = self.place.shared.lock();
        let connection = &mut state.connection;
        match part {
            None => connection.send_end(self.place.stream, None),
            Some(Err(status)) => connection.reset(self.place.stream, code_of(&status)),
            Some(Ok(Ok(bytes))) => {
                if !connection.send_data(self.place.stream, bytes) {
                    return true;
                }
                if !is_end {
                    return false;
                }
                connection.send_end(self.place.stream, None);
            }
            Some(Ok(Err(frame))) => connection.send_end(self.place.stream, frame.trailers_ref()),
        }
        true
    }
}

impl Future for Running {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let stream = self.place.stream;
        let is_gone = |state: &State| state.arriving.get(&stream).is_none_or(|it| it.is_gone);
        if is_gone(&self.place.shared.lock()) {
            return Poll::Ready(());
        }
        if self.poll_on(context).is_ready() {
            return Poll::Ready(());
        }
        // Register for cancellation, so that a reset wakes the RPC whatever it is waiting for.
        let mut state = self.place.shared.lock();
        if let Some(arriving) = state.arriving.get_mut(&stream) {
            note(&mut arriving.call, context);
        }
        Poll::Pending
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let mut state = self.place.shared.lock();
        state.arriving.remove(&self.place.stream);
        state.waiting.remove(&self.place.stream);
    }
}

/// Returns the HTTP/2 error code with which to reset a stream whose body failed with `status`.
fn code_of(status: &Status) -> Http2ErrorCode {
    let source = std::error::Error::source(status);
    let reset = source.and_then(|source| source.downcast_ref::<h2::Error>());
    match reset.and_then(h2::Error::reason) {
        Some(h2::Reason::ENHANCE_YOUR_CALM) => Http2ErrorCode::EnhanceYourCalm,
        _ => Http2ErrorCode::Internal,
    }
}
