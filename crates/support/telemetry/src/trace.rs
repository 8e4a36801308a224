//! Distributed tracing: a span for each call of gRPC and one for the request in it, with the names
//! and attributes of etcd 3.7, sent to an OpenTelemetry collector.
//!
//! Who calls may say that the call belongs to a trace (`traceparent`), and whether that is
//! recorded. Of other calls a share is.
//!
//! In reading order: [`Tracing`], [`CallSpan`], `request` (what is said of a request).
//!
//! Invariants:
//! - Spans wait in a queue of the library that is bounded. Those beyond it are lost, and nothing
//!   waits for the collector.
//! - A call that is not recorded costs a look at its head.
//!
//! Not here: where calls are, and whether there is tracing at all.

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

/// What a sampling rate is a share of.
const MILLION: f64 = 1_000_000.0;
/// How long the last spans may take at the end.
const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(2);
/// The name under which etcd's spans come.
const SCOPE: &str = "go.etcd.io/etcd";

/// Where spans go, and which.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The host and port of the collector.
    pub address: String,
    /// The name of the service, the same for all members.
    pub service_name: String,
    /// The name of this member; empty for none.
    pub instance_id: String,
    /// How many calls of a million are recorded, of those whose clients say nothing.
    pub sampling_per_million: u32,
}

/// Makes spans and sends them.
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
    /// Begins to send spans. Call it within the tokio runtime that is to hold the connection.
    ///
    /// # Errors
    /// If the address is none.
    pub fn begin(settings: &Settings) -> Result<Self, String> {
        let endpoint = format!("http://{}", settings.address);
        let exporter = SpanExporter::builder().with_tonic().with_endpoint(endpoint).build();
        let exporter = exporter.map_err(|error| error.to_string())?;
        Ok(Self::with(settings, exporter))
    }

    fn with(
        settings: &Settings,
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

    /// Begins the span of a call; none if it is not recorded.
    pub fn call(&self, path: &str, headers: &HeaderMap) -> Option<CallSpan> {
        let parent =
            TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(headers));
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

    /// Sends the last spans. It waits for the collector a little, so nothing else may wait for it.
    pub fn shut_down(&self) {
        // Nobody is left to tell who could do something about it.
        drop(self.provider.shutdown_with_timeout(SHUTDOWN_TIME_MAX));
    }
}

/// The span of a call. It ends when it is dropped.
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

/// The span of a request within a call. It ends when it is dropped.
#[derive(Debug)]
pub struct RequestSpan {
    _span: Span,
}

impl CallSpan {
    /// Begins the span of the request of a call of this method, if etcd has one for it.
    pub fn request(&self, path: &str, message: &Bytes) -> Option<RequestSpan> {
        let (name, attributes) = request::describe(path, message)?;
        let builder = self.tracer.span_builder(name).with_attributes(attributes);
        Some(RequestSpan { _span: builder.start_with_context(&self.tracer, &self.context) })
    }

    /// Ends the call with a code of gRPC and its text.
    pub fn end(mut self, code: i32, message: &str) {
        let name = CODES.get(usize::try_from(code).unwrap_or(usize::MAX)).unwrap_or(&"UNKNOWN");
        self.span.set_attribute(KeyValue::new("rpc.response.status_code", *name));
        // Others are the client's own doing.
        if SERVER_ERRORS.contains(&code) {
            self.span.set_status(Status::error(message.to_owned()));
        }
    }
}

/// The names of gRPC's codes in their order.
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
/// The codes with which a server has failed: unknown, deadline exceeded, unimplemented, internal,
/// unavailable, data loss.
const SERVER_ERRORS: [i32; 6] = [2, 4, 12, 13, 14, 15];

/// The head of a call, as the library looks at it.
struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}
