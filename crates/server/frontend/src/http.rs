//! Routes the non-gRPC requests of the client port, and applies the host and origin checks to them.
//!
//! This module serves `/version`, `/health`, `/livez`, `/readyz`, `/metrics`, `/metrics/recent` and
//! `/debug/vars`. The metrics listeners serve the same endpoints except the first and the last.
//!
//! See `v2` for `/v2/...` and `gateway` for `/v3/...`.

pub(crate) mod checks;
mod listen;
mod log_level;
#[cfg(feature = "telemetry")]
mod profiles;
mod responses;
mod v2_guards;
mod vars;

pub use listen::MetricsServer;

use std::io::Write as _;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, HOST, HeaderValue, ORIGIN};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use http_body_util::Full;
use quoin_api::etcdserverpb::AlarmType;
use quoin_cluster::versions;
use quoin_cluster::witness::{WitnessState, WitnessStatus};
use quoin_config::{Config, version};
use quoin_gocompat::split_host_port;
use quoin_grpc::partial_requests::{ChargedBody, ConnectionBudget};
use quoin_grpc::{Caller, Services};
use quoin_log as log;
use quoin_metrics::CONTENT_TYPE as METRICS_TYPE;
use quoin_peer::QUOIN_VERSION;
use quoin_runtime::NodeHandle;
use serde::Serialize;
use tokio::sync::Semaphore;
use tonic::body::Body;

use self::checks::parameters;
use self::responses::{failure, json, method_not_allowed, text};
use self::v2_guards::V2Guards;
use crate::exporter::Exporter;
use crate::gateway::{self, GrpcBackend};
use quoin_api_v2::{self as v2, FastPathResponse, V2Service};

/// The JSON body of a `/health` response.
#[derive(Serialize)]
struct HealthBody {
    health: String,
    reason: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    witness: Option<WitnessHealth>,
}

/// The witness's part of a `/health` response. It omits the URL and the error, because the endpoint
/// needs no login.
#[derive(Serialize)]
struct WitnessHealth {
    state: &'static str,
    /// Whether new writes are on only half of the voters.
    reduced_redundancy: bool,
}

/// Serves a non-gRPC request. Like etcd's router, it redirects a path that is not normalized.
pub(crate) async fn handle<B, C>(
    exporter: &Arc<Exporter>,
    services: &Services,
    v2: &Arc<V2Service>,
    backend: &Arc<C>,
    request: Request<B>,
) -> Response<Body>
where
    B: hyper::body::Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    C: GrpcBackend,
{
    let config = &exporter.config;
    if let Some(rejection) = reject_cross_site(exporter, &request) {
        return rejection.map(Body::new);
    }

    let origin = request.headers().get(ORIGIN).cloned();
    let Some(path) = v2::decode_path(request.uri().path()) else { return v2::bad_request() };
    let path = without_beta(path);
    if path.starts_with(b"/v3/")
        && let Some(rejection) = reject_common_name(exporter, request.extensions().get())
    {
        return rejection.map(Body::new);
    }

    let method = request.method();
    let mut response = if *method == Method::OPTIONS {
        // `OPTIONS *` refers to the whole server, so it gets no CORS headers.
        if path == b"*" {
            return v2::options();
        }
        v2::options()
    } else if path == b"*" {
        v2::no_path()
    } else if *method != Method::CONNECT
        && let Some(location) = location(config, &path, request.uri().query())
    {
        // v2 paths use etcd 3.4's redirect status, and all others use etcd 3.7's.
        let is_v2 = path.starts_with(b"/v2/");
        let status =
            if is_v2 { StatusCode::MOVED_PERMANENTLY } else { StatusCode::TEMPORARY_REDIRECT };
        v2::redirect(status, request.method(), &location)
    } else if config.enable_grpc_gateway && path.starts_with(b"/v3/") {
        gateway::handle(&path, request, backend).await
    } else {
        let connection = request.extensions().get::<Arc<ConnectionBudget>>().cloned();
        let request = request.map(|body| ChargedBody::new(body, connection.as_ref()));
        match path.as_slice() {
            b"/version" => version(&exporter.member, request.method()).map(Body::new),
            #[cfg(feature = "telemetry")]
            path if path.starts_with(profiles::PREFIX) && profiles::is_enabled(config) => {
                let name = String::from_utf8_lossy(&path[profiles::PREFIX.len()..]).into_owned();
                let query = request.uri().query().unwrap_or_default().to_owned();
                profiles::handle(name, query).await.map(Body::new)
            }
            #[cfg(feature = "console")]
            path if config.enable_console && quoin_console::owns(path) => {
                let writable = config.console_writable;
                let settings = quoin_console::ConsoleSettings { writable, ..Default::default() };
                quoin_console::handle(&settings, request).await
            }
            b"/config/local/log" => log_level::handle(services, request).await.map(Body::new),
            b"/debug/vars" => vars::handle(&exporter.member, request.method()).map(Body::new),
            b"/health" | b"/metrics" | b"/metrics/recent" => {
                handle_metrics(Arc::clone(exporter), request).await.map(Body::new)
            }
            _ => match checks::handle(exporter, request.method(), request.uri()).await {
                Some(result) => result.map(Body::new),
                None => {
                    let caller = &request.extensions().get::<Caller>().cloned().unwrap_or_default();
                    v2.handle(&V2Guards { services, caller }, &path, caller.remote, request).await
                }
            },
        }
    };

    v2::allow_origins(config, origin.as_ref(), response.headers_mut());
    response
}

