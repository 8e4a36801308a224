//! A client for etcd's v2 HTTP API. It sends one request at a time.
//!
//! A request goes to the endpoint that last succeeded, then to the other endpoints in turn. If all
//! fail, the error lists each endpoint's failure. A write moves to the next endpoint only if it was
//! never sent, because it may still commit after a timeout or a server error.
//!
//! Invariants:
//! - Error messages match etcd's v2 client, because scripts search for them.
//! - Every request except a watch completes by its deadline.

mod auth;
mod error;
mod keys;
mod members;
mod transport;
mod url;

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use quoin_api::rpc::WITHDRAWN_MESSAGE;
use tokio::time::Instant;

use transport::{Limits, MAX_BODY_BYTES, Response, V2HttpRequest, dial_error, round_trip};

pub use auth::{Access, Role, User};
pub use error::Error;
pub use keys::{Change, Event, Node, Reading, Removal, Waiting};
pub use members::{Member, health, peer_urls};
pub use transport::is_forwarded;
pub use url::{Url, canonical_path};

use crate::Tls;
use url::clean_path;

/// The maximum body size for `fetch`. A metrics page is a few hundred kilobytes.
const MAX_PAGE_BYTES: usize = 64 << 20;
/// The maximum number of redirects to follow per request.
const MAX_REDIRECTS: usize = 10;

/// The configuration of a v2 client.
pub struct Options {
    /// The server URLs.
    pub endpoints: Vec<String>,
    /// A user and a password to send with every request.
    pub credentials: Option<(String, String)>,
    /// TLS settings for `https` endpoints.
    pub tls: Tls,
    /// The timeout for establishing a connection.
    pub dial_timeout: Duration,
    /// The timeout for receiving the response headers. `None` disables it.
    pub header_timeout: Option<Duration>,
    /// Whether to try the endpoints in the given order. Otherwise they are shuffled, to spread
    /// clients across the servers.
    pub in_order: bool,
    /// A callback that receives each request as a `curl` command before it is sent.
    pub trace: Option<fn(&str)>,
}

/// A v2 client of one cluster. It opens a new connection for each request.
pub struct Client {
    endpoints: Vec<Url>,
    /// The index in `endpoints` of the endpoint to try first.
    pinned: usize,
    authorization: Option<String>,
    tls: Tls,
    dial_timeout: Duration,
    header_timeout: Option<Duration>,
    trace: Option<fn(&str)>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the credentials.
        f.debug_struct("Client").field("endpoints", &self.endpoints()).finish_non_exhaustive()
    }
}

/// The deadline of a request, or `None` for no deadline.
pub type Deadline = Option<Instant>;

/// The failover policy of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failover {
    /// Try every endpoint. A write stops failing over once it has been sent.
    All,
    /// Try only one endpoint, because a failed attempt may have taken effect.
    One,
}

/// A request that is not yet bound to an endpoint.
#[derive(Clone, Debug)]
struct UnboundRequest {
    method: &'static str,
    /// The unescaped path, relative to the endpoint's path.
    path: Vec<u8>,
    /// Whether to preserve a trailing slash in the path.
    keeps_slash: bool,
    /// The escaped query string.
    query: String,
    body: Option<(&'static str, String)>,
    is_long_poll: bool,
}

impl UnboundRequest {
    fn new(method: &'static str, path: impl Into<Vec<u8>>) -> Self {
        let (query, body) = (String::new(), None);
        Self { method, path: path.into(), keeps_slash: false, query, body, is_long_poll: false }
    }

    fn json(mut self, body: String) -> Self {
        self.body = Some(("application/json", body));
        self
    }

    fn url(&self, endpoint: &Url) -> Url {
        let path = [endpoint.path.as_slice(), &self.path].concat();
        let clean = if self.keeps_slash { canonical_path } else { clean_path };
        let query = match (endpoint.query.as_str(), self.query.as_str()) {
            (only, "") | ("", only) => only.to_owned(),
            (first, second) => format!("{first}&{second}"),
        };
        Url { path: clean(&path), query, ..endpoint.clone() }
    }
}

impl Client {
    /// Creates a client without connecting.
    ///
    /// # Errors
    /// Fails if there are no endpoints or an endpoint is not a valid URL.
    pub fn new(options: Options) -> Result<Self, Error> {
        let mut endpoints = parse_all(&options.endpoints)?;
        if !options.in_order {
            fastrand::shuffle(&mut endpoints);
        }
        let authorization = options.credentials.map(|(user, password)| {
            let pair = format!("{user}:{password}");
            format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(pair))
        });
        let (dial_timeout, header_timeout) = (options.dial_timeout, options.header_timeout);
        let (tls, trace) = (options.tls, options.trace);
        Ok(Self { endpoints, pinned: 0, authorization, tls, dial_timeout, header_timeout, trace })
    }

