//! Delivers the consensus thread's responses to the network threads.
//!
//! Waking another thread's event loop costs a system call, and one turn may complete thousands of
//! requests. Each network thread therefore has one response queue and is woken once per turn. A
//! [`Waiter`] is a callback that runs on the thread that created it, so a request needs no task.
//!
//! Invariants:
//! - Every waiter is called exactly once. A waiter that is dropped because the member stopped is
//!   called with [`RequestFailure::Stopped`], on the thread that drops it.
//! - The queues are bounded by the limits on pending requests (`requests`, `node`).

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use quoin_api::error::Error;
use quoin_node::{ClientWaiters, Completion, LeaseTime, RequestFailure};
use quoin_store::{Applied, Effect};
use tokio::sync::Notify;

use crate::admission::AdmissionTicket;
use crate::audit;

thread_local! {
    /// This thread's response queue. If it has none, its waiters run on the consensus thread.
    static QUEUE: RefCell<Option<Arc<ResponseQueue>>> = const { RefCell::new(None) };
}

/// A marker type that selects this crate's waiter types for the node's `ClientWaiters` trait.
#[derive(Debug)]
pub enum RuntimeWaiters {}

impl ClientWaiters for RuntimeWaiters {
    type Write = Waiter<Applied>;
    type Read = ReadWaiters;
    type Lease = Waiter<Option<LeaseTime>>;
    type LeaseList = Waiter<Arc<[i64]>>;

    fn is_abandoned(waiter: &Self::Write) -> bool {
        waiter.is_abandoned()
    }

    fn is_retried(waiter: &Self::Write) -> bool {
        waiter.is_retried
    }

    fn take_retried(readers: &mut ReadWaiters) -> (Option<ReadWaiters>, bool) {
        let retried: Vec<_> = readers.0.extract_if(.., |waiter| waiter.is_retried).collect();
        ((!retried.is_empty()).then_some(ReadWaiters(retried)), !readers.0.is_empty())
    }

    /// Returns a waiter for the case that a timed-out write is still applied, or `None` if neither
    /// the audit log nor the handler needs that outcome.
    fn late_waiter(id: u64, timed_out: &Self::Write) -> Option<Self::Write> {
        let is_audited = timed_out.is_audited;
        // A `Lock` or `Campaign` that timed out must delete a key that it wrote late.
        let observer = timed_out.then.as_ref().and_then(|then| then.late_effect());
        if !is_audited && observer.is_none() {
            return None;
        }

        Some(Waiter::new(move |completion: Result<Applied, RequestFailure>| {
            if is_audited {
                audit::record_late_outcome(id, &completion);
            }
            if let Some(observer) = observer
                && let Ok(Applied { result: Ok(reply), .. }) = completion
            {
                observer.try_send(reply.effect()).ok();
            }
        }))
    }
}

/// A completion callback.
pub(crate) trait WaiterCallback<T>: Send {
    fn call(self: Box<Self>, completion: Result<T, RequestFailure>);

    /// Returns whether the client has stopped waiting.
    fn is_abandoned(&self) -> bool {
        false
    }

    /// Returns the channel for the effect of a write that is applied after its timeout.
    fn late_effect(&self) -> Option<tokio::sync::mpsc::Sender<Effect>> {
        None
    }
}

impl<T, F: FnOnce(Result<T, RequestFailure>) + Send> WaiterCallback<T> for F {
    fn call(self: Box<Self>, completion: Result<T, RequestFailure>) {
        self(completion);
    }
}

/// A one-shot callback for the result of a request.
pub struct Waiter<T> {
    /// `None` after the callback has run.
    then: Option<Box<dyn WaiterCallback<T>>>,
    queue: Option<Arc<ResponseQueue>>,
    /// The admission ticket of an admitted write, released when its response is delivered.
    pub(crate) ticket: AdmissionTicket,
    /// Whether the audit log needs the write's outcome even after a timeout.
    pub(crate) is_audited: bool,
    /// Whether the client sends the request to another member if this one returns it.
    pub(crate) is_retried: bool,
}

