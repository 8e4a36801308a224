//! A thin client for one gRPC watch stream, without retries or reassembly.

use std::time::Duration;

use quoin_api::etcdserverpb::watch_client::WatchClient;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

use crate::{rpc, wait};

/// Maximum size of a watch response.
const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// Capacity of the outgoing request queue.
const REQUESTS_MAX: usize = 1024;

/// An open watch stream.
#[derive(Debug)]
pub struct WatchStream {
    requests: Option<mpsc::Sender<WatchRequest>>,
    responses: Streaming<WatchResponse>,
}

impl WatchStream {
    /// Opens a stream and sends its first request. A server may send nothing until it receives one.
    ///
    /// # Errors
    /// If the server rejects the stream.
    pub async fn open(channel: Channel, first: WatchCreateRequest) -> Result<Self, Status> {
        Self::open_with(channel, first, &[]).await
    }

    /// Opens a stream on a new connection, and waits until its first watcher is created.
    ///
    /// # Panics
    /// If the server rejects either.
    pub async fn created(url: &str, first: WatchCreateRequest) -> Self {
        let mut stream = Self::open(rpc::streams(url), first).await.expect("a stream");
        assert!(stream.receive().await.created);
        stream
    }

    /// Like `open`, but with additional request metadata.
    ///
    /// # Errors
    /// If the server rejects the stream.
    ///
    /// # Panics
    /// If a header value is invalid.
    pub async fn open_with(
        channel: Channel,
        first: WatchCreateRequest,
        headers: &[(&'static str, &str)],
    ) -> Result<Self, Status> {
        let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
        let first = WatchRequest { request_union: Some(RequestUnion::CreateRequest(first)) };
        sender.try_send(first).expect("an empty channel has capacity");
        let mut request = Request::new(ReceiverStream::new(receiver));
        for (name, value) in headers {
            request.metadata_mut().insert(*name, value.parse().expect("a header value"));
        }
        let mut client = WatchClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES);
        let responses = client.watch(request).await?.into_inner();
        Ok(Self { requests: Some(sender), responses })
    }

    /// Sends a create request.
    pub async fn create(&self, request: WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(request)).await;
    }

    /// Sends a cancel request.
    pub async fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })).await;
    }

    /// Sends a progress request.
    pub async fn request_progress(&self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    }

    /// Half-closes the stream: no more requests will be sent.
    pub fn close_requests(&mut self) {
        self.requests = None;
    }

    async fn send(&self, union: RequestUnion) {
        let requests = self.requests.as_ref().expect("the requests are not closed");
        let request = WatchRequest { request_union: Some(union) };
        // If the stream is closed, `next` reports the reason.
        drop(requests.send(request).await);
    }

    /// Returns the next response.
    ///
    /// # Panics
    /// If the stream closes, or the wait times out.
    pub async fn receive(&mut self) -> WatchResponse {
        self.next(wait::DEADLINE).await.expect("the stream stays open").expect("a response in time")
    }

    /// Returns the next response, or `None` on timeout.
    ///
    /// # Errors
    /// Returns the stream's final status, with the code `Ok` if it closed cleanly.
    pub async fn next(&mut self, within: Duration) -> Result<Option<WatchResponse>, Status> {
        match tokio::time::timeout(within, self.responses.message()).await {
            Ok(Ok(Some(response))) => Ok(Some(response)),
            Ok(Ok(None)) => Err(Status::ok("the stream has ended")),
            Ok(Err(status)) => Err(status),
            Err(_) => Ok(None),
        }
    }
}

/// Returns a request to watch one key.
pub fn watch_request(key: impl AsRef<[u8]>) -> WatchCreateRequest {
    WatchCreateRequest { key: key.as_ref().to_vec().into(), ..WatchCreateRequest::default() }
}
