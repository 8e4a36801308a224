//! The web console: a single-page UI for a cluster.
//!
//! The page (`page/`, entry point `main.js`) is an ordinary client of the JSON gateway and of
//! `/metrics`, so the cluster enforces all permissions. A member only serves the static files
//! ([`handle`]) and computes on data that the page sends (`decode`, `diagnose`, `validate`).
//! [`RemoteConsole`] serves the same page locally for a remote cluster.
//!
//! Invariants:
//! - No path under `/console/` reads the store, so none requires authentication.
//! - The content security policy forbids other hosts, inline code and HTML built from strings.

mod decode;
mod diagnose;
mod files;
mod message;
mod remote;
mod validate;
mod worker;

use bytes::Bytes;
use http::header::{ALLOW, HeaderValue, LOCATION};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Body as HttpBody;
use serde::Serialize;
use tonic::Status;
use tonic::body::Body;

use message::{BoxError, JSON, TEXT, error_response, respond};

pub use remote::{ConsoleEndpoint, RemoteConsole};

/// Settings that the server passes to the page.
#[derive(Debug, Default, Serialize)]
pub struct ConsoleSettings {
    /// Whether the page offers to change keys, leases, users, roles and limits.
    pub writable: bool,
    /// The endpoints to choose from; empty if a member serves the page.
    pub endpoints: Vec<String>,
    /// The user that calls run as until the operator signs in on the page; empty if there is none.
    pub user: String,
    /// Names the context or the endpoints; empty if a member serves the page.
    pub cluster: String,
    /// The name of the context; empty if there is none.
    pub context: String,
    /// Describes who calls run as without a `user`, such as the user of a certificate; empty if a
    /// member serves the page.
    pub identity: String,
    /// How `etcdctl` reaches the cluster; `None` if a member serves the page.
    pub target: Option<quoin_diagnose::CtlTarget>,
    /// The start of a command for `target`.
    pub command: String,
}

/// Returns whether [`handle`] serves `path`.
pub fn owns(path: &[u8]) -> bool {
    path == b"/console" || path.starts_with(b"/console/")
}

/// Handles a request for a console path.
pub async fn handle<B>(settings: &ConsoleSettings, request: Request<B>) -> Response<Body>
where
    B: HttpBody<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    let (head, body) = request.into_parts();
    let Some(name) = head.uri.path().strip_prefix("/console/") else {
        // The redirect is relative, like every URL in the page, so a reverse proxy can add a
        // prefix.
        let mut response = empty(StatusCode::TEMPORARY_REDIRECT);
        response.headers_mut().insert(LOCATION, HeaderValue::from_static("console/"));
        return response;
    };

    let result = |content_type, result: Result<Bytes, Status>| match result {
        Ok(text) => respond(content_type, text),
        Err(status) => error_response(&status),
    };

    match (name, head.method) {
        ("decode", Method::POST) => result(TEXT, decode::DECODER.run(body).await),
        ("diagnose", Method::POST) => result(JSON, diagnose::DIAGNOSER.run(body).await),
        ("validate", Method::POST) => match head.uri.query() {
            Some("format=yaml") => result(TEXT, validate::YAML_VALIDATOR.run(body).await),
            _ => error_response(&Status::unimplemented("the query must be format=yaml")),
        },
        ("decode" | "diagnose" | "validate", _) => wrong_method("POST"),
        ("settings", Method::GET | Method::HEAD) => {
            respond(JSON, serde_json::to_vec(settings).expect("settings serialize to JSON"))
        }
        (_, Method::GET | Method::HEAD) => match files::find(name) {
            Some(file) => respond(file.content_type(), file.text),
            None => error_response(&Status::not_found("Not Found")),
        },
        _ => wrong_method("GET, HEAD"),
    }
}

fn wrong_method(allowed: &'static str) -> Response<Body> {
    let mut response = empty(StatusCode::METHOD_NOT_ALLOWED);
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

fn empty(status: StatusCode) -> Response<Body> {
    let mut response = respond(TEXT, "");
    *response.status_mut() = status;
    response
}