/// Linearizable reads that share one read index request.
#[derive(Debug)]
pub struct ReadWaiters(pub(crate) Vec<Waiter<()>>);

impl<T> Waiter<T> {
    /// Creates a waiter that is bound to the current thread's response queue.
    pub(crate) fn new(then: impl FnOnce(Result<T, RequestFailure>) + Send + 'static) -> Self {
        Self::with_callback(then)
    }

    /// Like [`Self::new`], for a callback that knows whether its client has left.
    pub(crate) fn with_callback(then: impl WaiterCallback<T> + 'static) -> Self {
        let queue = QUEUE.with_borrow(Clone::clone);
        Self {
            then: Some(Box::new(then)),
            queue,
            ticket: AdmissionTicket::default(),
            is_audited: false,
            is_retried: false,
        }
    }

    /// Returns whether the client has stopped waiting. This may lock the client's connection.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.then.as_ref().is_some_and(|then| then.is_abandoned())
    }

    /// Runs the callback with the result.
    pub(crate) fn call(mut self, completion: Result<T, RequestFailure>) {
        if let Some(then) = self.then.take() {
            then.call(completion);
        }
    }
}

impl<T> Drop for Waiter<T> {
    /// Fails a waiter that was never called, so that every callback runs exactly once.
    fn drop(&mut self) {
        if let Some(then) = self.then.take() {
            then.call(Err(RequestFailure::Stopped));
        }
    }
}

impl<T> fmt::Debug for Waiter<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Waiter").finish_non_exhaustive()
    }
}

/// A result, paired with the waiter that receives it.
#[derive(Debug)]
enum QueuedResponse {
    Write(Waiter<Applied>, Result<Applied, RequestFailure>),
    Read(Waiter<()>, Result<(), RequestFailure>),
    Lease(Waiter<Option<LeaseTime>>, Result<Option<LeaseTime>, RequestFailure>),
    LeaseList(Waiter<Arc<[i64]>>, Result<Arc<[i64]>, RequestFailure>),
    /// Runs after the preceding responses are delivered, to return their admission tickets.
    Receipt(Waiter<()>),
}

impl QueuedResponse {
    /// Returns the queue of the thread that must run the callback, or `None` if any thread may.
    fn queue(&self) -> Option<&Arc<ResponseQueue>> {
        match self {
            Self::Write(waiter, _) => waiter.queue.as_ref(),
            Self::Read(waiter, _) | Self::Receipt(waiter) => waiter.queue.as_ref(),
            Self::Lease(waiter, _) => waiter.queue.as_ref(),
            Self::LeaseList(waiter, _) => waiter.queue.as_ref(),
        }
    }

    /// Returns a write's share of the admission window, to release once the response is delivered.
    fn ticket(&self) -> Option<AdmissionTicket> {
        if let Self::Write(waiter, _) = self { Some(waiter.ticket) } else { None }
    }

    fn deliver(self) {
        match self {
            Self::Write(waiter, completion) => waiter.call(completion),
            Self::Read(waiter, completion) => waiter.call(completion),
            Self::Lease(waiter, completion) => waiter.call(completion),
            Self::LeaseList(waiter, completion) => waiter.call(completion),
            Self::Receipt(waiter) => waiter.call(Ok(())),
        }
    }
}

/// The responses queued for one network thread.
#[derive(Debug, Default)]
pub struct ResponseQueue {
    state: Mutex<QueueState>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct QueueState {
    waiting: Vec<QueuedResponse>,
    /// See [`ResponseQueue::defer`].
    deferred: Option<Waiter<()>>,
    is_closed: bool,
}

/// Closes a queue when its thread stops draining it. A queued waiter refers to its queue, so
/// neither would ever be freed.
struct CloseOnDrop(Arc<ResponseQueue>);

impl Drop for CloseOnDrop {
    /// Closes the response queue, and fails its undelivered waiters with `Stopped`.
    fn drop(&mut self) {
        let closed = QueueState { is_closed: true, ..QueueState::default() };
        // Dropping a waiter calls it, so do that outside the lock.
        let undelivered = std::mem::replace(&mut *self.0.state.lock(), closed);
        drop(undelivered);
    }
}

impl ResponseQueue {
    /// Installs a response queue for the current thread. Run [`Self::run`] on that thread to drain
    /// it.
    pub fn install_for_current_thread() -> Arc<Self> {
        let queue = Arc::new(Self::default());
        QUEUE.set(Some(Arc::clone(&queue)));
        queue
    }

