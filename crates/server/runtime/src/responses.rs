//! How the answers of the consensus thread reach those who wait on network threads.
//!
//! Waking the event loop of another thread costs a system call, and a turn may answer thousands of
//! requests. So each network thread has one queue of responses, and is woken once for all that a
//! turn puts there. A [`Waiter`] is a function: it runs on the thread that made it, and a request
//! needs no task that sleeps until then.
//!
//! Invariants:
//! - Every waiter is called exactly once. One that nobody can answer any more, because the member
//!   has stopped, is called with [`Failure::Stopped`].
//! - What waits is bounded by the requests that may wait for an answer (`requests`, `node`).
//!
//! Not here: what an answer says.

use std::cell::RefCell;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use quoin_api::error::Error;
use quoin_node::{Answer, Clients, Failure, LeaseTime};
use quoin_store::Applied;
use tokio::sync::Notify;

use crate::admission::Ticket;
use crate::audit;

thread_local! {
    /// The queue of this thread. Without one, waiters are called by the consensus thread.
    static QUEUE: RefCell<Option<Arc<ResponseQueue>>> = const { RefCell::new(None) };
}

/// Those who wait on network threads, as the clients of the node.
#[derive(Debug)]
pub enum Waiters {}

impl Clients for Waiters {
    type Write = Waiter<Applied>;
    type Read = Readers;
    type Lease = Waiter<Option<LeaseTime>>;
    type LeaseList = Waiter<Arc<[i64]>>;

    fn late_waiter(id: u64, timed_out: &Self::Write) -> Option<Self::Write> {
        timed_out.is_audited.then(|| audit::late_waiter(id))
    }
}

/// What is done with an answer.
type Then<T> = Box<dyn FnOnce(Result<T, Failure>) + Send>;

/// Waits for an answer.
pub struct Waiter<T> {
    /// None once it was called.
    then: Option<Then<T>>,
    queue: Option<Arc<ResponseQueue>>,
    /// What its answer frees, if it waits for a write that was admitted.
    pub(crate) ticket: Ticket,
    /// Whether the audit log needs the outcome of its write even after a timeout.
    pub(crate) is_audited: bool,
}

/// Linearizable reads that share one confirmation of leadership.
#[derive(Debug)]
pub struct Readers(pub(crate) Vec<Waiter<()>>);

impl<T> Waiter<T> {
    /// A waiter on this thread.
    pub(crate) fn new(then: impl FnOnce(Result<T, Failure>) + Send + 'static) -> Self {
        let queue = QUEUE.with_borrow(Clone::clone);
        Self { then: Some(Box::new(then)), queue, ticket: Ticket::default(), is_audited: false }
    }

    /// Gives it the answer.
    pub(crate) fn call(mut self, answer: Result<T, Failure>) {
        if let Some(then) = self.then.take() {
            then(answer);
        }
    }
}

impl<T> Drop for Waiter<T> {
    fn drop(&mut self) {
        if let Some(then) = self.then.take() {
            then(Err(Failure::Stopped));
        }
    }
}

impl<T> fmt::Debug for Waiter<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Waiter").finish_non_exhaustive()
    }
}

/// An answer, and who waits for it.
#[derive(Debug)]
enum Response {
    Write(Waiter<Applied>, Result<Applied, Failure>),
    Read(Waiter<()>, Result<(), Failure>),
    Lease(Waiter<Option<LeaseTime>>, Result<Option<LeaseTime>, Failure>),
    LeaseList(Waiter<Arc<[i64]>>, Result<Arc<[i64]>, Failure>),
    /// Called when the responses before it were delivered.
    Receipt(Waiter<()>),
}

impl Response {
    fn queue(&self) -> Option<&Arc<ResponseQueue>> {
        match self {
            Self::Write(waiter, _) => waiter.queue.as_ref(),
            Self::Read(waiter, _) | Self::Receipt(waiter) => waiter.queue.as_ref(),
            Self::Lease(waiter, _) => waiter.queue.as_ref(),
            Self::LeaseList(waiter, _) => waiter.queue.as_ref(),
        }
    }

    fn ticket(&self) -> Option<Ticket> {
        if let Self::Write(waiter, _) = self { Some(waiter.ticket) } else { None }
    }

    fn deliver(self) {
        match self {
            Self::Write(waiter, answer) => waiter.call(answer),
            Self::Read(waiter, answer) => waiter.call(answer),
            Self::Lease(waiter, answer) => waiter.call(answer),
            Self::LeaseList(waiter, answer) => waiter.call(answer),
            Self::Receipt(waiter) => waiter.call(Ok(())),
        }
    }
}

/// The responses that wait for one network thread.
#[derive(Debug, Default)]
pub struct ResponseQueue {
    waiting: Mutex<Vec<Response>>,
    filled: Notify,
}

impl ResponseQueue {
    /// Gives this thread a queue, from which [`Self::run`] delivers.
    pub fn of_this_thread() -> Arc<Self> {
        let queue = Arc::new(Self::default());
        QUEUE.set(Some(Arc::clone(&queue)));
        queue
    }