    /// Authenticates with a token of the v3 API, which only quoin accepts.
    pub fn set_token(&mut self, token: &str) {
        self.authorization = Some(token.to_owned());
    }

    /// Returns the endpoints in the order in which they are tried.
    pub fn endpoints(&self) -> Vec<String> {
        self.endpoints.iter().map(ToString::to_string).collect()
    }

    /// Replaces the endpoints with the client URLs of the cluster's current members.
    ///
    /// # Errors
    /// Fails if no endpoint responds, or if the members have no client URLs
    /// ([`Error::NoEndpoints`]).
    pub async fn sync(&mut self, deadline: Deadline) -> Result<(), Error> {
        let members = self.members(deadline).await?;
        let urls: Vec<String> = members.into_iter().flat_map(|member| member.client_urls).collect();
        let mut endpoints = parse_all(&urls)?;
        if sorted(&endpoints) != sorted(&self.endpoints) {
            fastrand::shuffle(&mut endpoints);
            self.endpoints = endpoints;
            self.pinned = 0;
        }
        Ok(())
    }

    /// Sends `call` to each endpoint in turn until one responds without a server error.
    async fn call(
        &mut self,
        call: &UnboundRequest,
        failover: Failover,
        deadline: Deadline,
    ) -> Result<Response, Error> {
        let count = self.endpoints.len();
        if count == 0 {
            return Err(Error::NoEndpoints);
        }

        let mut errors = Vec::new();
        for step in 0..count {
            let index = (self.pinned + step) % count;
            let sent = AtomicBool::new(false);
            let error = match self.call_one(&self.endpoints[index], call, deadline, &sent).await {
                // A 4xx status is a valid response. Only 5xx statuses and transport errors cause
                // failover.
                Ok(response) if response.status / 100 != 5 => {
                    self.pinned = index;
                    return Ok(response);
                }
                Ok(response) => {
                    let error =
                        server_error(&self.endpoints[index], response.status, &response.body);
                    // A withdrawn member has not executed the request, so any request moves on.
                    if String::from_utf8_lossy(&response.body).contains(WITHDRAWN_MESSAGE) {
                        errors.push(error);
                        continue;
                    }
                    error
                }
                Err(Error::Deadline) => return Err(Error::Deadline),
                Err(error) => error,
            };

            if failover == Failover::One {
                self.pinned = (index + 1) % count;
                return Err(error);
            }
            errors.push(error);
            if call.method != "GET" && sent.into_inner() {
                // The write may still commit, so it is not sent again. The error still names the
                // remaining endpoints that are down, as etcd's client does.
                for later in step + 1..count {
                    let url = &self.endpoints[(self.pinned + later) % count];
                    errors.extend(dial_error(url, self.dial_timeout, deadline).await);
                }
                self.pinned = (index + 1) % count;
                break;
            }
        }

        Err(Error::Cluster(errors))
    }

    /// Sends `call` to one endpoint, following redirects.
    async fn call_one(
        &self,
        endpoint: &Url,
        call: &UnboundRequest,
        deadline: Deadline,
        sent: &AtomicBool,
    ) -> Result<Response, Error> {
        let limits = Limits {
            dial: self.dial_timeout,
            header: self.header_timeout,
            deadline,
            body_bytes: MAX_BODY_BYTES,
        };
        let name = endpoint.to_string();
        let mut url = call.url(endpoint);

        for _ in 0..=MAX_REDIRECTS {
            let request = V2HttpRequest {
                method: call.method,
                url,
                body: call.body.clone(),
                authorization: self.authorization.clone(),
                tls: self.tls.clone(),
                is_long_poll: call.is_long_poll,
            };
            self.show(&request);
            let response = round_trip(request, &name, limits, sent).await?;
            if response.status / 100 != 3 {
                return Ok(response);
            }

            // A server that redirects has not processed the request.
            sent.store(false, Ordering::Relaxed);
            let location = response.header("location");
            if location.is_empty() {
                return Err(Error::Text("location header not set".to_owned()));
            }
            let wrong = |_| Error::Text(format!("location header not valid URL: {location}"));
            url = Url::parse(location).map_err(wrong)?;
        }
        Err(Error::TooManyRedirects)
    }

