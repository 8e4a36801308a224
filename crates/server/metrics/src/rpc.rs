//! Per-method gRPC metrics: RPCs started and handled, messages and bytes.
//!
//! Unknown paths are not counted, so a client cannot create series.
//!
//! Invariant: every started RPC is counted as handled exactly once, with its status code, or as
//! `Canceled` if it is dropped.

use std::array;
use std::sync::Arc;
use std::time::Instant;

use quoin_api::error::STATUS_NAMES;
use quoin_api::rpc::{Rpc, Streaming};

use super::Metrics;
use super::text::{MetricKind, MetricsPage};
use super::value::{Counter, Histogram};

const CANCELED: usize = 1;
const UNKNOWN: usize = 2;

/// The bucket bounds of the handling time histogram, the same as in etcd's gRPC metrics library.
const HANDLING_BOUNDS_MS: [u64; 11] = [5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];

/// The metrics of all gRPC methods.
#[derive(Debug)]
pub struct Rpcs {
    /// Indexed by `Rpc`. Boxed, because the array is too large to build on the stack.
    methods: Box<[RpcCounters]>,
    measures_handlers: bool,
    received_bytes: Counter,
    sent_bytes: Counter,
}

/// The metrics of one gRPC method.
#[derive(Debug)]
struct RpcCounters {
    started: Counter,
    received: Counter,
    sent: Counter,
    handled: [Counter; STATUS_NAMES.len()],
    handling: Histogram,
}

impl Rpcs {
    pub(crate) fn new(measures_handlers: bool) -> Self {
        let rpc = |_| RpcCounters {
            started: Counter::default(),
            received: Counter::default(),
            sent: Counter::default(),
            handled: array::from_fn(|_| Counter::default()),
            handling: Histogram::seconds_at(&HANDLING_BOUNDS_MS),
        };
        Self {
            methods: Rpc::ALL.iter().map(rpc).collect(),
            measures_handlers,
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
        }
    }

    /// Returns the nonzero status counts of the method at `path`, each as `code=count`.
    pub fn codes(&self, method: Rpc) -> Vec<String> {
        let rpc = &self.methods[method as usize];
        let counts = STATUS_NAMES.iter().zip(rpc.handled.iter().map(Counter::load));
        let counts = counts.filter(|(_, count)| *count > 0);
        counts.map(|(code, count)| format!("{code}={count}")).collect()
    }

    /// Writes the gRPC metrics to the page.
    pub fn write(&self, page: &mut MetricsPage) {
        self.write_counter(page, "grpc_server_started_total", "Total RPCs started.", |rpc| {
            &rpc.started
        });
        let help = "Total number of gRPC messages received from clients.";
        self.write_counter(page, "grpc_server_msg_received_total", help, |rpc| &rpc.received);
        let help = "Total number of gRPC messages sent to clients.";
        self.write_counter(page, "grpc_server_msg_sent_total", help, |rpc| &rpc.sent);

        self.write_handled(page);

        if self.measures_handlers {
            let help = "Latency of RPCs from start to completion, in seconds.";
            let mut family =
                page.family(MetricKind::Histogram, "grpc_server_handling_seconds", help);
            for (method, rpc) in self.exported() {
                family.histogram(&labels(method), &rpc.handling);
            }
        }

        let help = "Total bytes of gRPC messages received from clients.";
        let name = "etcd_network_client_grpc_received_bytes_total";
        page.counter(name, self.received_bytes.load(), help);
        let help = "Total bytes of gRPC messages sent to clients.";
        page.counter("etcd_network_client_grpc_sent_bytes_total", self.sent_bytes.load(), help);
    }

