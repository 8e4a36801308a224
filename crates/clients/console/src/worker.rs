//! Runs the computations that the page requests, with tight limits.
//!
//! These endpoints read nothing from the cluster, so they need no authentication. Because any
//! client that reaches the port can call them, each has one thread and a few requests at a time.

use bytes::Bytes;
use hyper::body::Body as HttpBody;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

use crate::message::{BoxError, read_body};

/// Maximum number of concurrent requests. A request counts until its response is fully sent.
pub(crate) const REQUESTS_MAX: usize = 8;

/// A pure function of a request body, with its limits.
pub(crate) struct BoundedWorker {
    body_bytes_max: usize,
    compute: fn(&[u8]) -> Result<String, String>,
    requests: Semaphore,
    thread: Semaphore,
}

/// A response body that counts toward [`REQUESTS_MAX`] until it has been sent.
struct PermitBody {
    text: String,
    _permit: SemaphorePermit<'static>,
}

impl AsRef<[u8]> for PermitBody {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

impl BoundedWorker {
    pub(crate) const fn new(
        body_bytes_max: usize,
        compute: fn(&[u8]) -> Result<String, String>,
    ) -> Self {
        let requests = Semaphore::const_new(REQUESTS_MAX);
        let thread = Semaphore::const_new(1);
        Self { body_bytes_max, compute, requests, thread }
    }

    /// Computes the response to `body`. An error of the function becomes `InvalidArgument`.
    pub(crate) async fn run<B>(&'static self, body: B) -> Result<Bytes, Status>
    where
        B: HttpBody<Data = Bytes>,
        B::Error: Into<BoxError>,
    {
        let busy = |_| Status::resource_exhausted("the console has too many requests; try again");
        let permit = self.requests.try_acquire().map_err(busy)?;
        let input = read_body(body, self.body_bytes_max).await?;
        let thread_permit = self.thread.acquire().await;
        // The blocking task owns both permits because it keeps running if the client disconnects.
        let output = tokio::task::spawn_blocking(move || {
            let _thread_permit = thread_permit;
            let text = (self.compute)(&input).map_err(Status::invalid_argument)?;
            Ok(Bytes::from_owner(PermitBody { text, _permit: permit }))
        });
        output.await.map_err(|error| Status::internal(error.to_string()))?
    }
}