    /// Delivers queued responses as they arrive. Never completes. Once the future is dropped, the
    /// queue drops its waiters.
    pub fn run(self: Arc<Self>) -> impl Future<Output = ()> {
        let queue = CloseOnDrop(self);
        async move {
            let queue = queue;
            loop {
                queue.0.filled.notified().await;
                // Run the callbacks outside the lock, so that they never block the consensus
                // thread. A push after this finds the queue empty and stores a new notification.
                let waiting = std::mem::take(&mut queue.0.state.lock().waiting);
                waiting.into_iter().for_each(QueuedResponse::deliver);

                let deferred = queue.0.state.lock().deferred.take();
                if let Some(deferred) = deferred {
                    deferred.call(Ok(()));
                }
            }
        }
    }

    /// Schedules the callback that `make` returns to run after this thread's ready tasks, unless
    /// one is scheduled. Returns false if this thread has no open queue.
    pub(crate) fn defer(make: impl FnOnce() -> Waiter<()>) -> bool {
        QUEUE.with_borrow(|queue| {
            let Some(queue) = queue else { return false };
            let mut state = queue.state.lock();
            if !state.is_closed && state.deferred.is_none() {
                state.deferred = Some(make());
                queue.filled.notify_one();
            }
            !state.is_closed
        })
    }

    /// Appends responses and wakes the thread if the queue was empty. A nonempty queue already has
    /// a wakeup pending.
    fn push(&self, mut responses: Vec<QueuedResponse>) {
        let mut state = self.state.lock();
        if state.is_closed {
            // Locals are dropped before parameters, so the waiters run outside the lock.
            return;
        }

        let is_woken = !state.waiting.is_empty();
        if is_woken {
            state.waiting.append(&mut responses);
        } else {
            state.waiting = responses;
        }
        drop(state);

        if !is_woken {
            self.filled.notify_one();
        }
    }
}

/// The responses of one turn, grouped by network thread. Dropping the batch sends them.
#[derive(Debug, Default)]
pub(crate) struct ResponseBatch {
    /// One entry per network thread; few enough for a linear search.
    queues: Vec<(Arc<ResponseQueue>, Vec<QueuedResponse>)>,
    /// The tickets of writes whose waiters have no queue and were called immediately.
    delivered: Vec<AdmissionTicket>,
}

impl ResponseBatch {
    /// Queues a result for each waiter's network thread. A waiter without a queue gets it at once.
    pub(crate) fn add(&mut self, completion: Completion<RuntimeWaiters>) {
        match completion {
            Completion::Write(waiter, completion) => {
                self.push(QueuedResponse::Write(waiter, completion))
            }
            Completion::Read(readers, completion) => {
                for waiter in readers.0 {
                    self.push(QueuedResponse::Read(waiter, completion));
                }
            }
            Completion::Lease(waiter, completion) => {
                self.push(QueuedResponse::Lease(waiter, completion))
            }
            Completion::LeaseList(waiter, completion) => {
                self.push(QueuedResponse::LeaseList(waiter, completion))
            }
        }
    }

    /// Sends the responses. After delivering its share, each thread calls `return_tickets` with the
    /// admission tickets of those writes.
    pub(crate) fn send(
        mut self,
        return_tickets: impl Fn(&[AdmissionTicket]) + Clone + Send + 'static,
    ) {
        for (_, responses) in &mut self.queues {
            let tickets: Vec<AdmissionTicket> =
                responses.iter().filter_map(QueuedResponse::ticket).collect();
            if !tickets.is_empty() {
                let return_tickets = return_tickets.clone();
                let receipt = Waiter::new(move |_| return_tickets(&tickets));
                responses.push(QueuedResponse::Receipt(receipt));
            }
        }

        if !self.delivered.is_empty() {
            return_tickets(&self.delivered);
        }
    }

