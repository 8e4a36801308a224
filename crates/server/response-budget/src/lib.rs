//! The memory budget for large responses.
//!
//! Each read is first attempted on the network thread within the [`INLINE`] bound, which all parts
//! of a request share. A read that exceeds the bound is large:
//!
//! 1. A worker thread computes the memory that the response needs. Values are read while they are
//!    sent, so that is usually far less than its size.
//! 2. The read waits until the budget has that memory. A read that needs more than the budget takes
//!    all of it, and so runs alone.
//! 3. The response is sent in small chunks, so that unsent bytes stay here, where they are counted.
//! 4. The budget is released when the response has been sent or the client disconnects.
//!
//! A client that stops reading keeps its reservation as long as no other read needs it. Once
//! another read is waiting, a response that stalls for [`STALL_MAX`] is aborted. Its memory and
//! reservation are freed immediately, and its stream is reset when the client resumes reading.
//!
//! Small responses are not counted here. The limit on in-flight requests bounds them.

use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use hyper::body::{Body as HttpBody, Frame};
use parking_lot::Mutex;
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
/// The maximum size of one response, as in etcd, and of the memory needed to build it.
pub const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// The maximum number of large reads running on worker threads at once. Each can scan any number of
/// keys, so a few are enough to saturate the disk and the CPUs.
const CONCURRENT_READS_MAX: usize = 4;
/// How long a read waits for budget or for a worker slot.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a client may stop reading while other reads wait for budget. This is shorter than
/// `WAIT_MAX`, so the waiters get the budget before they time out.
const STALL_MAX: Duration = Duration::from_secs(20);
/// How often a waiting read checks for stalled responses.
const STALL_POLL: Duration = Duration::from_secs(1);
/// The maximum size of a body frame of a large response.
pub const CHUNK_BYTES: usize = 64 << 10;
/// The number of bytes that one semaphore permit represents.
const UNIT_BYTES: usize = 1 << 10;

/// A member's memory budget and concurrency limit for large responses.
#[derive(Debug)]
pub struct ResponseBudget {
    units: Arc<Semaphore>,
    total_units: AtomicU32,
    workers: Arc<Semaphore>,
    sending: Arc<SendingRegistry>,
}

/// A deferred read to run on a worker thread. Repeated calls must return the same results.
pub trait LargeRead: Send + Sync + 'static {
    /// The result of the read.
    type Payload: Send + 'static;

    /// Returns the memory needed to build the response, in bytes.
    fn bytes(&self) -> Result<usize, Error>;

    /// Builds the response and returns it with the memory that it needs until it is sent.
    fn build(&self) -> Result<(Self::Payload, usize), LargeReadError>;
}

/// The error of a large read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LargeReadError {
    /// The read failed, or timed out waiting for budget.
    Failed(Error),
    /// The response would exceed the maximum response size.
    TooLarge {
        /// The size that the response would have.
        bytes: usize,
    },
}

impl From<Error> for LargeReadError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<LargeReadError> for Status {
    /// Converts the error, using grpc-go's message for an oversized response.
    fn from(read_error: LargeReadError) -> Self {
        match read_error {
            LargeReadError::Failed(error) => error.into(),
            LargeReadError::TooLarge { bytes } => Self::resource_exhausted(format!(
                "grpc: trying to send message larger than max ({bytes} vs. {RESPONSE_BYTES_MAX})"
            )),
        }
    }
}

/// A response's share of the budget. It is released when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Reservation {
    permit: Arc<OwnedSemaphorePermit>,
    sending: Arc<SendingRegistry>,
}

