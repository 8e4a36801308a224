//! Converts a JSON request body to gRPC messages.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Frame};
use quoin_grpc::partial_requests::{ConnectionBudget, ReceiveTimeout, RequestCharge};
use quoin_http_codec::http1::BodyError;
use quoin_json_gateway::{GatewayMethod, InvalidJsonRequest, RequestReader};
use tonic::{Code, Status};

/// How many times larger than the message size limit a JSON request may be, to allow for base64 and
/// whitespace.
const JSON_EXPANSION_MAX: usize = 2;
/// A body that is too large is read up to this size, because many clients read no response until
/// they have sent all of their request.
const REJECTED_BYTES_MAX: usize = 1 << 30;

/// Reads the single request of a unary or server-streaming call. As in etcd, trailing data is
/// ignored and an empty body is an empty message.
pub(super) async fn read_single_request<B>(
    method: &'static GatewayMethod,
    mut body: B,
    message_bytes_max: usize,
) -> Result<Bytes, Status>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let mut reader = RequestReader::new(method);
    let mut request = None;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| unreadable(&*error.into()))?;
        if request.is_none()
            && let Some(text) = frame.data_ref()
        {
            reader.push(text);
            request = reader.next_request().map_err(invalid)?;
        }

        let buffered = reader.buffered_bytes();
        if buffered > json_bytes_max(message_bytes_max) {
            drop(reader);
            let bytes = discard(body, buffered).await;
            return Err(too_large(bytes, message_bytes_max));
        }
    }

    if request.is_none() {
        request = reader.last_request().map_err(invalid)?;
    }
    // The prefix of an empty message is all zeros.
    Ok(request.map_or_else(|| Bytes::from_static(&[0; 5]), Bytes::from))
}

/// Reads the rest of a body after its first `bytes`, and returns its size.
async fn discard<B: HttpBody<Data = Bytes> + Unpin>(mut body: B, mut bytes: usize) -> usize {
    while bytes < REJECTED_BYTES_MAX
        && let Some(Ok(frame)) = body.frame().await
    {
        bytes += frame.data_ref().map_or(0, Bytes::len);
    }
    bytes
}

/// A body adapter that converts a stream of JSON requests to gRPC messages.
#[derive(Debug)]
pub(super) struct JsonRequestStream<B> {
    /// `None` once the body has finished or failed.
    body: Option<B>,
    reader: RequestReader,
    message_bytes_max: usize,
    /// Charges a partially received request to the connection's budget.
    charge: Option<RequestCharge>,
    receive_timeout: ReceiveTimeout,
}

impl<B> JsonRequestStream<B> {
    pub(super) fn new(
        method: &'static GatewayMethod,
        body: B,
        message_bytes_max: usize,
        connection: Option<&Arc<ConnectionBudget>>,
    ) -> Self {
        Self {
            body: Some(body),
            reader: RequestReader::new(method),
            message_bytes_max,
            charge: connection.map(ConnectionBudget::charge),
            receive_timeout: ReceiveTimeout::default(),
        }
    }

    /// Polls for the next request, encoded as a gRPC message.
    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Vec<u8>, Status>>>
    where
        B: HttpBody<Data = Bytes> + Unpin,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        loop {
            let Some(body) = &mut self.body else { return Poll::Ready(None) };
            if let Some(request) = self.reader.next_request().map_err(invalid).transpose() {
                self.receive_timeout.clear();
                return Poll::Ready(Some(request));
            }

            match Pin::new(body).poll_frame(context) {
                Poll::Ready(Some(Ok(frame))) => {
                    if let Some(text) = frame.data_ref() {
                        self.reader.push(text);
                    }
                }
                Poll::Ready(Some(Err(error))) => {
                    return Poll::Ready(Some(Err(Status::cancelled(error.into().to_string()))));
                }
                Poll::Ready(None) => {
                    self.body = None;
                    return Poll::Ready(self.reader.last_request().map_err(invalid).transpose());
                }
                Poll::Pending => {
                    self.charge_and_check_size()?;
                    if self.reader.buffered_bytes() == 0 {
                        self.receive_timeout.clear();
                        return Poll::Pending;
                    }
                    return self
                        .receive_timeout
                        .poll(context)
                        .map(|timed_out| Some(Err(timed_out)));
                }
            }
            self.charge_and_check_size()?;
        }
    }

    /// Updates the charge to the bytes currently buffered, and enforces the size limit.
    fn charge_and_check_size(&mut self) -> Result<(), Status> {
        let buffered = self.reader.buffered_bytes();
        if let Some(charge) = &mut self.charge {
            charge.clear();
            charge.add(buffered)?;
        }
        if buffered > json_bytes_max(self.message_bytes_max) {
            return Err(too_large(buffered, self.message_bytes_max));
        }
        Ok(())
    }
}

impl<B> HttpBody for JsonRequestStream<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let next = ready!(self.poll_request(context));
        if next.is_none() || matches!(next, Some(Err(_))) {
            self.body = None;
        }
        Poll::Ready(next.map(|next| next.map(|request| Frame::data(request.into()))))
    }
}

/// Returns the gRPC message limit, with an allowance for base64 and whitespace.
fn json_bytes_max(message_bytes_max: usize) -> usize {
    message_bytes_max.saturating_mul(JSON_EXPANSION_MAX)
}

/// Returns grpc-go's error, with the size and the limit of the JSON text.
fn too_large(json_bytes: usize, message_bytes_max: usize) -> Status {
    let limit = json_bytes_max(message_bytes_max);
    let text = format!("grpc: received message larger than max ({json_bytes} vs. {limit})");
    Status::resource_exhausted(text)
}

/// Converts the error of a request body. As in etcd, a malformed or truncated body is invalid.
fn unreadable(error: &(dyn std::error::Error + 'static)) -> Status {
    let code = if error.is::<BodyError>() { Code::InvalidArgument } else { Code::Cancelled };
    Status::new(code, error.to_string())
}

fn invalid(refused: InvalidJsonRequest) -> Status {
    Status::invalid_argument(refused.to_string())
}
