//! Forwards RPCs for a proxy, as opaque bytes with the original caller's token and deadline.
//!
//! Invariants:
//! - A forwarded RPC carries the caller's token, or no token if the caller has none.
//! - A write is resent only if the server did not process it.
//! - A write never fails with `DeadlineExceeded` or `Canceled`, because clientv3 retries those.

use std::pin::Pin;

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt as _};
use http::uri::PathAndQuery;
use quoin_api::BytesCodec;
use quoin_api::error::Error as EtcdError;
use tokio::time::{Instant, timeout_at};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Request, Status};

use crate::call::{MAX_ATTEMPTS, NO_TIMEOUT, RetryPolicy, backoff, is_unprocessed};
use crate::error::oversize;
use crate::{Client, Error};

/// A stream of encoded responses.
pub type Responses = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

/// An RPC to forward on behalf of another client.
#[derive(Clone, Debug)]
pub struct ForwardedCall {
    /// The gRPC method path.
    pub path: PathAndQuery,
    /// The caller's auth token.
    pub token: Option<MetadataValue<Ascii>>,
    /// The caller's deadline.
    pub deadline: Option<Instant>,
    /// Whether the RPC should fail if the server has no leader.
    pub requires_leader: bool,
    /// Whether the RPC is read-only, and so safe to retry.
    pub is_read: bool,
}

impl Client {
    /// Forwards a unary RPC.
    ///
    /// # Errors
    /// Returns the server's status, or a timeout status if the deadline passes.
    pub async fn forward(&self, call: &ForwardedCall, message: Bytes) -> Result<Bytes, Status> {
        self.check_size(&message)?;
        self.forward_attempts(call, message).await.map_err(|status| match status.code() {
            Code::DeadlineExceeded | Code::Cancelled if !call.is_read => EtcdError::Timeout.into(),
            _ => status,
        })
    }

    async fn forward_attempts(
        &self,
        call: &ForwardedCall,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let deadline = call.deadline.unwrap_or_else(|| Instant::now() + NO_TIMEOUT);
        let retry =
            if call.is_read { RetryPolicy::IfUnavailable } else { RetryPolicy::IfUnprocessed };

        let mut attempt = 0;
        loop {
            let sent = async {
                let connection = self.pool.next().await;
                let request = self.forwarded_request(call, message.clone());
                let path = call.path.clone();
                self.grpc(connection).unary(request, path, BytesCodec).await
            };
            let status = match timeout_at(deadline, sent).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) => status,
                Err(_) => return Err(deadline_exceeded()),
            };

            if is_unprocessed(&status) {
                tokio::task::yield_now().await;
                continue;
            }

            attempt += 1;
            let left = deadline.saturating_duration_since(Instant::now());
            let error = Error::from(status.clone());
            if attempt >= MAX_ATTEMPTS || !retry.allows(&error, self.pool.len(), left) {
                return Err(to_etcd_status(status));
            }

            if timeout_at(deadline, backoff()).await.is_err() {
                return Err(deadline_exceeded());
            }
        }
    }

    /// Forwards a streaming RPC, without retries.
    ///
    /// # Errors
    /// Returns the server's status if the stream cannot be opened.
    pub async fn forward_stream(
        &self,
        call: &ForwardedCall,
        messages: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<Responses, Status> {
        let connection = self.pool.next().await;
        let request = self.forwarded_request(call, messages);
        let path = call.path.clone();
        let opened = self.grpc(connection).streaming(request, path, BytesCodec).await;
        let responses = opened.map_err(to_etcd_status)?.into_inner();
        // The stream holds a clone of the client, because dropping the last clone closes the
        // connections.
        let client = self.clone();
        Ok(Box::pin(responses.map(move |response| {
            let _client = &client;
            response.map_err(to_etcd_status)
        })))
    }

    fn forwarded_request<T>(&self, call: &ForwardedCall, message: T) -> Request<T> {
        let mut request = self.with_metadata(message);
        let metadata = request.metadata_mut();
        metadata.remove("token");
        if let Some(token) = &call.token {
            metadata.insert("token", token.clone());
        }
        if call.requires_leader {
            metadata.insert("hasleader", MetadataValue::from_static("true"));
        }
        if let Some(deadline) = call.deadline {
            request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        }
        request
    }

    fn check_size(&self, message: &Bytes) -> Result<(), Status> {
        let (size, limit) = (message.len(), self.options.send_limit());
        if size <= limit {
            return Ok(());
        }
        Err(Status::resource_exhausted(format!(
            "trying to send message larger than max ({size} vs. {limit})"
        )))
    }
}

/// Replaces tonic's error for an oversized response with grpc-go's.
fn to_etcd_status(status: Status) -> Status {
    match oversize(&status) {
        Some(text) => Status::resource_exhausted(text),
        None => status,
    }
}

fn deadline_exceeded() -> Status {
    Status::new(Code::DeadlineExceeded, "context deadline exceeded")
}
