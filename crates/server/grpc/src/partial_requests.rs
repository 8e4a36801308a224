//! Bounds the memory held by partially received requests, and the time that they take to arrive.
//!
//! A client can start any number of requests and finish none. Their received bytes are charged to a
//! per-connection budget and a process-wide budget. A request that exceeds either budget is
//! rejected and its memory is freed. An HTTP/2 client is slowed down before that
//! ([`ConnectionBudget::upload_bytes_max`]).
//!
//! Invariants:
//! - Bytes are charged when they arrive, not when their length is declared. An RPC that waits for
//!   its client is also charged a fixed overhead.
//! - A charge is released when its request is complete, rejected or aborted.
//!
//! The node bounds complete requests, and the flow-control window bounds the HTTP layer's buffers.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use quoin_api::error::Error;
use quoin_metrics::Counter;
use tokio::time::Sleep;
use tonic::Status;

/// The per-connection budget for partially received requests.
const CONNECTION_BYTES_MAX: usize = 64 << 20;
/// The process-wide budget for partially received requests.
const PROCESS_BYTES_MAX: usize = 256 << 20;
/// The large requests that one connection should have in flight, and the same while half of the
/// process-wide budget is in use.
const UPLOAD_BYTES_MAX: u64 = 16 << 20;
const SCARCE_UPLOAD_BYTES_MAX: u64 = 2 << 20;
/// The measured memory overhead of an RPC: its HTTP stream, task and timer.
const RPC_OVERHEAD_BYTES: usize = 4 << 10;
/// The number of maximum-size requests that must fit in the connection budget and in the process
/// budget. The budgets grow if the request size limit is too large for that.
const CONNECTION_REQUESTS_MIN: usize = 2;
const PROCESS_REQUESTS_MIN: usize = 8;
/// How long a request may take to arrive completely, from its first bytes.
const RECEIVE_TIMEOUT: Duration = Duration::from_mins(2);

/// The process-wide budget for partially received requests.
#[derive(Debug)]
pub struct PartialRequestBudget {
    bytes: AtomicUsize,
    process_bytes_max: usize,
    connection_bytes_max: usize,
    rejected: Counter,
}

/// One connection's budget for partially received requests.
#[derive(Debug)]
pub struct ConnectionBudget {
    process: Arc<PartialRequestBudget>,
    bytes: AtomicUsize,
}

/// The bytes charged for one request. Dropping the charge releases them.
#[derive(Debug)]
pub struct RequestCharge {
    connection: Arc<ConnectionBudget>,
    bytes: usize,
}

impl PartialRequestBudget {
    /// Creates the budgets for a maximum request size of `request_bytes`.
    pub fn new(request_bytes: usize) -> Self {
        let at_least = |bytes: usize, requests| bytes.max(request_bytes.saturating_mul(requests));
        Self {
            bytes: AtomicUsize::new(0),
            process_bytes_max: at_least(PROCESS_BYTES_MAX, PROCESS_REQUESTS_MIN),
            connection_bytes_max: at_least(CONNECTION_BYTES_MAX, CONNECTION_REQUESTS_MIN),
            rejected: Counter::default(),
        }
    }

    /// Creates the budget of a new connection.
    pub fn connection(self: &Arc<Self>) -> Arc<ConnectionBudget> {
        Arc::new(ConnectionBudget { process: Arc::clone(self), bytes: AtomicUsize::new(0) })
    }

    /// Returns the bytes currently charged across all connections.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the size of the process-wide budget.
    pub fn max_bytes(&self) -> usize {
        self.process_bytes_max
    }

    /// Returns the number of requests rejected for exceeding a budget.
    pub fn rejected(&self) -> u64 {
        self.rejected.load()
    }
}

impl ConnectionBudget {
    /// Returns the bytes of large requests beyond which flow control should hold back the client.
    pub fn upload_bytes_max(&self) -> u64 {
        let is_scarce = self.process.bytes() > self.process.process_bytes_max / 2;
        if is_scarce { SCARCE_UPLOAD_BYTES_MAX } else { UPLOAD_BYTES_MAX }
    }

