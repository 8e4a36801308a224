//! Dispatches a client's RPC by method and carries its token and deadline upstream.
//!
//! Messages that the proxy does not need to inspect are forwarded as raw bytes. [`handle_rpc`] is
//! the entry point and `dispatch` dispatches to `unary`, `watch`, `renewals` and `members`.
//!
//! Invariant: complete unary requests and responses are counted in `budget`. A partially received
//! message is bounded only by the per-message size limit.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream;
use http::uri::PathAndQuery;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::{Frame, Incoming};
use quoin_api::BytesCodec;
use quoin_api::error::Error as EtcdError;
use quoin_api::rpc::{self, Rpc, unknown_path_message};
use quoin_api::status::rewrite_status;
use quoin_client::{Error, ForwardedCall, Responses};
use quoin_metrics::CallMetrics;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Status, Streaming};
use tower_service::Service;

use crate::grpc::proxy::GrpcProxy;

/// Maximum request size, as in etcd.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Maximum number of digits in a `grpc-timeout` header, per the gRPC protocol.
const TIMEOUT_DIGITS_MAX: usize = 8;

/// Handles one gRPC call from a client.
pub(crate) async fn handle_rpc(
    proxy: Arc<GrpcProxy>,
    request: Request<Incoming>,
) -> Response<Body> {
    let headers = request.headers();
    let call = ForwardedCall {
        path: request.uri().path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/")),
        token: headers.get("token").or_else(|| headers.get("authorization")).and_then(|token| {
            let token = token.to_str().ok()?;
            token.strip_prefix("Bearer ").unwrap_or(token).parse().ok()
        }),
        deadline: timeout(headers).and_then(|timeout| Instant::now().checked_add(timeout)),
        requires_leader: headers.get("hasleader").is_some_and(|value| value == "true"),
        is_read: false,
    };
    let rpc =
        Rpc::from_path(call.path.path()).and_then(|rpc| CallMetrics::begin(&proxy.metrics, rpc));
    let handler = RpcHandler { proxy, call, rpc };
    let mut grpc = Grpc::new(BytesCodec).max_decoding_message_size(REQUEST_BYTES_MAX);
    let mut response = grpc.streaming(handler, request).await;

    rewrite_status(response.headers_mut());
    response.map(|body| Body::new(body.map_frame(rewrite_trailers)))
}

fn rewrite_trailers(mut frame: Frame<Bytes>) -> Frame<Bytes> {
    if let Some(trailers) = frame.trailers_mut() {
        rewrite_status(trailers);
    }
    frame
}

/// Parses the client's `grpc-timeout` header, if present.
fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number = number.parse().ok().filter(|_: &u64| number.len() <= TIMEOUT_DIGITS_MAX)?;
    match unit {
        "H" => Some(Duration::from_secs(number * 3600)),
        "M" => Some(Duration::from_secs(number * 60)),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

/// The service that tonic invokes with the request stream of one RPC.
struct RpcHandler {
    proxy: Arc<GrpcProxy>,
    call: ForwardedCall,
    rpc: Option<CallMetrics>,
}

type ProxyResponseFuture =
    Pin<Box<dyn Future<Output = Result<tonic::Response<Responses>, Status>> + Send>>;

impl Service<tonic::Request<Streaming<Bytes>>> for RpcHandler {
    type Response = tonic::Response<Responses>;
    type Error = Status;
    type Future = ProxyResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: tonic::Request<Streaming<Bytes>>) -> ProxyResponseFuture {
        let (proxy, call) = (Arc::clone(&self.proxy), self.call.clone());
        let rpc = self.rpc.take();
        Box::pin(async move {
            match dispatch(proxy, call, request.into_inner()).await {
                Ok(responses) => Ok(tonic::Response::new(counted(responses, rpc))),
                Err(status) => {
                    end(rpc, &status);
                    Err(status)
                }
            }
        })
    }
}

fn end(rpc: Option<CallMetrics>, status: &Status) {
    if let Some(rpc) = rpc {
        rpc.end(Some(i32::from(status.code()).to_string().as_bytes()));
    }
}