/// Returns the redirect target for a path that is not canonical.
fn location(config: &Config, path: &[u8], query: Option<&str>) -> Option<String> {
    #[cfg(feature = "telemetry")]
    if path == b"/debug/pprof" && profiles::is_enabled(config) {
        return Some("/debug/pprof/".to_owned());
    }
    if config.enable_grpc_gateway && path == b"/v3" {
        return Some(query.map_or("/v3/".to_owned(), |query| format!("/v3/?{query}")));
    }
    v2::clean_location(path, query)
}

/// Rewrites etcd 3.3's `/v3beta/` path prefix to `/v3/`.
pub(crate) fn without_beta(path: Vec<u8>) -> Vec<u8> {
    match path.strip_prefix(b"/v3beta/") {
        Some(rest) => [b"/v3/", rest].concat(),
        None => path,
    }
}

/// Serves a fully received v2 key request without the general router; see [`FastPathResponse`].
/// Returns `None`, with no side effects, if the request does not qualify.
pub(crate) async fn try_v2_fast_path(
    v2: &V2Service,
    services: &Services,
    caller: &Caller,
    method: &Method,
    target: &Uri,
    headers: &HeaderMap,
    body: &[u8],
) -> Option<FastPathResponse> {
    let config = &services.config;
    // The fast path has fixed CORS headers or none, and leaves rejections to the general path.
    let has_fixed_headers = config.cors.allows_all() || !headers.contains_key(ORIGIN);
    let is_eligible = has_fixed_headers && config.host_whitelist.allows(host(target, headers));
    if !is_eligible {
        return None;
    }

    let guards = V2Guards { services, caller };
    let mut result =
        v2.try_fast_path(&guards, caller.remote, method, target, headers, body).await?;
    if let FastPathResponse::Response(response) = &mut result {
        v2::allow_origins(config, None, response.headers_mut());
    }
    Some(result)
}

