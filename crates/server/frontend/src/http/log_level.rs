//! `PUT /config/local/log`: changes this member's log level until it restarts.
//!
//! The request format is etcd 3.4's. Unlike etcd, quoin requires root if authentication is enabled.

use bytes::Bytes;
use http::header::{ALLOW, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use quoin_grpc::{Caller, Services};
use quoin_log::{self as log, Level};
use serde::Deserialize;

use super::responses::{failure, method_not_allowed, text};

const BODY_BYTES_MAX: usize = 1 << 10;

#[derive(Deserialize)]
struct LogLevelRequest {
    #[serde(alias = "Level")]
    level: String,
}

/// Serves `PUT /config/local/log`, and audits the attempt. `change` authorizes the caller; the user
/// is looked up here only for the audit record.
pub(super) async fn handle<B>(services: &Services, request: Request<B>) -> Response<Full<Bytes>>
where
    B: hyper::body::Body<Data = Bytes>,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let (head, body) = request.into_parts();
    if head.method != Method::PUT {
        let mut response = method_not_allowed();
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("PUT"));
        return response;
    }

    let caller = head.extensions.get::<Caller>().cloned().unwrap_or_default();
    let caller = caller.with_token_of(&head.headers);
    let record = quoin_audit::begin("LogLevel", caller.remote);
    let user = services.authenticated(&caller).await.unwrap_or_default();

    let response = change(services, &caller, body).await;
    if let Some(mut record) = record {
        let status = response.status();
        record.text("user", &user.name);
        record.end(if status.is_success() { "OK" } else { status.as_str() });
    }
    response
}

/// Sets this member's log level until it restarts. Requires root if authentication is enabled.
async fn change<B>(services: &Services, caller: &Caller, body: B) -> Response<Full<Bytes>>
where
    B: hyper::body::Body<Data = Bytes>,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    if let Err(error) = services.admit_root(caller).await {
        return failure(StatusCode::FORBIDDEN, &format!("{error}\n"));
    }

    let body = Limited::new(body, BODY_BYTES_MAX).collect().await.ok();
    let Some(level) = body.and_then(|body| level_of(&body.to_bytes())) else {
        let usage =
            "the body must be {\"Level\":\"debug\"}, with a level of debug, info, warn or error\n";
        return failure(StatusCode::BAD_REQUEST, usage);
    };

    // Log first, because the new level may suppress this line.
    log::warn!("changing the log level", "log-level" => level.name(),
        "remote" => caller.remote.map(|remote| remote.to_string()).unwrap_or_default());
    log::set_level(level);
    text(StatusCode::NO_CONTENT, "")
}

/// Parses the level in a request body. Accepts the names of `--log-level` and those of etcd 3.4.
fn level_of(body: &[u8]) -> Option<Level> {
    let LogLevelRequest { level } = serde_json::from_slice(body).ok()?;
    match level.to_ascii_lowercase().as_str() {
        "trace" => Some(Level::Debug),
        "notice" => Some(Level::Info),
        "critical" => Some(Level::Fatal),
        name => Level::parse(name),
    }
}
