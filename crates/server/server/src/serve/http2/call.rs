//! One call of a connection: its request as it arrives, its answer as it leaves.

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
use quoin_http_codec::{Code, Connection, Envelope, Head};
use quoin_metrics::Call;
use tonic::body::Body;
use tonic::{Code as GrpcCode, Status};

use crate::gateway::Answer;
use crate::serve::router::Router;

/// What stands around every answer that is one message.
pub(super) static SUCCESS: LazyLock<Envelope> = LazyLock::new(|| {
    let content_type = HeaderValue::from_static("application/grpc");
    let status = HeaderName::from_static("grpc-status");
    Envelope {
        status: 200,
        head: HeaderMap::from_iter([(CONTENT_TYPE, content_type)]),
        tail: HeaderMap::from_iter([(status, HeaderValue::from_static("0"))]),
    }
});

/// What the task of a connection and its calls share. It is never held while either waits.
pub(in crate::serve) struct Shared {
    state: Mutex<State>,
    pub(super) router: Arc<Router>,
    pub(super) caller: Caller,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) connection: Connection,
    /// The requests of all calls under way, but for those that take no task.
    pub(super) arriving: BTreeMap<u32, Arriving>,
    /// Calls whose next part waits for room.
    waiting: BTreeMap<u32, Waker>,
    /// The errors with which fast-path RPCs expire, by deadline and stream.
    deadlines: BTreeMap<(u64, u32), Error>,
    /// When other RPCs are reset because their deadline has long passed, and their streams.
    cutoffs: BTreeSet<(u64, u32)>,
    /// Calls that have to wait and that the task has not taken over yet.
    joining: Vec<Running>,
    /// The task of the connection, while it sleeps.
    task: Option<Waker>,
    /// The task runs, and writes what is there before it sleeps.
    is_in_turn: bool,
    /// The connection has ended.
    is_over: bool,
}

/// A request of which something may still arrive, or be taken.
#[derive(Debug)]
pub(super) struct Arriving {
    /// What has arrived and was not taken, in one piece: a client may send single bytes.
    bytes: Vec<u8>,
    is_end: bool,
    /// The client has given up, or was given up.
    is_gone: bool,
    /// Who waits for the next part.
    reader: Option<Waker>,
    /// The call, when it waits for anything.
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

    pub(super) fn begin_turn(&self, context: &mut Context<'_>) {
        let mut state = self.lock();
        state.is_in_turn = true;
        match &mut state.task {
            Some(task) => task.clone_from(context.waker()),
            None => state.task = Some(context.waker().clone()),
        }
    }

    pub(super) fn end_turn(&self) {
        self.lock().is_in_turn = false;
    }

    /// Takes the calls that have to wait.
    pub(super) fn take_joining(&self) -> Vec<Running> {
        std::mem::take(&mut self.lock().joining)
    }

    /// Ends what is left when the connection has ended.
    pub(super) fn end(&self) {
        let mut state = self.lock();
        state.is_over = true;
        let joining = std::mem::take(&mut state.joining);
        // A call that is dropped wants the state.
        drop(state);
        drop(joining);
    }
}

impl State {
    /// A part of a request has arrived.
    pub(super) fn arrived(&mut self, stream: u32, bytes: &[u8], is_end: bool) {
        let Some(arriving) = self.arriving.get_mut(&stream) else { return };
        arriving.bytes.extend_from_slice(bytes);
        arriving.is_end |= is_end;
        if let Some(reader) = arriving.reader.take() {
            reader.wake();
        }
    }

    /// Nobody wants the answer of a call any more.
    pub(super) fn gone(&mut self, stream: u32) {
        let Some(arriving) = self.arriving.get_mut(&stream) else { return };
        arriving.is_gone = true;
        let (reader, call) = (arriving.reader.take(), arriving.call.take());
        reader.into_iter().chain(call).for_each(Waker::wake);
    }

    /// Something has left, so that there may be room.
    pub(super) fn wake_waiting(&mut self) {
        while let Some(stream) = self.connection.next_with_room() {
            if let Some(call) = self.waiting.remove(&stream) {
                call.wake();
            }
        }
    }

    /// Lets the task write what was put into the output beside its turn, and take over calls.
    pub(super) fn wake_task(&mut self) {
        let has_work = !self.connection.output().is_empty() || !self.joining.is_empty();
        if !self.is_in_turn
            && has_work
            && let Some(task) = self.task.take()
        {
            task.wake();
        }
    }

    /// When the next client wants no answer any more.
    pub(super) fn deadline_ms(&self) -> Option<u64> {
        let firsts = self.deadlines.keys().next().into_iter().chain(self.cutoffs.first());
        firsts.map(|(due_ms, _)| *due_ms).min()
    }

