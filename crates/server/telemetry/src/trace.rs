//! Distributed tracing: exports a span for each RPC, and a child span for its request, to an
//! OpenTelemetry collector. Names and attributes match etcd 3.7.
//!
//! A client's `traceparent` header sets the parent trace and the sampling decision. Other RPCs are
//! sampled at the configured rate.
//!
//! In reading order: [`Tracing`], [`CallSpan`], `request` (request attributes).
//!
//! Invariants:
//! - Spans wait in the SDK's bounded queue and are dropped when it is full. No RPC waits for the
//!   collector.
//! - An RPC that is not sampled costs only an inspection of its headers.

mod request;
#[cfg(test)]
mod tests;

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{
    Span as _, SpanKind, Status, TraceContextExt as _, Tracer as _, TracerProvider as _,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, Span};

/// The denominator of the sampling rate.
const MILLION: f64 = 1_000_000.0;
/// Timeout for flushing the remaining spans at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// The instrumentation scope that etcd uses.
const SCOPE: &str = "go.etcd.io/etcd";

/// The tracing configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracingSettings {
    /// The host and port of the collector.
    pub address: String,
    /// The service name, shared by all members.
    pub service_name: String,
    /// The service instance ID of this member; omitted if empty.
    pub instance_id: String,
    /// The number of RPCs sampled per million, among those without a `traceparent` header.
    pub sampling_per_million: u32,
}

/// Creates spans and exports them.
#[derive(Clone)]
pub struct Tracing {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
}

impl fmt::Debug for Tracing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tracing")
    }
}

impl Tracing {
    /// Starts the span exporter. Call this within the tokio runtime that should own the collector
    /// connection.
    ///
    /// # Errors
    /// Fails if the address is invalid.
    pub fn start(settings: &TracingSettings) -> Result<Self, String> {
        let endpoint = format!("http://{}", settings.address);
        let exporter = SpanExporter::builder().with_tonic().with_endpoint(endpoint).build();
        let exporter = exporter.map_err(|error| error.to_string())?;
        Ok(Self::with(settings, exporter))
    }

    fn with(
        settings: &TracingSettings,
        exporter: impl opentelemetry_sdk::trace::SpanExporter + 'static,
    ) -> Self {
        let mut attributes = vec![KeyValue::new("service.name", settings.service_name.clone())];
        if !settings.instance_id.is_empty() {
            attributes.push(KeyValue::new("service.instance.id", settings.instance_id.clone()));
        }
        let root = match settings.sampling_per_million {
            0 => Sampler::AlwaysOff,
            share => Sampler::TraceIdRatioBased(f64::from(share) / MILLION),
        };
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(Resource::builder_empty().with_attributes(attributes).build())
            .with_sampler(Sampler::ParentBased(Box::new(root)))
            .build();
        let tracer = provider.tracer(SCOPE);
        Self { provider, tracer }
    }

    /// Starts the span of an RPC. Returns `None` if the RPC is not sampled.
    pub fn call(&self, path: &str, headers: &HeaderMap) -> Option<CallSpan> {
        let parent = TraceContextPropagator::new()
            .extract_with_context(&Context::new(), &HeaderExtractor(headers));
        let name = path.strip_prefix('/').unwrap_or(path).to_owned();
        let attributes =
            [KeyValue::new("rpc.method", name.clone()), KeyValue::new("rpc.system.name", "grpc")];
        let builder = self.tracer.span_builder(name);
        let builder = builder.with_kind(SpanKind::Server).with_attributes(attributes);
        let span = builder.start_with_context(&self.tracer, &parent);
        span.is_recording().then(|| {
            let context = parent.with_remote_span_context(span.span_context().clone());
            CallSpan { tracer: self.tracer.clone(), span, context }
        })
    }

    /// Flushes the remaining spans. Blocks briefly on the collector, so do not call this on an
    /// event loop.
    pub fn shut_down(&self) {
        // Ignore errors: the process is exiting.
        drop(self.provider.shutdown_with_timeout(SHUTDOWN_TIMEOUT));
    }
}

/// The span of an RPC. Dropping it finishes the span.
pub struct CallSpan {
    tracer: SdkTracer,
    span: Span,
    context: Context,
}

impl fmt::Debug for CallSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CallSpan")
    }
}

/// The span of a request within an RPC. Dropping it finishes the span.
#[derive(Debug)]
pub struct RequestSpan {
    _span: Span,
}

impl CallSpan {
    /// Starts a child span for a request to the method `path`, if etcd creates one for that method.
    pub fn request(&self, path: &str, message: &Bytes) -> Option<RequestSpan> {
        let (name, attributes) = request::describe(path, message)?;
        let builder = self.tracer.span_builder(name).with_attributes(attributes);
        Some(RequestSpan { _span: builder.start_with_context(&self.tracer, &self.context) })
    }

    /// Finishes the span with a gRPC status code and message.
    pub fn end(mut self, code: i32, message: &str) {
        let name = CODES.get(usize::try_from(code).unwrap_or(usize::MAX)).unwrap_or(&"UNKNOWN");
        self.span.set_attribute(KeyValue::new("rpc.response.status_code", *name));
        // Other codes are client errors, which do not mark the span as failed.
        if SERVER_ERRORS.contains(&code) {
            self.span.set_status(Status::error(message.to_owned()));
        }
    }
}

/// The gRPC status code names, indexed by code.
const CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];
/// The status codes that indicate a server error: unknown, deadline exceeded, unimplemented,
/// internal, unavailable and data loss.
const SERVER_ERRORS: [i32; 6] = [2, 4, 12, 13, 14, 15];

/// Exposes request headers to the trace context propagator.
struct HeaderExtractor<'a>(&'a HeaderMap);

impl Extractor for HeaderExtractor<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}
