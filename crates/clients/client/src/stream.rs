//! Bidirectional gRPC streams.
//!
//! - Requests come from a bounded channel. Dropping its sender half-closes the stream.
//! - A lost connection is reported as the stream's last item.
//!
//! See `watch` and `lease` for reconnection.

use std::pin::Pin;

use futures_util::TryFutureExt as _;
use futures_util::stream::{Stream, poll_fn};
use http::uri::PathAndQuery;
use prost::Message;
use quoin_api::error::Error as EtcdError;
use tokio::sync::mpsc;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use crate::call::is_unprocessed;
use crate::connection::EndpointConnection;
use crate::{Client, Error};

/// The capacity of a stream's request channel.
pub(crate) const REQUEST_QUEUE_CAPACITY: usize = 16;

/// The stream of responses from the server.
pub(crate) type InboundResponses<Resp> = Pin<Box<dyn Stream<Item = Result<Resp, Status>> + Send>>;

impl Client {
    /// Opens a bidirectional stream. Nothing is sent until the returned stream is polled.
    ///
    /// With `requires_leader`, the server closes the stream when it loses its leader. `check`
    /// sees the response metadata before any message.
    pub(crate) fn open<Req, Resp>(
        &self,
        connection: EndpointConnection,
        path: &'static str,
        mut requests: mpsc::Receiver<Req>,
        requires_leader: bool,
        check: impl FnOnce(&MetadataMap) -> Result<(), Error> + Send + 'static,
    ) -> InboundResponses<Resp>
    where
        Req: Message + 'static,
        Resp: Message + Default + 'static,
    {
        let client = self.clone();
        let opened = async move {
            // Renew the token first, because an invalid token may have closed the previous stream.
            client.renew_token(client.deadline()).await.map_err(login_status)?;
            let mut request = client.with_metadata(poll_fn(move |cx| requests.poll_recv(cx)));
            if requires_leader {
                request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
            }
            let mut grpc = client.grpc(connection);
            let codec: ProstCodec<Req, Resp> = ProstCodec::default();
            let path = PathAndQuery::from_static(path);
            let response = grpc.streaming(request, path, codec).await?;
            check(response.metadata()).map_err(Error::into_status)?;
            Ok(response.into_inner())
        };
        Box::pin(opened.try_flatten_stream())
    }
}

/// Converts a failed login to the stream's status. A stream has no deadline, so a login that timed
/// out must not fail it permanently.
fn login_status(error: Error) -> Status {
    if error.is_outage() && error != Error::Server(EtcdError::NoLeader) {
        return Status::unavailable(format!("cannot log in: {error}"));
    }
    error.into_status()
}

/// The reason that a stream closed or failed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StreamFailure {
    /// A transient failure: reopening the stream may succeed.
    Transient,
    /// A permanent failure: reopening the stream would fail again.
    Permanent(Error),
}

impl StreamFailure {
    pub(crate) fn new(status: Status) -> Self {
        if is_unprocessed(&status) {
            return Self::Transient;
        }
        let error = Error::from(status);
        let is_transient = matches!(error.code(), Some(Code::Unavailable | Code::Internal));
        if is_transient && error != Error::Server(EtcdError::NoLeader) {
            return Self::Transient;
        }
        Self::Permanent(error)
    }
}