    /// Answers the calls whose time is up.
    pub(super) fn expire(&mut self, now_ms: u64) {
        while let Some((&(due_ms, stream), &error)) = self.deadlines.first_key_value()
            && due_ms <= now_ms
        {
            self.deadlines.pop_first();
            if self.connection.is_awaited(stream) {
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
                // Not CANCEL, after which clientv3 may retry a write.
                self.connection.reset(stream, Code::Internal);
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

/// Makes the request of a call.
pub(super) fn request(body: Arrives, head: &Head) -> Request<Arrives> {
    let mut request = Request::new(body);
    *request.method_mut() = head.method.clone();
    *request.uri_mut() = Uri::from(head.path.clone());
    *request.version_mut() = Version::HTTP_2;
    *request.headers_mut() = head.headers.clone();
    request
}

/// The body of a request.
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
            // What is taken here makes room for more of the same request.
            let count = u32::try_from(bytes.len()).expect("a window has that many bytes");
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

/// The place of a call among all calls. It is free again when this is dropped.
pub(super) struct Place {
    pub(super) shared: Arc<Shared>,
    pub(super) stream: u32,
    /// When the client wants no answer any more, if the connection looks after that.
    due_ms: Option<u64>,
    cutoff_ms: Option<u64>,
}

/// A step of a call on keys.
pub(super) type Step = Box<dyn FnOnce(&Arc<Services>) -> Next + Send>;

impl Place {
    /// The place of a call that has entered it.
    pub(super) fn new(shared: &Arc<Shared>, stream: u32) -> Self {
        Self { shared: Arc::clone(shared), stream, due_ms: None, cutoff_ms: None }
    }

    /// The same, for an RPC that fails with `error` at `due_ms`.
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

    /// Whether the client still waits for an answer.
    pub(super) fn is_awaited(&self) -> bool {
        self.shared.lock().connection.is_awaited(self.stream)
    }

    /// Whether an answer would leave at once.
    pub(super) fn has_room(&self) -> bool {
        !self.shared.lock().connection.is_output_full()
    }

    /// Sends a refusal. Returns the code with which the call has ended.
    pub(super) fn refuse(&self, status: Status) -> GrpcCode {
        let code = status.code();
        let refusal = status.into_http::<()>();
        let mut state = self.shared.lock();
        if !state.connection.is_awaited(self.stream) {
            drop(state);
            return self.given_up();
        }
        state.connection.send_head(self.stream, 200, refusal.headers(), true);
        state.wake_task();
        code
    }

    /// Returns why nobody waits for the answer any more.
    pub(super) fn given_up(&self) -> GrpcCode {
        let is_due = |due_ms| !self.shared.lock().deadlines.contains_key(&(due_ms, self.stream));
        if self.due_ms.is_some_and(is_due) {
            GrpcCode::DeadlineExceeded
        } else {
            GrpcCode::Cancelled
        }
    }

    /// Gives the call a task, which takes this step when there is room for an answer.
    pub(super) fn wait(self, step: Step, rpc: Call) {
        let (shared, stream) = (Arc::clone(&self.shared), self.stream);
        let running = Running { place: self, phase: Phase::Step(Some((step, rpc))) };
        let mut state = shared.lock();
        // Nothing would ever wake a call whose stream has ended.
        if state.is_over || !state.connection.is_awaited(stream) {
            drop(state);
            return drop(running);
        }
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

/// A call that is being answered and has to wait.
pub(super) struct Running {
    place: Place,
    phase: Phase,
}

enum Phase {
    /// None once it was taken.
    Step(Option<(Step, Call)>),
    Answering(Answer),
    Sending {
        /// The head, until it leaves with what comes first.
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
    pub(super) fn new(place: Place, answer: Answer) -> Self {
        Self { place, phase: Phase::Answering(answer) }
    }

    /// Waits until the next part of the answer would leave at once.
    fn poll_room(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.place.shared.lock();
        if state.connection.has_room(self.place.stream) {
            return Poll::Ready(());
        }
        state.waiting.insert(self.place.stream, context.waker().clone());
        Poll::Pending
    }

    /// Begins to send the answer. Returns true if its head is all of it.
    fn begin(&mut self, response: Response<Body>) -> bool {
        let (head, body) = response.into_parts();
        let is_end = body.is_end_stream();
        // A head of gRPC says nothing that a client waits for, so it leaves with the first message,
        // as from etcd. Whoever reads by HTTP learns from the head that the answer begins.
        let waits = !is_end && head.headers.get(CONTENT_TYPE) == SUCCESS.head.get(CONTENT_TYPE);
        let head = Some(Box::new(head));
        let head = if waits { head } else { self.send_head(head, None, is_end) };
        self.phase = Phase::Sending { head, body };
        is_end
    }

    /// Sends a head that was not sent yet, with the fields behind the body if there is none.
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

    /// Goes on as far as possible; ready when the call is over.
    fn poll_on(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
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

    /// Sends a part of the answer. Returns true if it was the last.
    fn send(&mut self, part: Option<Result<Frame<Bytes>, Status>>, is_end: bool) -> bool {
        let head = match &mut self.phase {
            Phase::Sending { head, .. } => head.take(),
            Phase::Step(_) | Phase::Answering(_) => None,
        };
        let part = part.map(|part| part.map(Frame::into_data));
        match part {
            // Nothing was sent: the head is the whole answer.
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
        // A client that gives up wakes the call, whatever that waits for.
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

/// The code that a body names with which its stream is to be reset.
fn code_of(status: &Status) -> Code {
    let source = std::error::Error::source(status);
    let reset = source.and_then(|source| source.downcast_ref::<h2::Error>());
    match reset.and_then(h2::Error::reason) {
        Some(h2::Reason::ENHANCE_YOUR_CALM) => Code::EnhanceYourCalm,
        _ => Code::Internal,
    }
}
