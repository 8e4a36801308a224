//! The memory budget for large responses.
//!
//! A read's response is built completely before it is sent. Each read is first attempted on the
//! network thread within the [`INLINE`] bound, which all parts of a request share. A read that
//! exceeds the bound is large:
//!
//! 1. A worker thread computes the response's size. A response above [`ANSWER_BYTES_MAX`] is
//!    rejected before any value is read.
//! 2. The read waits until the budget can hold the whole response. A response larger than the
//!    budget takes all of it, and so runs alone.
//! 3. The response is built and sent in small chunks, so that unsent bytes stay here, where they
//!    are counted.
//! 4. The budget is released when the response has been sent or the client disconnects.
//!
//! A client that stops reading keeps its reservation as long as no other read needs it. Once
//! another read is waiting, a response that stalls for [`STALL_MAX`] is aborted. Its memory and
//! reservation are freed immediately, and its stream is reset when the client resumes reading.
//!
//! Small responses are not counted here. The limit on in-flight requests bounds them.

use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use hyper::body::{Body as HttpBody, Frame};
use quoin_api::error::Error;
use quoin_log as log;
use quoin_store::ReadBudget;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, MissedTickBehavior};
use tonic::Status;
use tonic::body::Body;

#[cfg(test)]
mod tests;

/// The key and byte budget of a read on a network thread, about one millisecond of work. Larger
/// reads move to a worker thread.
pub const INLINE: ReadBudget = ReadBudget { keys: 16 << 10, bytes: 1 << 20 };
/// The budget for all large responses in flight, whether or not they are encoded yet.
const ROOM_BYTES: usize = 256 << 20;
/// The maximum size of one response, including the memory needed to build it. It is chosen to fit
/// the smallest supported amount of memory.
const ANSWER_BYTES_MAX: usize = 2 * ROOM_BYTES;
/// The maximum number of large reads running on worker threads at once. Each can scan any number of
/// keys, so a few are enough to saturate the disk and the CPUs.
const READING_MAX: usize = 4;
/// How long a read waits for budget or for a worker slot.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a client may stop reading while other reads wait for budget. This is shorter than
/// `WAIT_MAX`, so the waiters get the budget before they time out.
const STALL_MAX: Duration = Duration::from_secs(20);
/// How often a waiting read checks for stalled responses.
const STALL_POLL: Duration = Duration::from_secs(1);
/// The maximum size of a body frame of a large response.
const PIECE_BYTES: usize = 64 << 10;
/// The number of bytes that one semaphore permit represents.
const UNIT_BYTES: usize = 1 << 10;

/// A member's memory budget and concurrency limit for large responses.
#[derive(Debug)]
pub struct ResponseBudget {
    units: Arc<Semaphore>,
    all: u32,
    reading: Arc<Semaphore>,
    leaving: Arc<Leaving>,
}

/// A deferred read to run on a worker thread. Repeated calls must return the same results.
pub trait LargeRead: Send + Sync + 'static {
    /// The result of the read.
    type Answer: Send + 'static;

    /// Returns the memory needed to build the response, in bytes.
    fn bytes(&self) -> Result<usize, Error>;

    /// Builds the response and returns it with its encoded length.
    fn make(&self) -> Result<(Self::Answer, usize), Error>;
}

/// The error of a large read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// The read failed, or timed out waiting for budget.
    Failed(Error),
    /// The response would exceed the maximum response size.
    TooLong {
        /// The size that the response would have.
        bytes: usize,
    },
}

impl From<Error> for Unanswered {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<Unanswered> for Status {
    /// Converts the error, using grpc-go's message for an oversized response.
    fn from(unanswered: Unanswered) -> Self {
        match unanswered {
            Unanswered::Failed(error) => error.into(),
            Unanswered::TooLong { bytes } => Self::resource_exhausted(format!(
                "grpc: trying to send message larger than max ({bytes} vs. {ANSWER_BYTES_MAX})"
            )),
        }
    }
}

/// A response's share of the budget. It is released when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Reservation {
    permit: Arc<OwnedSemaphorePermit>,
    leaving: Arc<Leaving>,
}