    /// Writes the number of completed RPCs by method and status code.
    fn write_handled(&self, page: &mut MetricsPage) {
        let is_excerpt = page.is_excerpt();
        let help = "Total number of completed RPCs, by status code.";
        let mut family = page.family(MetricKind::Counter, "grpc_server_handled_total", help);

        for (method, rpc) in self.exported() {
            let [name, service, grpc_type] = labels(method);
            for (code, count) in STATUS_NAMES.iter().zip(&rpc.handled) {
                // Nearly all series stay zero. An excerpt keeps one, so that the family is present.
                let is_required = *code == "OK" && name.1 == "Range";
                if is_excerpt && count.load() == 0 && !is_required {
                    continue;
                }
                let labels = [("grpc_code", *code), name, service, grpc_type];
                family.sample(&labels, count.load() as f64);
            }
        }
    }

    fn write_counter(
        &self,
        page: &mut MetricsPage,
        name: &'static str,
        help: &'static str,
        count: fn(&RpcCounters) -> &Counter,
    ) {
        let mut family = page.family(MetricKind::Counter, name, help);
        for (method, rpc) in self.exported() {
            family.sample(&labels(method), count(rpc).load() as f64);
        }
    }

    /// Returns the methods that have series, sorted by service and name as in etcd.
    fn exported(&self) -> impl Iterator<Item = (Rpc, &RpcCounters)> {
        let mut methods: Vec<Rpc> = Rpc::ALL.into_iter().filter(|it| it.has_metrics()).collect();
        methods.sort_unstable_by_key(|method| (method.service(), method.name()));
        methods.into_iter().map(|method| (method, &self.methods[method as usize]))
    }
}

fn labels(method: Rpc) -> [(&'static str, &'static str); 3] {
    let kind = match method.streaming() {
        Streaming::Unary => "unary",
        Streaming::Server => "server_stream",
        Streaming::Bidi => "bidi_stream",
    };
    [("grpc_method", method.name()), ("grpc_service", method.service()), ("grpc_type", kind)]
}

/// Tracks a unary call with a fully buffered request and response. Unlike `CallMetrics`, it holds
/// no `Arc`, because there may be hundreds of thousands of these calls per second.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct UnaryCallMetrics {
    method: Rpc,
    started_at: Option<Instant>,
}

impl Rpcs {
    /// Records the start of a unary call and the size of its request.
    pub fn begin(&self, method: Rpc, request_bytes: usize) -> UnaryCallMetrics {
        let rpc = &self.methods[method as usize];
        rpc.started.add(1);
        rpc.received.add(1);
        self.received_bytes.add(request_bytes as u64);
        UnaryCallMetrics { method, started_at: self.measures_handlers.then(Instant::now) }
    }

    /// Records the successful completion of a unary call and the size of its response.
    pub fn end(&self, call: UnaryCallMetrics, response_bytes: usize) {
        self.methods[call.method as usize].sent.add(1);
        self.sent_bytes.add(response_bytes as u64);
        self.fail(call, 0);
    }

    /// Records that a unary call completed with the gRPC status `code`, without counting a response
    /// message.
    pub fn fail(&self, call: UnaryCallMetrics, code: usize) {
        let rpc = &self.methods[call.method as usize];
        rpc.handled[if code < STATUS_NAMES.len() { code } else { UNKNOWN }].add(1);
        if let Some(started_at) = call.started_at {
            rpc.handling.observe(started_at.elapsed());
        }
    }
}

/// Tracks a call in flight. Dropping it without calling `end` counts the call as `Canceled`.
#[derive(Debug)]
pub struct CallMetrics {
    metrics: Arc<Metrics>,
    method: Rpc,
    started_at: Option<Instant>,
    is_finished: bool,
}

/// A handle for counting the messages that a client sends on a call.
#[derive(Clone, Debug)]
pub struct ReceivedCounter {
    metrics: Arc<Metrics>,
    method: Rpc,
}