/// Wraps `responses` to record the sent messages and the final status in the RPC metrics.
fn counted(responses: Responses, rpc: Option<CallMetrics>) -> Responses {
    Box::pin(stream::unfold((responses, rpc), |(mut responses, mut rpc)| async move {
        match responses.next().await {
            Some(Ok(response)) => {
                if let Some(rpc) = &rpc {
                    rpc.sent(1, response.len() as u64);
                }
                Some((Ok(response), (responses, rpc)))
            }
            Some(Err(status)) => {
                end(rpc.take(), &status);
                Some((Err(status), (responses, None)))
            }
            None => {
                end(rpc, &Status::ok(""));
                None
            }
        }
    }))
}

/// Dispatches an RPC by its method and returns the response stream.
async fn dispatch(
    proxy: Arc<GrpcProxy>,
    call: ForwardedCall,
    mut requests: Streaming<Bytes>,
) -> Result<Responses, Status> {
    let path = call.path.path();
    let Some(rpc) = Rpc::from_path(path).filter(|rpc| is_proxied(*rpc)) else {
        let has_service = |service: &str| service.starts_with("etcdserverpb.");
        return Err(Status::unimplemented(unknown_path_message(path, has_service)));
    };

    match rpc {
        Rpc::Watch => return Ok(proxy.watch(call, requests)),
        // The cluster must authorize each token, so authenticated keep-alives are not coalesced.
        Rpc::LeaseKeepAlive if call.token.is_some() => {
            let messages = stream::unfold(requests, |mut requests| async move {
                let message = requests.message().await.ok().flatten()?;
                Some((message, requests))
            });
            return proxy.upstream.client().forward_stream(&call, messages).await;
        }
        Rpc::LeaseKeepAlive => return Ok(proxy.renewals.serve(requests)),
        Rpc::RangeStream => {
            return Err(Status::unimplemented("RangeStream is not supported by the gRPC proxy"));
        }
        _ => {}
    }

    let message = match requests.message().await {
        Ok(Some(message)) => message,
        Ok(None) => return Err(Status::internal("the request has no message")),
        Err(status) => return Err(to_etcd_status(status)),
    };
    let request_permit = proxy.budget.reserve(message.len())?;
    if rpc.streaming() == rpc::Streaming::Server {
        let message = stream::once(std::future::ready(message));
        return proxy.upstream.client().forward_stream(&call, message).await;
    }

    let response = proxy.unary(rpc, call, message).await?;
    drop(request_permit);

    // "Too many requests" implies that the request had no effect, but a write is already applied.
    // Report a timeout for anything but a range read.
    let permit = proxy.budget.reserve(response.len());
    let permit =
        permit.map_err(|full| if rpc == Rpc::Range { full } else { EtcdError::Timeout.into() })?;
    Ok(Box::pin(stream::unfold((Some(response), permit), |(response, permit)| async move {
        response.map(|response| (Ok(response), (None, permit)))
    })))
}

/// Rewrites tonic's status for an oversized request to match etcd's.
fn to_etcd_status(status: Status) -> Status {
    match Error::from(status.clone()) {
        Error::Status { code, message } => Status::new(code, message),
        _ => status,
    }
}

/// Returns true for the RPCs that etcd's proxy serves, and for quoin's `History` and `Redundancy`.
fn is_proxied(rpc: Rpc) -> bool {
    !matches!(rpc.service(), "grpc.health.v1.Health" | "quoinpb.Inspect" | "quoinpb.Witness")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeout_header_parses_with_its_unit() {
        let read = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", text.parse().unwrap());
            timeout(&headers)
        };
        assert_eq!(read("2S"), Some(Duration::from_secs(2)));
        assert_eq!(read("99999999H"), Some(Duration::from_hours(99999999)));
        assert_eq!(read("15m"), Some(Duration::from_millis(15)));
        for text in ["", "S", "2", "2s", "-1S", "999999999S"] {
            assert_eq!(read(text), None, "{text:?}");
        }
    }
}