impl Default for ResponseBudget {
    fn default() -> Self {
        Self::new(ROOM_BYTES)
    }
}

impl ResponseBudget {
    fn new(bytes: usize) -> Self {
        let all = u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX);
        let units = Arc::new(Semaphore::new(all as usize));
        let reading = Arc::new(Semaphore::new(READING_MAX));
        Self { units, all, reading, leaving: Arc::default() }
    }

    /// Measures a read, waits for budget, and builds the response on a worker thread.
    pub async fn read<R: LargeRead>(
        &self,
        read: R,
    ) -> Result<(R::Answer, Reservation), Unanswered> {
        let read = Arc::new(read);
        let measured = Arc::clone(&read);
        let bytes = self.off_thread(move || measured.bytes()).await??;
        if bytes > ANSWER_BYTES_MAX {
            return Err(Unanswered::TooLong { bytes });
        }
        let permit = self.enter(bytes).await?;
        // The closure owns the permit, because it keeps running if the RPC is canceled.
        let made = self.off_thread(move || (read.make(), permit)).await?;
        let (made, permit) = made;
        let (answer, encoded_bytes) = made?;
        Ok((answer, self.settle(permit, encoded_bytes)))
    }

    /// Runs an expensive read on a worker thread, waiting if too many are already running.
    ///
    /// `work` holds a worker slot, so it must not wait for budget.
    pub async fn off_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let turn = Arc::clone(&self.reading).acquire_owned();
        let turn = tokio::time::timeout(WAIT_MAX, turn).await;
        let turn = turn.map_err(|_| Error::TooManyRequests)?.map_err(|_| Error::Stopped)?;
        let done = tokio::task::spawn_blocking(move || {
            // Hold the slot on the worker thread, which keeps running if the RPC is canceled.
            let _turn = turn;
            work()
        });
        done.await.map_err(|error| {
            log::error!("a read failed on a worker thread", "error" => error.to_string());
            Error::Stopped
        })
    }

    /// Returns the size of the budget in bytes.
    pub fn max_bytes(&self) -> usize {
        self.all as usize * UNIT_BYTES
    }

    /// Returns the number of bytes currently reserved.
    pub fn used_bytes(&self) -> usize {
        (self.all as usize).saturating_sub(self.units.available_permits()) * UNIT_BYTES
    }

    /// Returns whether a response of `bytes` needs a reservation.
    pub fn is_large(bytes: usize) -> bool {
        bytes >= INLINE.bytes
    }

    /// Waits for `bytes` of budget. While waiting, aborts responses whose clients have stalled.
    pub async fn enter(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Error> {
        let units = self.units_of(bytes);
        // Keep one acquire future across ticks, so that this read keeps its position in the queue.
        let mut entered = pin!(Arc::clone(&self.units).acquire_many_owned(units));
        let since = Instant::now();
        let mut look = tokio::time::interval_at(since + STALL_MAX, STALL_POLL);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let waited = async {
            loop {
                tokio::select! {
                    permit = &mut entered => return permit,
                    now = look.tick() => self.leaving.give_up_stalled(since, now),
                }
            }
        };
        match tokio::time::timeout(WAIT_MAX, waited).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) => Err(Error::Stopped),
            Err(_) => Err(Error::TooManyRequests),
        }
    }

    /// Takes `bytes` of budget if they are available immediately.
    pub fn try_enter(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        if bytes > self.max_bytes() {
            // Leave it to `read`, which rejects an oversized response or runs it alone.
            return None;
        }
        // The semaphore is fair, so this cannot overtake a waiting read.
        Arc::clone(&self.units).try_acquire_many_owned(self.units_of(bytes)).ok()
    }

    /// Shrinks `permit` to the response's actual size of `bytes`, and returns it as a reservation.
    pub fn settle(&self, mut permit: OwnedSemaphorePermit, bytes: usize) -> Reservation {
        let needed = self.units_of(bytes) as usize;
        drop(permit.num_permits().checked_sub(needed).and_then(|excess| permit.split(excess)));
        Reservation { permit: Arc::new(permit), leaving: Arc::clone(&self.leaving) }
    }

    fn units_of(&self, bytes: usize) -> u32 {
        u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX).min(self.all)
    }
}