    /// Creates an empty charge for a new request.
    pub fn charge(self: &Arc<Self>) -> RequestCharge {
        RequestCharge { connection: Arc::clone(self), bytes: 0 }
    }
}

impl RequestCharge {
    /// Charges received bytes. Fails if a budget is exceeded; the bytes then stay charged until the
    /// charge is cleared or dropped.
    pub fn add(&mut self, bytes: usize) -> Result<(), Status> {
        let ConnectionBudget { process, bytes: connection_bytes } = &*self.connection;
        self.bytes += bytes;
        let connection_total = connection_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let process_total = process.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;

        if connection_total <= process.connection_bytes_max
            && process_total <= process.process_bytes_max
        {
            return Ok(());
        }
        process.rejected.add(1);
        Err(Status::resource_exhausted(Error::TooManyRequests.message()))
    }

    /// Charges the fixed overhead of an RPC that is waiting for its client.
    pub fn add_rpc_overhead(&mut self) -> Result<(), Status> {
        self.add(RPC_OVERHEAD_BYTES)
    }

    /// Returns whether no bytes are charged.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Moves up to `bytes` of this charge into a new charge.
    pub fn split(&mut self, bytes: usize) -> Self {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Self { connection: Arc::clone(&self.connection), bytes }
    }

    /// Releases all charged bytes, once the request is complete or aborted.
    pub fn clear(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        self.connection.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.connection.process.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for RequestCharge {
    fn drop(&mut self) {
        self.clear();
    }
}

/// The timeout for receiving the rest of a request. The timer starts on the first poll.
#[derive(Debug, Default)]
pub struct ReceiveTimeout(Option<Pin<Box<Sleep>>>);

impl ReceiveTimeout {
    /// Stops the timer.
    pub fn clear(&mut self) {
        self.0 = None;
    }

    /// Returns whether the timer is running.
    pub(super) fn is_running(&self) -> bool {
        self.0.is_some()
    }

    /// Starts the timer if it is not running. Resolves to an error status when it expires.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        let begin = || Box::pin(tokio::time::sleep(RECEIVE_TIMEOUT));
        let sleep = self.0.get_or_insert_with(begin);
        ready!(sleep.as_mut().poll(context));
        Poll::Ready(Status::cancelled("timed out waiting for the rest of the request"))
    }
}

/// A plain HTTP request body whose bytes stay charged to the budget until the body is dropped.
#[derive(Debug)]
pub struct ChargedBody<B> {
    body: B,
    /// `None` if the whole request had already arrived when its handler started.
    charge: Option<RequestCharge>,
    receive_timeout: ReceiveTimeout,
}

impl<B> ChargedBody<B> {
    /// Wraps `body` and charges it to `connection`. Pass `None` if the body has fully arrived.
    pub fn new(body: B, connection: Option<&Arc<ConnectionBudget>>) -> Self {
        let charge = connection.map(ConnectionBudget::charge);
        Self { body, charge, receive_timeout: ReceiveTimeout::default() }
    }

    /// Returns the charge, for a caller that keeps the bytes after dropping the body.
    pub fn into_charge(self) -> Option<RequestCharge> {
        self.charge
    }
}

impl<B> HttpBody for ChargedBody<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = &mut *self;
        let Poll::Ready(next) = Pin::new(&mut this.body).poll_frame(context) else {
            let timed_out = ready!(this.receive_timeout.poll(context));
            return Poll::Ready(Some(Err(timed_out.message().into())));
        };

        if let Some(Ok(frame)) = &next
            && let Some(data) = frame.data_ref()
            && let Some(charge) = &mut this.charge
            && let Err(rejected) = charge.add(data.len())
        {
            return Poll::Ready(Some(Err(rejected.message().into())));
        }
        Poll::Ready(next.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests;
