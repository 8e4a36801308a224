//! The proxy's HTTP endpoints: metrics and health, for both the proxy and the cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_client::{Client, Error, Tls, v2};
use quoin_log as log;
use quoin_metrics::CONTENT_TYPE as METRICS_TYPE;
use serde::Serialize;
use tokio::time::timeout;

use crate::grpc::proxy::GrpcProxy;

/// Timeout of the health check's read. This and the watch timeout match etcd.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The key that the health check reads and watches, as in etcd.
const KEY: &[u8] = b"a";
/// Timeout for connecting to a server to fetch its metrics.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The path prefix of the profiling endpoints.
const PROFILES: &str = "/debug/pprof/";

/// The state behind the HTTP endpoints.
#[derive(Debug)]
pub(crate) struct HttpEndpoints {
    pub(crate) proxy: Arc<GrpcProxy>,
    pub(crate) endpoints: Vec<String>,
    pub(crate) tls: Tls,
    /// A client connected to this proxy's advertised address, for `/proxy/health`.
    pub(crate) self_client: Option<Client>,
    /// Whether `--enable-pprof` is set.
    pub(crate) has_profiles: bool,
}

#[derive(Serialize)]
struct ProxyHealth {
    health: &'static str,
    reason: String,
}

type HttpResponse = Response<Full<Bytes>>;

impl HttpEndpoints {
    /// Handles a non-gRPC request. `is_secure` is true if the request arrived over TLS.
    pub(crate) async fn handle<B>(&self, request: &Request<B>, is_secure: bool) -> HttpResponse {
        let method = request.method();
        match request.uri().path() {
            "/metrics" => self.cluster_metrics(is_secure).await,
            "/proxy/metrics" => metrics(self.proxy.page().into()),
            path if self.has_profiles && path.starts_with(PROFILES) => {
                profile(path[PROFILES.len()..].to_owned(), request.uri().query()).await
            }
            "/health" => health(method, check(&self.proxy.upstream.client()).await),
            "/proxy/health" => health(method, self.check_itself().await),
            _ => text(StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
        }
    }

    /// Returns the metrics of the first endpoint that responds.
    async fn cluster_metrics(&self, is_secure: bool) -> HttpResponse {
        for endpoint in &self.endpoints {
            let scheme = match (endpoint.contains("://"), is_secure) {
                (true, _) => "",
                (false, true) => "https://",
                (false, false) => "http://",
            };
            let url = format!("{scheme}{endpoint}/metrics");
            if let Ok(page) = v2::fetch(&url, &self.tls, DIAL_TIMEOUT).await {
                return metrics(page.into());
            }
        }
        text(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error\n".to_owned())
    }

    async fn check_itself(&self) -> Result<(), String> {
        let client = self.self_client.as_ref().ok_or("no connection to proxy")?;
        check(client).await?;
        let request =
            pb::WatchCreateRequest { key: KEY.into(), ..pb::WatchCreateRequest::default() };
        let watch = async {
            let watcher = client.watcher();
            let mut watch = watcher.watch(request).await;
            // The progress response proves that the watch is established.
            watcher.request_progress().await;
            watch.next().await
        };
        match timeout(WATCH_TIMEOUT, watch).await {
            Ok(_) => Ok(()),
            Err(_) => Err("WATCH TIMEOUT".to_owned()),
        }
    }
}

/// Checks health with a read. Permission denied counts as healthy, since the server responded.
async fn check(client: &Client) -> Result<(), String> {
    let request = pb::RangeRequest { key: KEY.into(), ..pb::RangeRequest::default() };
    let reason = match timeout(READ_TIMEOUT, client.range(request)).await {
        Ok(Ok(_) | Err(Error::Server(EtcdError::PermissionDenied))) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => EtcdError::ContextDeadlineExceeded.message().to_owned(),
    };
    Err(format!("GET ERROR:{reason}"))
}

fn health(method: &Method, checked: Result<(), String>) -> HttpResponse {
    if method != Method::GET {
        let mut page = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned());
        page.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
        return page;
    }
    let (status, health, reason) = match checked {
        Ok(()) => (StatusCode::OK, "true", String::new()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, "false", reason),
    };
    let body = serde_json::to_string(&ProxyHealth { health, reason });
    let mut body = body.expect("strings serialize to JSON");
    if status != StatusCode::OK {
        log::warn!("/health error", "output" => body.clone(), "status-code" => 503);
        body.push('\n');
    }
    text(status, body)
}

async fn profile(name: String, query: Option<&str>) -> HttpResponse {
    let query = query.unwrap_or_default().to_owned();
    let made =
        tokio::task::spawn_blocking(move || quoin_telemetry::profile::page(&name, &query)).await;
    let Ok(made) = made else {
        let reason = "Internal server error\n".to_owned();
        return text(StatusCode::INTERNAL_SERVER_ERROR, reason);
    };
    let mut page = Response::new(Full::new(made.body.into()));
    *page.status_mut() = StatusCode::from_u16(made.status).unwrap_or(StatusCode::OK);
    page.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(made.content_type));
    page
}

fn metrics(page: Bytes) -> HttpResponse {
    let mut page = Response::new(Full::new(page));
    page.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(METRICS_TYPE));
    page
}

fn text(status: StatusCode, body: String) -> HttpResponse {
    let mut page = Response::new(Full::new(body.into()));
    *page.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    page.headers_mut().insert(CONTENT_TYPE, plain);
    page
}