/// Serves the metrics and health endpoints, for a metrics listener or the client port.
pub(crate) async fn handle_metrics<B>(
    exporter: Arc<Exporter>,
    request: Request<B>,
) -> Response<Full<Bytes>> {
    match request.uri().path() {
        "/health" => {
            let query = request.uri().query().unwrap_or_default().to_owned();
            health(&exporter, request.method(), &query).await
        }
        // Any HTTP method gets the page, as in etcd.
        "/metrics" => {
            let accepts_gzip = accepts_gzip(request.headers());
            metrics(move || exporter.page(), METRICS_TYPE, accepts_gzip).await
        }
        "/metrics/recent" if request.method() != Method::GET => method_not_allowed(),
        "/metrics/recent" => {
            let accepts_gzip = accepts_gzip(request.headers());
            metrics(move || exporter.recent.json(), "application/json", accepts_gzip).await
        }
        _ => {
            let result = checks::handle(&exporter, request.method(), request.uri()).await;
            result.unwrap_or_else(|| failure(StatusCode::NOT_FOUND, "404 page not found\n"))
        }
    }
}

/// Returns the host and port that the client addressed.
fn authority<'a>(target: &'a Uri, headers: &'a HeaderMap) -> &'a str {
    // HTTP/2 carries the authority in the URI instead of a `Host` header.
    let authority = target.authority().map(|authority| authority.as_str());
    let header = || headers.get(HOST).and_then(|host| host.to_str().ok());
    authority.or_else(header).unwrap_or_default()
}

/// Returns the host that the client addressed, without the port.
fn host<'a>(target: &'a Uri, headers: &'a HeaderMap) -> &'a str {
    let whole = authority(target, headers);
    split_host_port(whole).map_or(whole, |(host, _)| host)
}

/// Builds an error response whose body is the status code's reason phrase.
pub(crate) fn plain_error(status: StatusCode) -> Response<Full<Bytes>> {
    failure(status, &format!("{}\n", status.canonical_reason().unwrap_or_default()))
}

/// Returns the rejection of a request that a browser may have sent on behalf of another site, or
/// `None` to proceed. A safe method changes nothing, so only its host is checked.
fn reject_cross_site<B>(
    exporter: &Exporter,
    request: &Request<B>,
) -> Option<Response<Full<Bytes>>> {
    let target = request.uri();
    let headers = request.headers();
    let rejection = reject_host(exporter, target, headers);
    if request.method().is_safe() {
        return rejection;
    }
    rejection.or_else(|| reject_origin(&exporter.config, target, headers))
}

/// Rejects a request whose host is not in `--host-whitelist`. This prevents DNS rebinding, in which
/// another site resolves its own name to this member's address.
pub(crate) fn reject_host(
    exporter: &Exporter,
    target: &Uri,
    headers: &HeaderMap,
) -> Option<Response<Full<Bytes>>> {
    let host = host(target, headers);
    if !exporter.checks_host || exporter.config.host_whitelist.allows(host) {
        return None;
    }

    let host = host.to_owned();
    let body = format!("etcd: the Host {host:?} of this request is not in --host-whitelist\n");
    log::warn!("rejecting HTTP request to prevent DNS rebinding attacks", "host" => host);
    Some(failure(StatusCode::MISDIRECTED_REQUEST, &body))
}

/// Rejects a request whose origin is not allowed by `--cors`. Browsers post forms and open
/// WebSockets without a preflight request, so hiding the response is not enough.
pub(crate) fn reject_origin(
    config: &Config,
    target: &Uri,
    headers: &HeaderMap,
) -> Option<Response<Full<Bytes>>> {
    let origin = headers.get(ORIGIN)?.to_str().unwrap_or_default();
    // Behind a proxy that rewrites the host, only `Sec-Fetch-Site` identifies a same-origin
    // request.
    let is_same_origin =
        origin.split_once("://").is_some_and(|(_, it)| it == authority(target, headers))
            || headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin");
    let is_own_page = is_same_origin && !may_be_rebound(config, origin, host(target, headers));
    if is_own_page || config.cors.allows_all() || config.cors.0.contains(origin) {
        return None;
    }

    let body = format!("etcd: the Origin {origin:?} of this request is not in --cors\n");
    Some(failure(StatusCode::FORBIDDEN, &body))
}

