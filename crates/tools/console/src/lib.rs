//! The web console: one page that shows a cluster.
//!
//! The page (the folder `page/`, starting at `main.js`) is an ordinary client of the JSON gateway
//! and of `/metrics`. A member only hands out its files ([`handle`]) and decodes the Kubernetes
//! values that the page sends (`decode`). [`Remote`] serves the same page for another cluster.
//!
//! Invariants:
//! - Nothing below `/console/` reads the store, so nothing there needs a user.
//! - The content security policy allows no other host, no inline code and no HTML made of strings.
//!
//! Not here: who may read or write a key. The cluster decides that.

mod decode;
mod files;
mod message;
mod remote;

use bytes::Bytes;
use http::header::{ALLOW, HeaderValue, LOCATION};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Body as HttpBody;
use serde::Serialize;
use tonic::Status;
use tonic::body::Body;

use message::{BoxError, JSON, TEXT, refuse, respond};

pub use remote::{Endpoint, Remote};

/// What the page needs to know about the program that serves it.
#[derive(Debug, Default, Serialize)]
pub struct Settings {
    /// Whether the page offers to change keys and to revoke leases.
    pub writable: bool,
    /// The endpoints to choose from; empty if a member serves the page.
    pub endpoints: Vec<String>,
    /// The user that calls are made as until somebody signs in; empty if there is none.
    pub user: String,
}

/// Whether [`handle`] is responsible for a path.
pub fn owns(path: &[u8]) -> bool {
    path == b"/console" || path.starts_with(b"/console/")
}

/// Responds to a request for a path of the console.
pub async fn handle<B>(settings: &Settings, request: Request<B>) -> Response<Body>
where
    B: HttpBody<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    let (head, body) = request.into_parts();
    let Some(name) = head.uri.path().strip_prefix("/console/") else {
        // Relative, like every URL of the page, so that a reverse proxy may add a prefix.
        let mut response = empty(StatusCode::TEMPORARY_REDIRECT);
        response.headers_mut().insert(LOCATION, HeaderValue::from_static("console/"));
        return response;
    };
    match (name, head.method) {
        ("decode", Method::POST) => match decode::handle(body).await {
            Ok(yaml) => respond(TEXT, yaml),
            Err(status) => refuse(&status),
        },
        ("decode", _) => wrong_method("POST"),
        ("settings", Method::GET | Method::HEAD) => {
            respond(JSON, serde_json::to_vec(settings).expect("strings have a JSON form"))
        }
        (_, Method::GET | Method::HEAD) => match files::find(name) {
            Some(file) => respond(file.content_type(), file.text),
            None => refuse(&Status::not_found("Not Found")),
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
