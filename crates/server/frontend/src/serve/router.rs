//! Dispatches the requests of the client port to gRPC or plain HTTP handlers, for both HTTP
//! versions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Request, Response, StatusCode};
use hyper::body::Body as HttpBody;
use quoin_api::error::Error;
use quoin_api::status::status_response;
use quoin_api_v2::V2Service;
use quoin_config::Config;
use quoin_gocompat::quote;
use quoin_grpc::partial_requests::PartialRequestBudget;
use quoin_grpc::{Services, call, preflight};
use quoin_http_codec::KeepAliveTimes;
use quoin_runtime::NodeHandle;
#[cfg(feature = "telemetry")]
use quoin_telemetry::trace::Tracing;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;

use super::gate::{self, ReadinessGate};
use super::limits::RpcLimiter;
#[cfg(feature = "telemetry")]
use super::traced;
use crate::clock::request_timeout;
use crate::exporter::Exporter;
use crate::gateway::{self, GatewayFuture, GrpcBackend};
use crate::http as endpoints;
use crate::tls::ListenerTraffic;

/// How far a gRPC message may exceed the maximum request size, as in etcd.
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// The default minimum interval between client pings, as in grpc-go.
const PING_TIME_MIN_DEFAULT: Duration = Duration::from_mins(5);

/// The handlers, limits and settings used to serve a client connection.
#[derive(Clone)]
pub struct Router {
    pub(super) services: Arc<Services>,
    pub(super) exporter: Arc<Exporter>,
    pub(super) v2: Arc<V2Service>,
    pub(super) member: Arc<NodeHandle>,
    pub(super) config: Arc<Config>,
    pub(super) message_bytes: usize,
    pub(super) streams_max: u32,
    pub(super) keep_alive: KeepAliveTimes,
    pub(super) partial_requests: Arc<PartialRequestBudget>,
    pub(super) rpc_limiter: Arc<RpcLimiter>,
    pub(super) traffic: ListenerTraffic,
    /// Limits the number of concurrent JSON gateway calls.
    pub(super) gateway_permits: Arc<Semaphore>,
    /// Creates RPC spans; `None` if distributed tracing is disabled.
    #[cfg(feature = "telemetry")]
    pub(super) tracing: Option<Arc<Tracing>>,
    pub(super) gate: Arc<ReadinessGate>,
}

impl Router {
    /// Creates a router whose readiness gate is closed.
    pub fn new(
        services: Services,
        exporter: Exporter,
        v2: Arc<V2Service>,
        config: &Config,
    ) -> Self {
        let bytes = services.member.limits.request_bytes + MESSAGE_OVERHEAD_BYTES;
        let partial_requests = Arc::new(PartialRequestBudget::new(bytes));
        exporter.client_port_sources.register_watches(&services.watch);
        exporter.client_port_sources.register_partial_requests(&partial_requests);
        let rpc_limiter = Arc::new(RpcLimiter::new(&services.member.metrics, &services.config));
        let streams_max = config.max_concurrent_streams.min(config.max_client_rpcs);

        Self {
            exporter: Arc::new(exporter),
            v2,
            member: Arc::clone(&services.member),
            config: Arc::clone(&services.config),
            services: Arc::new(services),
            message_bytes: bytes,
            streams_max,
            keep_alive: keep_alive_times(config),
            partial_requests,
            rpc_limiter,
            traffic: ListenerTraffic::All,
            gateway_permits: Arc::new(Semaphore::new(streams_max as usize)),
            #[cfg(feature = "telemetry")]
            tracing: None,
            gate: Arc::default(),
        }
    }

    /// Sets the exporter of RPC spans.
    #[cfg(feature = "telemetry")]
    #[must_use]
    pub fn with_tracing(self, tracing: Option<Arc<Tracing>>) -> Self {
        Self { tracing, ..self }
    }

    /// Returns the gate that holds requests until the member is ready.
    pub fn gate(&self) -> &ReadinessGate {
        &self.gate
    }

    /// Returns true once requests need not wait at the gate.
    pub(super) fn is_ready(&self) -> bool {
        self.gate.is_open()
    }

    /// Returns true if the member is ready, and has not withdrawn from service.
    pub(super) fn is_serving(&self) -> bool {
        self.is_ready() && !self.member.is_withdrawn()
    }

    /// Returns true if a request must wait until the member is ready.
    ///
    /// Status requests pass only while there is no leader, so that operators can diagnose that.
    /// Otherwise the member is about to be ready.
    fn must_wait<B>(&self, request: &Request<B>) -> bool {
        if self.is_ready() {
            return false;
        }

        let path = request.uri().path();
        // The console's own routes read no state.
        #[cfg(feature = "console")]
        if self.config.enable_console && quoin_console::owns(path.as_bytes()) {
            return false;
        }
        self.member.leader() != 0 || !gate::is_status(path)
    }