/// Returns whether a page may have this member's origin only because its site has pointed its own
/// name at this address. TLS prevents that, and so does a name that the configuration has.
fn may_be_rebound(config: &Config, origin: &str, host: &str) -> bool {
    let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let is_advertised = config.advertise_client_urls.iter().any(|url| url.host() == host);
    let is_known = host == "localhost" || is_advertised || config.host_whitelist.0.contains(host);
    !(origin.starts_with("https://") || is_address || is_known)
}

/// Rejects a gateway request with a client certificate that has a common name, while authentication
/// is enabled. The client expects to act as that user, but the gateway would treat it as anonymous.
pub(crate) fn reject_common_name(
    exporter: &Exporter,
    caller: Option<&Caller>,
) -> Option<Response<Full<Bytes>>> {
    const MESSAGE: &str = "CommonName of client sending a request against gateway will be ignored \
                           and not used as expected\n";
    let is_named = caller?.common_name.as_ref().is_some_and(|name| !name.is_empty());
    let is_rejected = exporter.config.enable_grpc_gateway
        && is_named
        && exporter.member.peek().auth().is_enabled();
    if is_rejected { Some(failure(StatusCode::BAD_REQUEST, MESSAGE)) } else { None }
}

/// Returns whether the client accepts a gzip-compressed response.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let values = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|coding| {
        let (name, quality) = coding.split_once(';').unwrap_or((coding, ""));
        let is_rejected = matches!(quality.trim(), "q=0" | "q=0.0" | "q=0.00" | "q=0.000");
        name.trim().eq_ignore_ascii_case("gzip") && !is_rejected
    })
}

/// Follows etcd's reason in the response of `/health`.
const DISK_STALLED: &str = "this member's disk has stalled";

/// The maximum number of metrics pages rendered concurrently in this process.
const CONCURRENT_SCRAPES_MAX: usize = 2;

static SCRAPES: Semaphore = Semaphore::const_new(CONCURRENT_SCRAPES_MAX);

