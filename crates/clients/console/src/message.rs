//! Reads size-limited request bodies and builds responses with the console's security headers.

use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Body as HttpBody;
use quoin_json_gateway::{http_status, status_json};
use tonic::Status;
use tonic::body::Body;

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

pub(crate) const JSON: &str = "application/json";
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";

/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The content security policy. It requires Trusted Types and allows no Trusted Types policy, so
/// the browser rejects `innerHTML` and similar sinks. Even a bug in the page cannot turn a key or
/// value into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// Builds a 200 response with the security headers.
pub(crate) fn respond(content_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    Response::builder()
        .header("content-type", content_type)
        .header("content-security-policy", POLICY)
        .header("x-content-type-options", "nosniff")
        .header("cross-origin-resource-policy", "same-origin")
        .header("referrer-policy", "same-origin")
        // Keeps values out of the browser's disk cache and avoids mixing old and new files after an
        // upgrade.
        .header("cache-control", "no-store")
        .body(Body::new(Full::new(body.into())))
        .expect("the headers are constants")
}

/// Builds an error response in the JSON gateway's format, so the page parses only one format.
pub(crate) fn error_response(status: &Status) -> Response<Body> {
    let code = status.code().into();
    let mut response = respond(JSON, status_json(code, status.message()));
    *response.status_mut() = http_status(code).try_into().expect("the gateway's codes are valid");
    response
}

/// Reads a whole request body, failing if it exceeds `bytes_max` or arrives too slowly.
pub(crate) async fn read_body<B>(body: B, bytes_max: usize) -> Result<Vec<u8>, Status>
where
    B: HttpBody<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    let read = async {
        let (mut body, mut whole) = (std::pin::pin!(body), Vec::new());
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| Status::cancelled(error.into().to_string()))?;
            // Copy the data: a small frame can keep a large connection buffer alive.
            whole.extend_from_slice(&frame.into_data().unwrap_or_default());
            if whole.len() > bytes_max {
                let message = format!("the request is larger than {bytes_max} bytes");
                return Err(Status::invalid_argument(message));
            }
        }
        Ok(whole)
    };
    let read = tokio::time::timeout(BODY_TIMEOUT, read).await;
    read.map_err(|_| Status::deadline_exceeded("the request did not arrive in time"))?
}
