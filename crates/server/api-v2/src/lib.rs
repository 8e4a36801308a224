//! etcd's v2 HTTP API, served under `/v2/` on the client port.
//!
//! In reading order:
//! - `path` and `form` (request parsing), and [`service`](V2Service) (shared state)
//! - `keys`, `fast_path`, `listing` and `watch` (key requests), and `sync` (TTL expiry)
//! - `members`, `stats` and `auth_http` (the other endpoints)
//! - `guards`, `auth` and `users` (authorization), and `audit`
//! - `render`, `json`, `respond` and `error` (encoding)
//!
//! Invariants:
//! - Statuses, headers and bodies match etcd 3.4, even for malformed requests.
//! - Handlers propose only through [`V2Service::propose`].
//!
//! See `store::v2` for how requests are applied.

mod audit;
mod auth;
mod auth_http;
mod error;
mod fast_path;
mod form;
mod guards;
mod json;
mod keys;
mod listing;
mod members;
mod path;
mod render;
mod respond;
mod service;
mod stats;
pub mod sync;
mod users;
mod watch;

use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;

use bytes::Bytes;
use http::header::{HeaderName, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response};
use quoin_api::etcdserverpb::Request as V2Request;
use quoin_config::Config;
use tonic::body::Body;

pub use self::fast_path::{FastPathResponse, V2KeyResponse};
use self::form::{ContentType, Form};
pub use self::guards::{GuardFuture, QuotaCharge, RequestGuards};
pub use self::path::{decode as decode_path, redirect as clean_location};
pub use self::respond::{bad_request, no_path, not_found, options, redirect};
pub use self::service::V2Service;
pub use self::watch::V2Watchers;

impl V2Service {
    /// Handles a v2 request. `path` must be percent-decoded and normalized.
    pub async fn handle<B>(
        self: &Arc<Self>,
        guards: &dyn RequestGuards,
        path: &[u8],
        remote: Option<SocketAddr>,
        request: Request<B>,
    ) -> Response<Body>
    where
        B: hyper::body::Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        if !self.is_enabled() {
            return not_found();
        }
        let (parts, body) = request.into_parts();
        let body = pin!(body);
        let is_v2 = path.starts_with(b"/v2/");
        let mut record = is_v2.then(|| audit::begin(&parts.method, path, remote)).flatten();
        let response = audit::track(&mut record, self.route(guards, path, &parts, body)).await;
        if let Some(record) = record {
            audit::end_with(record, &response);
        }
        response
    }

    async fn route<B>(
        self: &Arc<Self>,
        guards: &dyn RequestGuards,
        path: &[u8],
        parts: &Parts,
        body: Pin<&mut B>,
    ) -> Response<Body>
    where
        B: hyper::body::Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let is_below = |prefix: &[u8]| {
            path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest[0] == b'/')
        };
        let page = match path {
            b"/v2/machines" => members::machines,
            b"/v2/stats/store" => stats::store,
            b"/v2/stats/self" => stats::own,
            b"/v2/stats/leader" => stats::leader,
            _ if is_below(keys::URL_PREFIX) => {
                return keys::handle(self, guards, path, parts, body).await;
            }
            _ if is_below(b"/v2/members") => {
                return members::handle(self, guards, path, parts, body).await;
            }
            _ if is_below(b"/v2/auth") => {
                return auth_http::handle(self, guards, path, parts, body).await;
            }
            _ => return not_found(),
        };

        if self.may_inspect(guards, parts).await {
            page(self, parts)
        } else {
            auth_http::no_access()
        }
    }
}

/// The fuzzing entry point: parses a key request as the client port does and returns what it would
/// propose or read. Returns `None` if the request is invalid or not for a key.
///
/// Also parses the body as a user and as a role. `now_ns` is the Unix time.
pub fn read_request(
    method: &Method,
    target: &str,
    content_type: &str,
    body: &[u8],
    now_ns: i64,
) -> Option<V2Request> {
    if let Ok(json) = json::Json::parse_first(body) {
        drop((users::V2User::read(&json), users::V2Role::read(&json)));
    }
    let (path, query) =
        target.split_once('?').map_or((target, None), |(it, query)| (it, Some(query)));
    let path = path::decode(path)?;
    if path::redirect(&path, query).is_some() {
        return None;
    }
    let kind = ContentType::parse(content_type);
    let form = Form::parse(kind.is_form.then_some(body), query).ok()?;
    let key = path.strip_prefix(keys::URL_PREFIX)?;
    keys::read(method, key, &form, now_ns)
}

/// Adds the CORS headers if `origin` is allowed.
pub fn allow_origins(config: &Config, origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
    const METHODS: HeaderName = HeaderName::from_static("access-control-allow-methods");
    const ORIGINS: HeaderName = HeaderName::from_static("access-control-allow-origin");
    const HEADERS: HeaderName = HeaderName::from_static("access-control-allow-headers");
    let allowed = match origin {
        _ if config.cors.allows_all() => HeaderValue::from_static("*"),
        Some(origin) if origin.to_str().is_ok_and(|it| config.cors.0.contains(it)) => {
            origin.clone()
        }
        _ => return,
    };
    headers.insert(METHODS, HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"));
    headers.insert(ORIGINS, allowed);
    let names = HeaderValue::from_static("accept, content-type, authorization");
    headers.insert(HEADERS, names);
}