impl ResponseBudget {
    /// Creates a budget of `bytes` for all large responses in flight, encoded or not.
    pub fn new(bytes: usize) -> Self {
        let total_units = u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX);
        let units = Arc::new(Semaphore::new(total_units as usize));
        let workers = Arc::new(Semaphore::new(CONCURRENT_READS_MAX));
        Self { units, total_units: total_units.into(), workers, sending: Arc::default() }
    }

    /// Changes the size of the budget to `bytes`. Only one task may call this.
    ///
    /// The budget shrinks only by what is neither reserved nor awaited, so call this repeatedly.
    pub fn resize(&self, bytes: usize) {
        let wanted_units = u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX);
        let total_units = self.total_units.load(Ordering::Relaxed);

        if wanted_units >= total_units {
            self.units.add_permits((wanted_units - total_units) as usize);
            self.total_units.store(wanted_units, Ordering::Relaxed);
        } else {
            let removed_units = self.units.forget_permits((total_units - wanted_units) as usize);
            self.total_units.store(total_units - removed_units as u32, Ordering::Relaxed);
        }
    }

    /// Measures a read, waits for budget, and builds the response on a worker thread.
    pub async fn read<R: LargeRead>(
        &self,
        read: R,
    ) -> Result<(R::Payload, Reservation), LargeReadError> {
        let read = Arc::new(read);
        let measured = Arc::clone(&read);
        let bytes = self.off_thread(move || measured.bytes()).await??;
        if bytes > RESPONSE_BYTES_MAX {
            return Err(LargeReadError::TooLarge { bytes });
        }
        let permit = self.acquire(bytes).await?;
        // The closure owns the permit, because it keeps running if the RPC is canceled.
        let built = self.off_thread(move || (read.build(), permit)).await?;
        let (built, permit) = built;
        let (payload, memory_bytes) = built?;
        Ok((payload, self.shrink_to(permit, memory_bytes)))
    }

    /// Runs an expensive read on a worker thread, waiting if too many are already running.
    ///
    /// `work` holds a worker slot, so it must not wait for budget.
    pub async fn off_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let slot = Arc::clone(&self.workers).acquire_owned();
        let slot = tokio::time::timeout(WAIT_MAX, slot).await;
        let slot = slot.map_err(|_| Error::TooManyRequests)?.map_err(|_| Error::Stopped)?;
        let done = tokio::task::spawn_blocking(move || {
            // Hold the slot on the worker thread, which keeps running if the RPC is canceled.
            let _slot = slot;
            work()
        });
        done.await.map_err(|error| {
            log::error!("a read failed on a worker thread", "error" => error.to_string());
            Error::Stopped
        })
    }

    /// Returns the size of the budget in bytes.
    pub fn max_bytes(&self) -> usize {
        self.total_units.load(Ordering::Relaxed) as usize * UNIT_BYTES
    }

    /// Returns the number of bytes currently reserved.
    pub fn used_bytes(&self) -> usize {
        self.max_bytes().saturating_sub(self.units.available_permits() * UNIT_BYTES)
    }

    /// Returns whether a response of `bytes` needs a reservation.
    pub fn is_large(bytes: usize) -> bool {
        bytes >= INLINE.bytes
    }

    /// Waits for `bytes` of budget. While waiting, aborts responses whose clients have stalled.
    pub async fn acquire(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Error> {
        let units = self.units_of(bytes);
        // Keep one acquire future across ticks, so that this read keeps its position in the queue.
        let mut acquiring = pin!(Arc::clone(&self.units).acquire_many_owned(units));
        let since = Instant::now();
        let mut ticker = tokio::time::interval_at(since + STALL_MAX, STALL_POLL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let waited = async {
            loop {
                tokio::select! {
                    permit = &mut acquiring => return permit,
                    now = ticker.tick() => self.sending.abort_stalled(since, now),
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
    pub fn try_acquire(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        if bytes > self.max_bytes() {
            // Leave it to `read`, which rejects an oversized response or runs it alone.
            return None;
        }
        // The semaphore is fair, so this cannot overtake a waiting read.
        Arc::clone(&self.units).try_acquire_many_owned(self.units_of(bytes)).ok()
    }

    /// Shrinks `permit` to the response's actual size of `bytes`, and returns it as a reservation.
    pub fn shrink_to(&self, mut permit: OwnedSemaphorePermit, bytes: usize) -> Reservation {
        let needed = self.units_of(bytes) as usize;
        drop(permit.num_permits().checked_sub(needed).and_then(|excess| permit.split(excess)));
        Reservation { permit: Arc::new(permit), sending: Arc::clone(&self.sending) }
    }

    fn units_of(&self, bytes: usize) -> u32 {
        let total_units = self.total_units.load(Ordering::Relaxed);
        u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX).min(total_units)
    }
}

/// The registry of large responses that are being sent. Each response has its own lock, because its
/// body is polled while that lock is held.
#[derive(Debug, Default)]
struct SendingRegistry(Mutex<Vec<Weak<Payload>>>);

/// A shared response that is being sent; `None` once it has been aborted.
type Payload = Mutex<Option<UnsentBody>>;

/// The unsent part of a large response.
#[derive(Debug)]
struct UnsentBody {
    body: Body,
    /// The unsent bytes of the current frame.
    rest: Bytes,
    /// When the connection last polled the response for data.
    last_polled: Instant,
    _permit: Arc<OwnedSemaphorePermit>,
}

impl SendingRegistry {
    fn add(&self, payload: &Arc<Payload>) {
        let mut responses = self.0.lock();
        responses.retain(|payload| payload.strong_count() > 0);
        responses.push(Arc::downgrade(payload));
    }

    /// Aborts the responses that have stalled for `STALL_MAX`. Time before `since`, when the caller
    /// started waiting, does not count.
    fn abort_stalled(&self, since: Instant, now: Instant) {
        let responses: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        let stalled = responses.iter().filter(|payload| {
            // A locked response is being polled, so it is not stalled.
            payload.try_lock().is_some_and(|mut payload| {
                let last_polled =
                    payload.as_ref().map_or(now, |unsent| unsent.last_polled.max(since));
                let is_stalled = now.saturating_duration_since(last_polled) >= STALL_MAX;
                is_stalled && payload.take().is_some()
            })
        });
        let count = stalled.count();
        if count > 0 {
            log::warn!("aborted large responses to stalled clients", "answers" => count);
        }
    }
}

/// Wraps the body of a response that has a reservation, so that it is sent in small chunks and can
/// be aborted. The reservation is released when the body is dropped.
pub fn pace(mut response: Response<Body>) -> Response<Body> {
    let Some(Reservation { permit, sending }) = response.extensions_mut().remove::<Reservation>()
    else {
        return response;
    };
    response.map(|body| {
        let unsent =
            UnsentBody { body, rest: Bytes::new(), last_polled: Instant::now(), _permit: permit };
        let payload = Arc::new(Mutex::new(Some(unsent)));
        sending.add(&payload);
        Body::new(PacedBody(payload))
    })
}

/// The HTTP body of a large response. The connection does not poll it while the client is stalled,
/// so its state is shared with the registry, which can then free it.
struct PacedBody(Arc<Payload>);

impl HttpBody for PacedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut payload = self.0.lock();
        match payload.as_mut() {
            Some(unsent) => unsent.poll_frame(context),
            None => Poll::Ready(Some(Err(aborted_status()))),
        }
    }
}

impl UnsentBody {
    fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.last_polled = Instant::now();
        loop {
            if !self.rest.is_empty() {
                let length = self.rest.len().min(CHUNK_BYTES);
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
pub fn aborted_status() -> Status {
    let mut status = Status::resource_exhausted(
        "etcdserver: response aborted because the client stopped reading",
    );
    status.set_source(Arc::new(h2::Error::from(h2::Reason::ENHANCE_YOUR_CALM)));
    status
}
