//! A call of a client: which method it wants, and for whom it goes to the cluster.
//!
//! What nothing here has to know goes on as the bytes that came. In reading order: [`answer`],
//! `pass` (one method after another); `keys`, `watch`, `renewals` and `members` do the rest.
//!
//! Invariant: what unary calls hold is counted in `held`, once a request or a response is whole.
//! What is still coming has only the bound of one message.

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
use hyper::body::Incoming;
use quoin_api::BytesCodec;
use quoin_api::error::Error as Known;
use quoin_api::rpc::{self, Rpc, unknown_path_message};
use quoin_client::{Error, ForwardedCall, Responses};
use quoin_metrics::Call;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Status, Streaming};
use tower_service::Service;

use crate::grpc::proxy::Proxy;

/// Bytes of the largest request, as in etcd.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The longest time that a client can give a call: numbers of the header have eight digits.
const TIMEOUT_DIGITS_MAX: usize = 8;

/// Answers a call of gRPC.
pub(crate) async fn answer(proxy: Arc<Proxy>, request: Request<Incoming>) -> Response<Body> {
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
    let rpc = Rpc::from_path(call.path.path()).and_then(|rpc| Call::begin(&proxy.metrics, rpc));
    let handler = Handler { proxy, call, rpc };
    let mut grpc = Grpc::new(BytesCodec).max_decoding_message_size(REQUEST_BYTES_MAX);
    grpc.streaming(handler, request).await
}

/// Returns how long the client waits, if it says so.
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

/// What the library hands the messages of a call to.
struct Handler {
    proxy: Arc<Proxy>,
    call: ForwardedCall,
    rpc: Option<Call>,
}

type Answer = Pin<Box<dyn Future<Output = Result<tonic::Response<Responses>, Status>> + Send>>;

impl Service<tonic::Request<Streaming<Bytes>>> for Handler {
    type Response = tonic::Response<Responses>;
    type Error = Status;
    type Future = Answer;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: tonic::Request<Streaming<Bytes>>) -> Answer {
        let (proxy, call) = (Arc::clone(&self.proxy), self.call.clone());
        let rpc = self.rpc.take();
        Box::pin(async move {
            match pass(proxy, call, request.into_inner()).await {
                Ok(responses) => Ok(tonic::Response::new(counted(responses, rpc))),
                Err(status) => {
                    end(rpc, &status);
                    Err(status)
                }
            }
        })
    }
}

fn end(rpc: Option<Call>, status: &Status) {
    if let Some(rpc) = rpc {
        rpc.end(Some(i32::from(status.code()).to_string().as_bytes()));
    }
}

/// Counts the responses and how the call ends.
fn counted(responses: Responses, rpc: Option<Call>) -> Responses {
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

/// Answers a call, whichever method it is of.
async fn pass(
    proxy: Arc<Proxy>,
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
        // Who may renew a lease is for the cluster to say, so those with a token go by themselves.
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
        Err(status) => return Err(in_words_of_etcd(status)),
    };
    let request_share = proxy.held.share(message.len())?;
    if rpc.streaming() == rpc::Streaming::Server {
        let message = stream::once(std::future::ready(message));
        return proxy.upstream.client().forward_stream(&call, message).await;
    }
    let response = proxy.unary(rpc, call, message).await?;
    drop(request_share);
    // "Too many requests" promises that nothing was done, but a write has taken effect by now.
    let share = proxy.held.share(response.len());
    let share =
        share.map_err(|full| if rpc == Rpc::Range { full } else { Known::Timeout.into() })?;
    Ok(Box::pin(stream::unfold((Some(response), share), |(response, share)| async move {
        response.map(|response| (Ok(response), (None, share)))
    })))
}

/// The library words a request beyond the limit otherwise.
fn in_words_of_etcd(status: Status) -> Status {
    match Error::from(status.clone()) {
        Error::Status { code, message } => Status::new(code, message),
        _ => status,
    }
}

/// Returns true for the RPCs that etcd's proxy serves: neither health checks nor quoin's additions.
fn is_proxied(rpc: Rpc) -> bool {
    !matches!(rpc.service(), "grpc.health.v1.Health" | "quoinpb.Inspect")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_call_is_read_with_its_unit() {
        let read = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", text.parse().unwrap());
            timeout(&headers)
        };
        assert_eq!(read("2S"), Some(Duration::from_secs(2)));
        assert_eq!(read("99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        assert_eq!(read("15m"), Some(Duration::from_millis(15)));
        for text in ["", "S", "2", "2s", "-1S", "999999999S"] {
            assert_eq!(read(text), None, "{text:?}");
        }
    }
}
