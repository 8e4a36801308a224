//! Bounded request bodies, and responses with the console's security headers.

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

/// How long a request body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// With Trusted Types required and no policy allowed, the browser refuses `innerHTML` and its
/// relatives: a key or a value cannot become markup even by a mistake in the page.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// Returns a successful response.
pub(crate) fn respond(content_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    Response::builder()
        .header("content-type", content_type)
        .header("content-security-policy", POLICY)
        .header("x-content-type-options", "nosniff")
        .header("cross-origin-resource-policy", "same-origin")
        .header("referrer-policy", "same-origin")
        // Values must not reach the browser's disk, and an upgrade must not mix old and new files.
        .header("cache-control", "no-store")
        .body(Body::new(Full::new(body.into())))
        .expect("the headers are constants")
}

/// Returns a failure in the form of the JSON gateway, so that the page has one form to read.
pub(crate) fn refuse(status: &Status) -> Response<Body> {
    let code = status.code().into();
    let mut response = respond(JSON, status_json(code, status.message()));
    *response.status_mut() = http_status(code).try_into().expect("the gateway's codes are valid");
    response
}

/// Reads a whole request body.
pub(crate) async fn read_body<B>(body: B, bytes_max: usize) -> Result<Vec<u8>, Status>
where
    B: HttpBody<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    let read = async {
        let (mut body, mut whole) = (std::pin::pin!(body), Vec::new());
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| Status::cancelled(error.into().to_string()))?;
            // Copied, because a small frame may keep a large buffer of the connection alive.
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