    /// Groups a response with the others for its network thread. If its waiter has no such thread,
    /// delivers it at once and keeps its admission ticket for `send` to return.
    fn push(&mut self, response: QueuedResponse) {
        let Some(queue) = response.queue() else {
            self.delivered.extend(response.ticket());
            return response.deliver();
        };

        let known = self.queues.iter().position(|(known, _)| Arc::ptr_eq(known, queue));
        let position = match known {
            Some(position) => position,
            None => {
                self.queues.push((Arc::clone(queue), Vec::new()));
                self.queues.len() - 1
            }
        };
        self.queues[position].1.push(response);
    }
}

impl Drop for ResponseBatch {
    /// Sends the responses, with at most one wakeup per network thread.
    fn drop(&mut self) {
        for (queue, responses) in self.queues.drain(..) {
            queue.push(responses);
        }
    }
}

/// Converts a node failure to the error that clients see.
pub fn error_of(failure: RequestFailure) -> Error {
    match failure {
        RequestFailure::NeverProposed => Error::ContextDeadlineExceeded,
        RequestFailure::Timeout => Error::Timeout,
        RequestFailure::LeaderFailed => Error::TimeoutLeaderFailed,
        RequestFailure::LeaderChanged => Error::LeaderChanged,
        RequestFailure::NotLeader => Error::NotPrimaryLessor,
        RequestFailure::ProposalDropped => Error::ProposalDropped,
        RequestFailure::LearnerNotReady => Error::LearnerNotReady,
        RequestFailure::Overloaded => Error::TooManyRequests,
        // With this error, a request had no effect and may succeed at another member.
        RequestFailure::Withdrawn => Error::NoLeader,
        RequestFailure::Stopped => Error::Stopped,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;

    use super::*;

    /// Creates waiters on a thread with or without a queue, while another thread completes them in
    /// batches.
    fn check(has_queue: bool) {
        let (sender, receiver) = mpsc::channel::<Waiter<()>>();
        let responder = std::thread::spawn(move || {
            while let Ok(first) = receiver.recv() {
                let mut turn = ResponseBatch::default();
                let readers = std::iter::once(first).chain(receiver.try_iter()).collect();
                turn.add(Completion::Read(ReadWaiters(readers), Ok(())));
            }
        });
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            if has_queue {
                tokio::spawn(ResponseQueue::install_for_current_thread().run());
            }
            let completions = (0..1000).map(|_| {
                let (completion_tx, completion) = oneshot::channel();
                let waiter = Waiter::new(move |result| completion_tx.send(result).unwrap());
                sender.send(waiter).unwrap();
                completion
            });
            for completion in completions.collect::<Vec<_>>() {
                assert_eq!(completion.await.unwrap(), Ok(()));
            }
        });
        QUEUE.set(None);
        drop(sender);
        responder.join().unwrap();
    }

    #[test]
    fn ticket_is_returned_after_its_response_is_delivered() {
        let (sender, receiver) = mpsc::channel();
        let write = || Completion::Write(Waiter::new(drop), Err(RequestFailure::Timeout));
        let mut turn = ResponseBatch::default();
        turn.add(write());
        let queue = ResponseQueue::install_for_current_thread();
        (0..2).for_each(|_| turn.add(write()));
        QUEUE.set(None);
        turn.send(move |tickets| sender.send(tickets.len()).unwrap());
        assert!(receiver.try_iter().eq([1]));
        queue.state.lock().waiting.drain(..).for_each(QueuedResponse::deliver);
        assert!(receiver.try_iter().eq([2]));
    }

    #[test]
    fn every_waiter_is_called() {
        check(false);
        check(true);
    }

    #[test]
    fn dropped_waiter_is_called_with_stopped() {
        let (sender, receiver) = mpsc::channel();
        drop(Waiter::<()>::new(move |completion| sender.send(completion).unwrap()));
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [Err(RequestFailure::Stopped)]);
    }
}