    /// Delivers what comes. Never ends.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.filled.notified().await;
            let waiting = std::mem::take(&mut *self.waiting());
            waiting.into_iter().for_each(Response::deliver);
        }
    }

    fn waiting(&self) -> std::sync::MutexGuard<'_, Vec<Response>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds responses, and wakes the thread if it has not been woken since it was last here.
    fn push(&self, mut responses: Vec<Response>) {
        let mut waiting = self.waiting();
        let is_woken = !waiting.is_empty();
        if is_woken {
            waiting.append(&mut responses);
        } else {
            *waiting = responses;
        }
        drop(waiting);
        if !is_woken {
            self.filled.notify_one();
        }
    }
}

/// The responses of one turn. They are on their way when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct ResponseBatch {
    /// There are few queues: one for each network thread.
    queues: Vec<(Arc<ResponseQueue>, Vec<Response>)>,
    /// Of the writes that have no queue, and so were delivered at once.
    delivered: Vec<Ticket>,
}

impl ResponseBatch {
    /// Adds an answer of the node.
    pub(crate) fn add(&mut self, answer: Answer<Waiters>) {
        match answer {
            Answer::Write(waiter, answer) => self.push(Response::Write(waiter, answer)),
            Answer::Read(readers, answer) => {
                readers.0.into_iter().for_each(|waiter| self.push(Response::Read(waiter, answer)));
            }
            Answer::Lease(waiter, answer) => self.push(Response::Lease(waiter, answer)),
            Answer::LeaseList(waiter, answer) => self.push(Response::LeaseList(waiter, answer)),
        }
    }

    /// Sends the responses. Each thread calls `give_back` with the tickets of those it delivered.
    pub(crate) fn send(mut self, give_back: impl Fn(&[Ticket]) + Clone + Send + 'static) {
        for (_, responses) in &mut self.queues {
            let tickets: Vec<Ticket> = responses.iter().filter_map(Response::ticket).collect();
            if !tickets.is_empty() {
                let give_back = give_back.clone();
                responses.push(Response::Receipt(Waiter::new(move |_| give_back(&tickets))));
            }
        }
        if !self.delivered.is_empty() {
            give_back(&self.delivered);
        }
    }

    fn push(&mut self, response: Response) {
        let Some(queue) = response.queue() else {
            self.delivered.extend(response.ticket());
            return response.deliver();
        };
        let known = self.queues.iter().position(|(known, _)| Arc::ptr_eq(known, queue));
        let at = known.unwrap_or_else(|| {
            self.queues.push((Arc::clone(queue), Vec::new()));
            self.queues.len() - 1
        });
        self.queues[at].1.push(response);
    }
}

impl Drop for ResponseBatch {
    fn drop(&mut self) {
        for (queue, responses) in self.queues.drain(..) {
            queue.push(responses);
        }
    }
}

/// Returns how a failure is told to clients.
pub fn error_of(failure: Failure) -> Error {
    match failure {
        Failure::NeverProposed => Error::ContextDeadlineExceeded,
        Failure::Timeout => Error::Timeout,
        Failure::LeaderFailed => Error::TimeoutLeaderFailed,
        Failure::LeaderChanged => Error::LeaderChanged,
        Failure::NotLeader => Error::NotPrimaryLessor,
        Failure::ProposalDropped => Error::ProposalDropped,
        Failure::LearnerNotReady => Error::LearnerNotReady,
        Failure::Overloaded => Error::TooManyRequests,
        Failure::Stopped => Error::Stopped,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;

    use super::*;

    /// Tasks wait on a thread with a queue or without, while another thread answers in turns.
    fn check(has_queue: bool) {
        let (sender, receiver) = mpsc::channel::<Waiter<()>>();
        let answering = std::thread::spawn(move || {
            while let Ok(first) = receiver.recv() {
                let mut turn = ResponseBatch::default();
                let readers = std::iter::once(first).chain(receiver.try_iter()).collect();
                turn.add(Answer::Read(Readers(readers), Ok(())));
            }
        });
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            if has_queue {
                tokio::spawn(ResponseQueue::of_this_thread().run());
            }
            let answers = (0..1000).map(|_| {
                let (answered, answer) = oneshot::channel();
                let waiter = Waiter::new(move |result| answered.send(result).unwrap());
                sender.send(waiter).unwrap();
                answer
            });
            for answer in answers.collect::<Vec<_>>() {
                assert_eq!(answer.await.unwrap(), Ok(()));
            }
        });
        QUEUE.set(None);
        drop(sender);
        answering.join().unwrap();
    }

    #[test]
    fn a_ticket_comes_back_when_its_answer_was_delivered() {
        let (sender, receiver) = mpsc::channel();
        let write = || Answer::Write(Waiter::new(drop), Err(Failure::Timeout));
        let mut turn = ResponseBatch::default();
        turn.add(write());
        let queue = ResponseQueue::of_this_thread();
        (0..2).for_each(|_| turn.add(write()));
        QUEUE.set(None);
        turn.send(move |tickets| sender.send(tickets.len()).unwrap());
        assert!(receiver.try_iter().eq([1]));
        queue.waiting().drain(..).for_each(Response::deliver);
        assert!(receiver.try_iter().eq([2]));
    }

    #[test]
    fn every_waiter_is_called() {
        check(false);
        check(true);
    }

    #[test]
    fn a_waiter_that_nobody_answers_learns_that_the_member_has_stopped() {
        let (sender, receiver) = mpsc::channel();
        drop(Waiter::<()>::new(move |answer| sender.send(answer).unwrap()));
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [Err(Failure::Stopped)]);
    }
}
