//! Records the metrics of a gRPC response: messages, bytes and final status.
//!
//! A trailers-only response, which is how RPCs are rejected, is recorded immediately. Any other
//! body is inspected as it is sent: messages are counted by their length prefixes, and the status
//! is read from the trailers. A body dropped before its trailers counts as canceled by the client.

use http::{HeaderMap, Response};
use quoin_metrics::CallMetrics;
use tonic::body::Body;

use super::framing::PREFIX_BYTES;
use super::observed::{BodyObserver, ObservedBody};

/// The header or trailer that carries an RPC's status code.
const STATUS: &str = "grpc-status";

/// Wraps `response` so that sending it records the metrics of `call`.
pub fn count(call: Option<CallMetrics>, response: Response<Body>) -> Response<Body> {
    let Some(call) = call else { return response };
    if let Some(code) = response.headers().get(STATUS) {
        call.end(Some(code.as_bytes()));
        return response;
    }

    let meter = ResponseMeter { call: Some(call), messages: MessageCounter::default() };
    response.map(|body| Body::new(ObservedBody::new(body, meter)))
}

struct ResponseMeter {
    /// `None` once the RPC's status has been recorded.
    call: Option<CallMetrics>,
    messages: MessageCounter,
}

impl BodyObserver for ResponseMeter {
    fn on_data(&mut self, data: &[u8]) {
        if let Some(call) = &self.call {
            let (messages, bytes) = self.messages.feed(data);
            call.sent(messages, bytes);
        }
    }

    fn on_trailers(&mut self, trailers: &HeaderMap) {
        if let Some(call) = self.call.take() {
            call.end(trailers.get(STATUS).map(|code| code.as_bytes()));
        }
    }

    fn on_end(&mut self) {
        if let Some(call) = self.call.take() {
            call.end(None);
        }
    }
}

/// Counts length-prefixed messages in a byte stream that is split at arbitrary points.
#[derive(Debug, Default)]
struct MessageCounter {
    prefix: [u8; PREFIX_BYTES],
    prefix_bytes: usize,
    /// The bytes of the current message that have not been seen yet.
    remaining: usize,
}

impl MessageCounter {
    /// Returns the number and total length of the messages whose prefix completes in `data`.
    fn feed(&mut self, mut data: &[u8]) -> (u64, u64) {
        let mut messages = 0;
        let mut bytes = 0;
        while !data.is_empty() {
            let skipped = self.remaining.min(data.len());
            self.remaining -= skipped;
            data = &data[skipped..];

            // Fast path for an unsplit prefix. A watch on all keys can send millions of messages.
            if self.prefix_bytes == 0
                && let Some(([_, length @ ..], rest)) = data.split_first_chunk::<PREFIX_BYTES>()
            {
                let length = u32::from_be_bytes(*length);
                self.remaining = length as usize;
                data = rest;
                messages += 1;
                bytes += u64::from(length);
                continue;
            }

            let wanted = (PREFIX_BYTES - self.prefix_bytes).min(data.len());
            let (part, rest) = data.split_at(wanted);
            self.prefix[self.prefix_bytes..self.prefix_bytes + wanted].copy_from_slice(part);
            self.prefix_bytes += wanted;
            data = rest;
            if self.prefix_bytes == PREFIX_BYTES {
                let [_, length @ ..] = self.prefix;
                let length = u32::from_be_bytes(length);
                self.prefix_bytes = 0;
                self.remaining = length as usize;
                messages += 1;
                bytes += u64::from(length);
            }
        }
        (messages, bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use http_body_util::BodyExt as _;
    use tonic::Status;

    use quoin_api::rpc::Rpc;

    use super::*;
    use quoin_metrics::Metrics;

    #[test]
    fn messages_are_counted_for_any_chunk_size() {
        let message = |bytes: u8| [&[0, 0, 0, 0, bytes][..], &vec![7; usize::from(bytes)]].concat();
        let all = [message(0), message(3), message(200), message(0)].concat();
        for piece in 1..=all.len() {
            let mut counter = MessageCounter::default();
            let passed = all.chunks(piece).map(|data| counter.feed(data));
            let sum = passed.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
            assert_eq!(sum, (4, 203), "in chunks of {piece} bytes");
        }
    }

    /// Sends or drops a Put response, and returns the status codes recorded in the metrics.
    async fn handled(response: Response<Body>, is_read: bool) -> String {
        let metrics = Arc::new(Metrics::new(false));
        let counted = count(CallMetrics::begin(&metrics, Rpc::Put), response);
        if is_read {
            drop(counted.into_body().collect().await);
        } else {
            drop(counted);
        }
        let codes = metrics.rpcs.codes(Rpc::Put);
        codes.join(" ")
    }

    #[tokio::test]
    async fn status_is_recorded_from_headers_trailers_or_drop() {
        let rejected = || Status::resource_exhausted("full").into_http();
        assert_eq!(handled(rejected(), true).await, "ResourceExhausted=1");
        assert_eq!(handled(rejected(), false).await, "ResourceExhausted=1");
        let mut trailers = HeaderMap::new();
        trailers.insert(STATUS, http::HeaderValue::from_static("0"));
        let body = || {
            let body = http_body_util::Full::new(Bytes::from_static(&[0; PREFIX_BYTES]));
            let trailers = trailers.clone();
            Body::new(body.with_trailers(async move { Some(Ok(trailers)) }))
        };
        assert_eq!(handled(Response::new(body()), true).await, "OK=1");
        assert_eq!(handled(Response::new(body()), false).await, "Canceled=1");
    }
}