    fn show(&self, request: &V2HttpRequest) {
        if let Some(trace) = self.trace {
            let body = request.body.as_ref().map(|(_, body)| format!(" -d {body:?}"));
            let body = body.unwrap_or_default();
            trace(&format!("cURL Command: curl -X {} {}{body}", request.method, request.url));
        }
    }
}

/// Fetches `url` without credentials, failover or redirects, and returns the body regardless of the
/// HTTP status.
///
/// # Errors
/// Fails if the server does not respond.
pub async fn fetch(url: &str, tls: &Tls, dial_timeout: Duration) -> Result<Vec<u8>, Error> {
    Ok(fetch_page(url, tls, dial_timeout).await?.body)
}

/// The body and date of an HTTP response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The `Date` header, or an empty string if it is absent.
    pub date: String,
    /// The response body.
    pub body: Vec<u8>,
}

/// Like [`fetch`], but also returns the `Date` header.
///
/// # Errors
/// Fails if the server does not respond.
pub async fn fetch_page(url: &str, tls: &Tls, dial_timeout: Duration) -> Result<Page, Error> {
    fetch_page_as(None, url, tls, dial_timeout).await
}

/// Like [`fetch_page`], with an optional v3 auth token.
///
/// # Errors
/// Fails if the server does not respond.
pub async fn fetch_page_as(
    token: Option<&str>,
    url: &str,
    tls: &Tls,
    dial_timeout: Duration,
) -> Result<Page, Error> {
    let request = V2HttpRequest {
        method: "GET",
        url: Url::parse(url)?,
        body: None,
        authorization: token.map(str::to_owned),
        tls: tls.clone(),
        is_long_poll: false,
    };
    let limits =
        Limits { dial: dial_timeout, header: None, deadline: None, body_bytes: MAX_PAGE_BYTES };
    let response = round_trip(request, url, limits, &AtomicBool::new(false)).await?;
    Ok(Page { date: response.header("date").to_owned(), body: response.body.to_vec() })
}

/// Converts a 5xx status to an error.
fn server_error(endpoint: &Url, status: u16, body: &[u8]) -> Error {
    const INTERNAL: u16 = 500;
    const UNAVAILABLE: u16 = 503;
    if let Some(reason) = rejection_in(body) {
        return Error::Server(endpoint.to_string(), reason);
    }
    if matches!(status, INTERNAL | UNAVAILABLE) {
        return Error::NoLeader(endpoint.to_string());
    }
    let words = http::StatusCode::from_u16(status).ok();
    let words = words.and_then(|status| status.canonical_reason()).unwrap_or_default();
    Error::Server(endpoint.to_string(), words.to_owned())
}

/// Returns the server's reason for a 5xx status, unless a missing leader explains it.
fn rejection_in(body: &[u8]) -> Option<String> {
    #[derive(serde::Deserialize)]
    struct ErrorBody {
        cause: Option<String>,
        message: Option<String>,
    }

    let ErrorBody { cause, message } = serde_json::from_slice(body).ok()?;
    let reason = cause.into_iter().chain(message).find(|text| text.starts_with("etcdserver: "))?;
    let is_about_leader = ["leader", "timed out"].iter().any(|words| reason.contains(words));
    if is_about_leader { None } else { Some(reason) }
}

fn parse_all(texts: &[String]) -> Result<Vec<Url>, Error> {
    if texts.is_empty() {
        return Err(Error::NoEndpoints);
    }
    texts.iter().map(|text| Url::parse(text)).collect()
}

fn sorted(urls: &[Url]) -> Vec<String> {
    let mut texts: Vec<String> = urls.iter().map(ToString::to_string).collect();
    texts.sort();
    texts
}

/// Fails unless the response has one of the `wanted` statuses.
fn check(response: &Response, wanted: &[u16]) -> Result<(), Error> {
    if wanted.contains(&response.status) {
        return Ok(());
    }
    Err(Error::Status(response.status))
}

/// Parses the JSON body of a response.
fn read<T: for<'a> serde::Deserialize<'a>>(response: &Response) -> Result<T, Error> {
    serde_json::from_slice(&response.body)
        .map_err(|error| Error::Text(format!("the response is not from the v2 API: {error}")))
}