impl CallMetrics {
    /// Counts the start of an RPC. Returns `None` if the method has no metrics.
    pub fn begin(metrics: &Arc<Metrics>, method: Rpc) -> Option<Self> {
        if !method.has_metrics() {
            return None;
        }
        metrics.rpcs.methods[method as usize].started.add(1);
        let started_at = metrics.rpcs.measures_handlers.then(Instant::now);
        Some(Self { metrics: Arc::clone(metrics), method, started_at, is_finished: false })
    }

    /// Converts a `UnaryCallMetrics` whose response turns out to be sent in several parts.
    pub fn from_unary(metrics: &Arc<Metrics>, call: UnaryCallMetrics) -> Self {
        let UnaryCallMetrics { method, started_at } = call;
        Self { metrics: Arc::clone(metrics), method, started_at, is_finished: false }
    }

    /// Returns whether the call is a streaming RPC.
    pub fn is_stream(&self) -> bool {
        self.method.streaming() != Streaming::Unary
    }

    /// Returns a handle for counting the client's messages.
    pub fn received(&self) -> ReceivedCounter {
        ReceivedCounter { metrics: Arc::clone(&self.metrics), method: self.method }
    }

    /// Counts messages sent to the client.
    pub fn sent(&self, messages: u64, bytes: u64) {
        self.metrics.rpcs.methods[self.method as usize].sent.add(messages);
        self.metrics.rpcs.sent_bytes.add(bytes);
    }

    /// Records the completion of the call, given the value of its `grpc-status` header. A missing
    /// or invalid value counts as `Unknown`.
    pub fn end(mut self, code: Option<&[u8]>) {
        let code = code.and_then(|code| std::str::from_utf8(code).ok()?.parse().ok());
        self.handled(code.filter(|code| *code < STATUS_NAMES.len()).unwrap_or(UNKNOWN));
    }

    fn handled(&mut self, code: usize) {
        if std::mem::replace(&mut self.is_finished, true) {
            return;
        }
        let rpc = &self.metrics.rpcs.methods[self.method as usize];
        rpc.handled[code].add(1);
        if let Some(started_at) = self.started_at {
            rpc.handling.observe(started_at.elapsed());
        }
    }
}

impl Drop for CallMetrics {
    fn drop(&mut self) {
        self.handled(CANCELED);
    }
}

impl ReceivedCounter {
    /// Counts one message of `bytes` received from the client.
    pub fn message(&self, bytes: usize) {
        self.metrics.rpcs.methods[self.method as usize].received.add(1);
        self.metrics.rpcs.received_bytes.add(bytes as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffered_and_streamed_calls_share_counters() {
        let metrics = Arc::new(Metrics::new(true));
        let method = Rpc::Put;
        let begin = || metrics.rpcs.begin(method, 7);
        metrics.rpcs.end(begin(), 9);
        metrics.rpcs.fail(begin(), 8);
        CallMetrics::from_unary(&metrics, begin()).end(Some(b"0"));
        assert_eq!(metrics.rpcs.codes(method), ["OK=2", "ResourceExhausted=1"]);
        let rpc = &metrics.rpcs.methods[method as usize];
        assert_eq!((rpc.started.load(), rpc.received.load(), rpc.sent.load()), (3, 3, 1));
        let bytes = [&metrics.rpcs.received_bytes, &metrics.rpcs.sent_bytes].map(Counter::load);
        assert_eq!(bytes, [21, 9]);
    }

    #[test]
    fn call_is_handled_once_and_dropped_call_is_canceled() {
        let metrics = Arc::new(Metrics::new(false));
        let begin = || CallMetrics::begin(&metrics, Rpc::Put).unwrap();
        begin().end(Some(b"0"));
        begin().end(Some(b"8"));
        begin().end(Some(b"99"));
        begin().end(None);
        drop(begin());
        let rpc = &metrics.rpcs.methods[Rpc::Put as usize];
        let handled: Vec<u64> = rpc.handled.iter().map(Counter::load).collect();
        assert_eq!(rpc.started.load(), 5);
        assert_eq!(handled, [1, 1, 2, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0]);
    }
}