/// The registry of large responses that are being sent. Each response has its own lock, because its
/// body is polled while that lock is held.
#[derive(Debug, Default)]
struct Leaving(Mutex<Vec<Weak<Answer>>>);

/// A shared response that is being sent; `None` once it has been aborted.
type Answer = Mutex<Option<Leaver>>;

/// The unsent part of a large response.
#[derive(Debug)]
struct Leaver {
    body: Body,
    /// The unsent bytes of the current frame.
    rest: Bytes,
    /// When the connection last polled the response for data.
    taken: Instant,
    _room: Arc<OwnedSemaphorePermit>,
}

impl Leaving {
    fn add(&self, answer: &Arc<Answer>) {
        let mut answers = self.lock();
        answers.retain(|answer| answer.strong_count() > 0);
        answers.push(Arc::downgrade(answer));
    }

    /// Aborts the responses that have stalled for `STALL_MAX`. Time before `since`, when the caller
    /// started waiting, does not count.
    fn give_up_stalled(&self, since: Instant, now: Instant) {
        let answers: Vec<_> = self.lock().iter().filter_map(Weak::upgrade).collect();
        let stalled = answers.iter().filter(|answer| {
            // A locked response is being polled, so it is not stalled.
            answer.try_lock().is_ok_and(|mut answer| {
                let taken = answer.as_ref().map_or(now, |leaver| leaver.taken.max(since));
                let is_stalled = now.saturating_duration_since(taken) >= STALL_MAX;
                is_stalled && answer.take().is_some()
            })
        });
        let count = stalled.count();
        if count > 0 {
            log::warn!("aborted large responses to stalled clients", "answers" => count);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Weak<Answer>>> {
        self.0.lock().expect("no code panics while holding this lock")
    }
}

/// Wraps the body of a response that has a reservation, so that it is sent in small chunks and can
/// be aborted. The reservation is released when the body is dropped.
pub fn pace(mut response: Response<Body>) -> Response<Body> {
    let Some(Reservation { permit, leaving }) = response.extensions_mut().remove::<Reservation>()
    else {
        return response;
    };
    response.map(|body| {
        let leaver = Leaver { body, rest: Bytes::new(), taken: Instant::now(), _room: permit };
        let answer = Arc::new(Mutex::new(Some(leaver)));
        leaving.add(&answer);
        Body::new(Pieces(answer))
    })
}

/// The HTTP body of a large response. The connection does not poll it while the client is stalled,
/// so its state is shared with the registry, which can then free it.
struct Pieces(Arc<Answer>);

impl HttpBody for Pieces {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut answer = self.0.lock().expect("a body is not polled after a panic");
        match answer.as_mut() {
            Some(leaver) => leaver.poll_frame(context),
            None => Poll::Ready(Some(Err(given_up()))),
        }
    }
}

impl Leaver {
    fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.taken = Instant::now();
        loop {
            if !self.rest.is_empty() {
                let length = self.rest.len().min(PIECE_BYTES);
                return Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))));
            }
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end => return Poll::Ready(end),
            }
        }
    }
}

/// Returns the error of an aborted response: a stream reset that gRPC clients report as
/// `ResourceExhausted`.
fn given_up() -> Status {
    let mut status = Status::resource_exhausted(
        "etcdserver: response aborted because the client stopped reading",
    );
    status.set_source(Arc::new(h2::Error::from(h2::Reason::ENHANCE_YOUR_CALM)));
    status
}