    /// Returns a router for one network thread, with its own watch shard.
    pub(super) fn for_thread(&self) -> Self {
        let watch = self.services.watch.add_sibling(&self.config);
        let services = Arc::new(Services { watch, ..Services::clone(&self.services) });
        Self { services, ..self.clone() }
    }
}

impl Router {
    /// Dispatches a gRPC or plain HTTP request.
    pub(super) fn dispatch<B>(self: &Arc<Self>, request: Request<B>) -> GatewayFuture
    where
        B: HttpBody<Data = Bytes> + Send + Sync + Unpin + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>> + std::fmt::Display,
    {
        if call::is_grpc(&request) && self.traffic != ListenerTraffic::Http {
            return self.serve_grpc(request);
        }

        if self.must_wait(&request) {
            if self.member.is_withdrawn() {
                let rejection = gateway::error_response(&preflight::withdrawn());
                return Box::pin(async move { rejection });
            }
            if self.member.leader() == 0 && gate::fails_without_leader(request.headers()) {
                let rejection = gateway::error_response(&Error::NoLeader.into());
                return Box::pin(async move { rejection });
            }

            let router = Arc::clone(self);
            return Box::pin(async move {
                // Bound the wait, so that a write does not run long after its client has
                // disconnected.
                let is_probe = request.uri().path().starts_with("/readyz");
                let limit = if is_probe { Duration::ZERO } else { request_timeout(&router.config) };
                match tokio::time::timeout(limit, router.gate.wait()).await {
                    Ok(()) => router.dispatch(request).await,
                    Err(_) => {
                        endpoints::plain_error(StatusCode::SERVICE_UNAVAILABLE).map(Body::new)
                    }
                }
            });
        }

        if self.traffic == ListenerTraffic::Grpc {
            let rejection = reject_content_type(request.headers());
            return Box::pin(async move { rejection });
        }

        // Each thread has its own router, so this reference count is not contended.
        let router = Arc::clone(self);
        Box::pin(async move {
            endpoints::handle(&router.exporter, &router.services, &router.v2, &router, request)
                .await
        })
    }

    /// Serves a gRPC request once the member is ready, inside a span if the request is sampled.
    fn serve_grpc<B>(self: &Arc<Self>, request: Request<B>) -> GatewayFuture
    where
        B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        if self.must_wait(&request) {
            if self.member.is_withdrawn() {
                return Box::pin(async { status_response(preflight::withdrawn()) });
            }
            if preflight::requires_leader(request.headers()) && self.member.leader() == 0 {
                return Box::pin(async { status_response(Error::NoLeader.into()) });
            }

            let router = Arc::clone(self);
            return Box::pin(async move {
                router.gate.wait().await;
                router.serve_grpc(request).await
            });
        }

        #[cfg(feature = "telemetry")]
        if let Some(tracing) = &self.tracing
            && let Some(spans) = traced::start_span(tracing, &request)
        {
            let request = traced::wrap_request(request, &spans);
            let dispatch = call::serve(&self.services, request, self.message_bytes);
            return Box::pin(async move { traced::wrap_response(dispatch.await, spans) });
        }
        call::serve(&self.services, request, self.message_bytes)
    }
}

/// Builds the response that rejects a non-gRPC request on a gRPC-only listener.
fn reject_content_type(headers: &HeaderMap) -> Response<Body> {
    let given = headers.get(CONTENT_TYPE).map_or(&[][..], |value| value.as_bytes());
    let text = format!("invalid gRPC request content-type {}", quote(given));
    let mut rejection = status_response(Status::invalid_argument(text));
    *rejection.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    rejection
}

impl GrpcBackend for Router {
    fn call(self: &Arc<Self>, request: Request<Body>) -> GatewayFuture {
        self.serve_grpc(request)
    }

    fn message_bytes_max(&self) -> usize {
        self.message_bytes
    }

    /// Returns the semaphore that limits concurrent JSON gateway calls.
    fn permits(&self) -> &Arc<Semaphore> {
        &self.gateway_permits
    }
}

/// Converts the `--grpc-keepalive-*` settings. A zero interval or timeout disables server pings.
fn keep_alive_times(config: &Config) -> KeepAliveTimes {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let interval = config.grpc_keepalive_interval.std();
    let timeout = config.grpc_keepalive_timeout.std();
    let sends_pings = !interval.is_zero() && !timeout.is_zero();
    let min_time = config.grpc_keepalive_min_time.std();
    let min_time = if min_time.is_zero() { PING_TIME_MIN_DEFAULT } else { min_time };

    KeepAliveTimes {
        interval_ms: if sends_pings { Some(millis(interval)) } else { None },
        timeout_ms: millis(timeout),
        min_time_ms: millis(min_time),
    }
}