/// Serves a page of metrics, which `render` builds on a blocking thread.
async fn metrics(
    render: impl FnOnce() -> String + Send + 'static,
    content_type: &'static str,
    accepts_gzip: bool,
) -> Response<Full<Bytes>> {
    // Limit concurrency, because each scrape occupies a blocking thread.
    let permit = SCRAPES.acquire().await;
    let page = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let page = render().into_bytes();
        if accepts_gzip { gzip(&page) } else { Ok(page) }
    });
    let page = match page.await {
        Ok(Ok(page)) => page,
        Ok(Err(error)) => return failure(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n")),
        Err(error) => return failure(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n")),
    };

    let mut response = Response::new(Full::new(Bytes::from(page)));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    if accepts_gzip {
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    response
}

fn gzip(page: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(page)?;
    encoder.finish()
}

/// Serves `/version`. The body has the emulated etcd version, and a header has quoin's own.
fn version(member: &NodeHandle, method: &Method) -> Response<Full<Bytes>> {
    if method != Method::GET {
        return method_not_allowed();
    }

    let mut response = json(StatusCode::OK, versions(member));
    let version = HeaderValue::from_static(version::QUOIN_VERSION);
    response.headers_mut().insert(QUOIN_VERSION, version);
    response
}

async fn health(exporter: &Exporter, method: &Method, query: &str) -> Response<Full<Bytes>> {
    let member = &exporter.member;
    if method != Method::GET {
        log::warn!("/health error", "status-code" => 405);
        return method_not_allowed();
    }

    let serializable = parameters(query, "serializable").first().is_some_and(|it| it == "true");
    let reason = unhealthy(exporter, &parameters(query, "exclude"), serializable).await;
    let witness = if serializable {
        exporter.witness.status()
    } else {
        exporter.health.witness_status().await
    };
    let body = health_body(reason.clone(), witness);

    // etcd sends this JSON as plain text.
    if reason.is_empty() {
        member.metrics.http.healthy.add(1);
        return text(StatusCode::OK, &body);
    }
    member.metrics.http.unhealthy.add(1);
    log::warn!("/health error", "output" => body.clone(), "status-code" => 503);
    failure(StatusCode::SERVICE_UNAVAILABLE, &format!("{body}\n"))
}

/// Encodes the `/health` response. An empty `reason` means healthy. Redundancy is reduced while a
/// half has a grant (see `docs/internals/witness.md`).
fn health_body(reason: String, witness: Option<WitnessStatus>) -> String {
    let health = if reason.is_empty() { "true" } else { "false" }.to_owned();
    let witness = witness.map(|status| WitnessHealth {
        state: match status.state {
            WitnessState::Unused => "unused",
            WitnessState::Pending => "pending",
            WitnessState::Ready => "ready",
            WitnessState::Unreachable => "unreachable",
        },
        reduced_redundancy: !status.excluded.is_empty(),
    });
    serde_json::to_string(&HealthBody { health, reason, witness })
        .expect("strings always serialize")
}

/// Returns the reason that this member is unhealthy, or an empty string if it is healthy.
///
/// `excluded` names the alarms to ignore. With `serializable`, a local read is enough.
async fn unhealthy(exporter: &Exporter, excluded: &[String], serializable: bool) -> String {
    let member = &exporter.member;
    for alarm in member.alarms() {
        let (name, reason) = match alarm.alarm() {
            AlarmType::Nospace => ("NOSPACE", "ALARM NOSPACE"),
            AlarmType::Corrupt => ("CORRUPT", "ALARM CORRUPT"),
            AlarmType::None => ("NONE", "ALARM UNKNOWN"),
        };
        if !excluded.iter().any(|alarm| alarm == name) {
            return reason.to_owned();
        }
    }

    if serializable {
        let read = checks::serializable_read(member);
        return read.err().map(|error| format!("RANGE ERROR:{error}")).unwrap_or_default();
    }
    if member.leader() == 0 {
        return "RAFT NO LEADER".to_owned();
    }
    if let Err(error) = checks::linearizable_read(member).await {
        return format!("RANGE ERROR:{error}");
    }

    let disk = exporter.health.confirm_disk().await;
    disk.err().map(|error| format!("RANGE ERROR:{error}; {DISK_STALLED}")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_mentions_only_a_configured_witness() {
        assert_eq!(health_body(String::new(), None), r#"{"health":"true","reason":""}"#);
        let (url, error) = ("s3://b".to_owned(), "refused".to_owned());
        let status = WitnessStatus {
            url,
            state: WitnessState::Unreachable,
            excluded: vec![2],
            error,
            is_tombstone_pending: false,
        };
        let witness = r#"{"state":"unreachable","reduced_redundancy":true}"#;
        assert_eq!(
            health_body(String::new(), Some(status)),
            format!(r#"{{"health":"true","reason":"","witness":{witness}}}"#)
        );
    }

    #[test]
    fn accept_encoding_selects_gzip() {
        let takes = |value: &'static str| {
            accepts_gzip(&HeaderMap::from_iter([(
                ACCEPT_ENCODING,
                HeaderValue::from_static(value),
            )]))
        };
        assert!(takes("gzip") && takes("deflate, GZIP;q=0.5") && takes("br,gzip"));
        assert!(!takes("gzip;q=0") && !takes("identity") && !takes("x-gzip") && !takes(""));
        assert!(!accepts_gzip(&HeaderMap::new()));
    }

    #[test]
    fn host_excludes_the_port() {
        let host_of = |value: &'static str| {
            let request = Request::get("/").header(HOST, value).body(()).expect("a request");
            host(request.uri(), request.headers()).to_owned()
        };
        for (value, expected) in [
            ("h", "h"),
            ("h:1", "h"),
            ("[::1]:1", "::1"),
            ("[::1]", "[::1]"),
            ("::1", "::1"),
            ("h:1:2", "h:1:2"),
            ("", ""),
        ] {
            assert_eq!(host_of(value), expected, "{value:?}");
        }
    }
}
