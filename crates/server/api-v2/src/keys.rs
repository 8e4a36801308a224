//! The `/v2/keys` endpoint: parses requests and builds their responses.
//!
//! Fields are validated in etcd's order, so a request with several errors reports the same one.
//! Writes and quorum reads are proposed; other reads use this member's view.
//!
//! See `store::v2` for the operations, `guards` for authorization and `watch` for watches.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use quoin_api::etcdserverpb::Request;
use quoin_api::rpc::WITHDRAWN_MESSAGE;
use quoin_gocompat::{Base, parse_bool, parse_uint};
use quoin_store::{RequestUser, V2Action, V2Event, V2WatchOptions};
use tonic::body::Body;

use super::error::{KeyError, KeyErrorCode};
use super::form::Form;
use super::guards::{KeyDenial, RequestGuards, V2Effect};
use super::listing::V2ReadResult;
use super::path::KEYS_PREFIX;
use super::render::now_ns;
use super::respond;
use super::service::{V2Output, V2Service};
use super::{audit, path, render};

/// The URL path prefix of keys.
pub(super) const URL_PREFIX: &[u8] = b"/v2/keys";
const METHODS: &str = "HEAD,GET,PUT,POST,DELETE";
/// Maximum total path length of the directories that one request may create. Without it, a 64 kB
/// path with a slash at every second byte would create 32,000 directories, each storing its full
/// path.
const CREATED_PATH_BYTES_MAX: usize = 4 << 20;
const NANOS_PER_S: u64 = 1_000_000_000;

/// A parsed `/v2/keys` request.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct KeyRequest {
    pub(super) request: Request,
    /// Whether the response to a successful write omits the nodes.
    pub(super) no_value_on_success: bool,
}

/// Handles a `/v2/keys` request. `path` must be percent-decoded.
pub(super) async fn handle<B>(
    v2: &Arc<V2Service>,
    guards: &dyn RequestGuards,
    path: &[u8],
    parts: &Parts,
    body: Pin<&mut B>,
) -> Response<Body>
where
    B: hyper::body::Body<Data = Bytes>,
    B::Error: std::fmt::Display,
{
    if !METHODS.split(',').any(|method| parts.method == method) {
        return respond::method_not_allowed(METHODS);
    }
    let result = handle_request(v2, guards, path, parts, body).await;
    let mut response = result.unwrap_or_else(KeyError::into_response);
    respond::set_cluster(&mut response, v2.member.cluster_id);
    response
}

async fn handle_request<B>(
    v2: &Arc<V2Service>,
    guards: &dyn RequestGuards,
    path: &[u8],
    parts: &Parts,
    body: Pin<&mut B>,
) -> Result<Response<Body>, KeyError>
where
    B: hyper::body::Body<Data = Bytes>,
    B::Error: std::fmt::Display,
{
    let form = v2.form(parts, body).await?;
    // Even a local read would be stale without a bound. Clients try another member after a 5xx.
    if let Some(obstacle) = v2.member.service().to_serving {
        let cause = format!("{}: {WITHDRAWN_MESSAGE}", obstacle.message());
        return Err(KeyError::request(KeyErrorCode::RaftInternal, cause));
    }

    let key = path.get(URL_PREFIX.len()..).unwrap_or_default();
    let KeyRequest { request, no_value_on_success } = parse(&parts.method, key, &form, now_ns())?;
    let recursive = request.recursive;
    audit::update(|record| record.flag("recursive", recursive).flag("wait", request.wait));
    let user =
        v2.authorize_key(guards, parts, key, recursive).await.map_err(|denial| match denial {
            KeyDenial::Credentials => {
                KeyError::request(KeyErrorCode::Unauthorized, "Insufficient credentials")
            }
            KeyDenial::Limit(error) => KeyError::rejected(error),
        })?;
    check_created_paths(&request)?;
    let output = if matches!(request.method.as_str(), "GET" | "HEAD") {
        if request.wait {
            let Request { path, recursive, stream, since, .. } = request;
            return watch(v2, V2WatchOptions { path, recursive, stream, since }, user);
        }
        v2.read_listed(&request.path, recursive).await.map(V2Output::Read)
    } else {
        write(v2, guards, request).await
    };
    match output.map_err(KeyError::without_prefix)? {
        V2Output::Event(event) => Ok(event_response(v2, &event, no_value_on_success)),
        V2Output::Read(reading) => listing_response(v2, reading).await,
    }
}

/// Proposes a key request, unless an alarm or the quota rejects it.
pub(super) async fn write(
    v2: &V2Service,
    guards: &dyn RequestGuards,
    request: Request,
) -> Result<V2Output, KeyError> {
    // Check the size first: a write that can never be stored must not raise NOSPACE.
    if request.val.len() > v2.member.limits.request_bytes {
        return Err(KeyError::raft(quoin_api::error::Error::RequestTooLarge));
    }
    let _charge = v2.admit(guards, V2Effect::of(&request)).await.map_err(KeyError::rejected)?;
    v2.propose(request).await
}

/// Parses and validates a key request. Returns `None` if it is invalid.
pub(super) fn read(method: &Method, key: &[u8], form: &Form, now_ns: i64) -> Option<Request> {
    let parsed = parse(method, key, form, now_ns).ok()?;
    check_created_paths(&parsed.request).ok().map(|()| parsed.request)
}

/// Converts the form fields of a key request to the request to propose or serve.
pub(super) fn parse(
    method: &Method,
    key: &[u8],
    form: &Form,
    now_ns: i64,
) -> Result<KeyRequest, KeyError> {
    let prev_index = number(form, "prevIndex")?;
    let since = number(form, "waitIndex")?;
    let recursive = flag(form, "recursive")?;
    let sorted = flag(form, "sorted")?;
    let wait = flag(form, "wait")?;
    let dir = flag(form, "dir")?;
    let quorum = flag(form, "quorum")?;
    let stream = flag(form, "stream")?;
    if wait && method != Method::GET {
        let cause = "\"wait\" can only be used with GET requests";
        return Err(KeyError::request(KeyErrorCode::InvalidField, cause));
    }

    let prev_value = form.first("prevValue");
    if prev_value.is_some_and(<[u8]>::is_empty) {
        let cause = "\"prevValue\" cannot be empty";
        return Err(KeyError::request(KeyErrorCode::PrevValueRequired, cause));
    }

    let no_value_on_success = flag(form, "noValueOnSuccess")?;
    let ttl_s = time_to_live(form)?;

    // These two fields distinguish false from absent, and etcd's errors name them without quotes.
    let nullable = |name: &str| {
        let invalid =
            || KeyError::request(KeyErrorCode::InvalidField, format!("invalid value for {name}"));
        form.first(name).map(|text| boolean(text).ok_or_else(invalid)).transpose()
    };
    let prev_exist = nullable("prevExist")?;
    let refresh = nullable("refresh")?;

    let value = form.first("value").unwrap_or_default();
    if refresh == Some(true) {
        if !value.is_empty() {
            let cause = "A value was provided on a refresh";
            return Err(KeyError::request(KeyErrorCode::RefreshValue, cause));
        }
        if ttl_s.is_none() {
            return Err(KeyError::request(KeyErrorCode::RefreshTtlRequired, "No TTL value set"));
        }
    }

    // A quorum read is proposed with the method `QGET`.
    let method = if *method == Method::GET && quorum { "QGET" } else { method.as_str() };
    // Reads bypass the quota and need no login, so they must not carry a payload into the log.
    let (value, prev_value) = if method == "QGET" { (&[][..], None) } else { (value, prev_value) };

    let request = Request {
        method: method.to_owned(),
        path: Bytes::from(path::join(KEYS_PREFIX, key)),
        val: Bytes::copy_from_slice(value),
        dir,
        prev_value: Bytes::copy_from_slice(prev_value.unwrap_or_default()),
        prev_index,
        prev_exist,
        expiration: ttl_s.map_or(0, |ttl_s| expiration_ns(ttl_s, now_ns)),
        wait,
        since,
        recursive,
        sorted,
        quorum,
        stream,
        refresh,
        ..Request::default()
    };
    Ok(KeyRequest { request, no_value_on_success })
}

/// Returns the expiration time for a TTL. Overflow wraps around, as in etcd.
fn expiration_ns(ttl_s: u64, now_ns: i64) -> i64 {
    now_ns.wrapping_add(ttl_s.wrapping_mul(NANOS_PER_S).cast_signed())
}

fn time_to_live(form: &Form) -> Result<Option<u64>, KeyError> {
    let Some(text) = form.first("ttl").filter(|text| !text.is_empty()) else { return Ok(None) };
    let invalid = || KeyError::request(KeyErrorCode::TtlNotNumber, "invalid value for \"ttl\"");
    unsigned(text).map(Some).ok_or_else(invalid)
}

fn number(form: &Form, name: &str) -> Result<u64, KeyError> {
    let Some(text) = form.first(name) else { return Ok(0) };
    let cause = || format!("invalid value for \"{name}\"");
    unsigned(text).ok_or_else(|| KeyError::request(KeyErrorCode::IndexNotNumber, cause()))
}

fn flag(form: &Form, name: &str) -> Result<bool, KeyError> {
    let Some(text) = form.first(name) else { return Ok(false) };
    let cause = || format!("invalid value for \"{name}\"");
    boolean(text).ok_or_else(|| KeyError::request(KeyErrorCode::InvalidField, cause()))
}

/// Parses an unsigned decimal integer; a sign or prefix is invalid.
fn unsigned(text: &[u8]) -> Option<u64> {
    parse_uint(std::str::from_utf8(text).ok()?, Base::Ten).ok()
}

fn boolean(text: &[u8]) -> Option<bool> {
    parse_bool(std::str::from_utf8(text).ok()?).ok()
}

/// Rejects a write whose parent directory paths total more than `CREATED_PATH_BYTES_MAX`.
pub(super) fn check_created_paths(request: &Request) -> Result<(), KeyError> {
    if !matches!(request.method.as_str(), "PUT" | "POST") {
        return Ok(());
    }
    let slashes = request.path.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    let bytes: usize = slashes.map(|(at, _)| at).sum();
    if bytes > CREATED_PATH_BYTES_MAX {
        return Err(KeyError::raft(quoin_api::error::Error::RequestTooLarge));
    }
    Ok(())
}

/// Returns the status and body of the response to a write.
pub(super) fn event_body(event: &V2Event, no_value_on_success: bool) -> (StatusCode, Vec<u8>) {
    let is_write = match event.action {
        V2Action::Set | V2Action::Create | V2Action::Update | V2Action::CompareAndSwap => true,
        V2Action::Get | V2Action::Delete | V2Action::CompareAndDelete | V2Action::Expire => false,
    };
    let body = render::event(event, !(no_value_on_success && is_write), now_ns());
    let status = if event.is_created() { StatusCode::CREATED } else { StatusCode::OK };
    (status, body)
}

fn event_response(v2: &V2Service, event: &V2Event, no_value_on_success: bool) -> Response<Body> {
    let (status, body) = event_body(event, no_value_on_success);
    let mut response = respond::json(status, body);
    set_indexes(v2, &mut response, event.index());
    response
}

async fn listing_response(
    v2: &V2Service,
    reading: V2ReadResult,
) -> Result<Response<Body>, KeyError> {
    let index = reading.index;
    let mut response = v2.render(reading).await?;
    respond::set_json(&mut response);
    set_indexes(v2, &mut response, index);
    Ok(response)
}

/// Starts a watch. The response headers are sent immediately, and the body waits for an event.
fn watch(
    v2: &Arc<V2Service>,
    options: V2WatchOptions,
    user: Option<RequestUser>,
) -> Result<Response<Body>, KeyError> {
    let mut watching = v2.watchers.watch(options).map_err(KeyError::without_prefix)?;
    watching.guard = Some((Arc::clone(v2), user));

    let index = watching.start_index;
    let mut response = Response::new(Body::new(watching));
    respond::set_json(&mut response);
    set_indexes(v2, &mut response, index);
    Ok(response)
}

/// Sets the `X-Etcd-Index`, `X-Raft-Index` and `X-Raft-Term` headers.
fn set_indexes(v2: &V2Service, response: &mut Response<Body>, index: u64) {
    let (commit, _) = v2.member.indexes();
    respond::set_number(response, respond::ETCD_INDEX, index);
    respond::set_number(response, respond::RAFT_INDEX, commit);
    respond::set_number(response, respond::RAFT_TERM, v2.member.term());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(method: Method, query: &str) -> Result<KeyRequest, KeyError> {
        let form = Form::parse(None, Some(query)).expect("the form is valid");
        parse(&method, b"/a//b/", &form, 5)
    }

    #[track_caller]
    fn check(method: Method, query: &str, expected: Request) {
        let expected = Request { path: Bytes::from_static(b"/1/a/b"), ..expected };
        assert_eq!(parsed(method, query).map(|parsed| parsed.request), Ok(expected), "{query}");
    }

    #[track_caller]
    fn assert_rejected(method: Method, query: &str, code: KeyErrorCode, cause: &str) {
        let error = KeyError::request(code, cause);
        assert_eq!(parsed(method, query), Err(error), "{query}");
    }

    #[test]
    fn parsed_request_matches_the_etcd_proposal() {
        let put = || Request { method: "PUT".to_owned(), ..Request::default() };
        check(
            Method::PUT,
            "value=x&prevExist=f",
            Request { val: Bytes::from_static(b"x"), prev_exist: Some(false), ..put() },
        );
        check(
            Method::PUT,
            "ttl=2&refresh=1&value=",
            Request { expiration: 2_000_000_005, refresh: Some(true), ..put() },
        );
        check(
            Method::PUT,
            "ttl=&dir=true&prevIndex=7",
            Request { dir: true, prev_index: 7, ..put() },
        );
        check(
            Method::GET,
            "quorum=T&wait=true",
            Request { method: "QGET".to_owned(), quorum: true, wait: true, ..Request::default() },
        );
        check(
            Method::HEAD,
            "quorum=true",
            Request { method: "HEAD".to_owned(), quorum: true, ..Request::default() },
        );
    }

    #[test]
    fn ttl_overflow_wraps_as_in_etcd() {
        check(
            Method::PUT,
            "ttl=18446744073709551615",
            Request {
                method: "PUT".to_owned(),
                expiration: 5 - 1_000_000_000,
                ..Request::default()
            },
        );
    }

    #[test]
    fn invalid_fields_fail_with_etcd_messages() {
        let index = KeyErrorCode::IndexNotNumber;
        assert_rejected(Method::PUT, "prevIndex=-1", index, "invalid value for \"prevIndex\"");
        assert_rejected(Method::PUT, "prevIndex=", index, "invalid value for \"prevIndex\"");
        assert_rejected(Method::GET, "waitIndex=0x1", index, "invalid value for \"waitIndex\"");
        let field = KeyErrorCode::InvalidField;
        assert_rejected(Method::GET, "recursive=yes", field, "invalid value for \"recursive\"");
        assert_rejected(Method::GET, "recursive", field, "invalid value for \"recursive\"");
        assert_rejected(Method::PUT, "prevExist=2", field, "invalid value for prevExist");
        assert_rejected(
            Method::PUT,
            "wait=1",
            field,
            "\"wait\" can only be used with GET requests",
        );
        let empty = "\"prevValue\" cannot be empty";
        assert_rejected(Method::PUT, "prevValue=&ttl=x", KeyErrorCode::PrevValueRequired, empty);
        assert_rejected(
            Method::PUT,
            "ttl=+1",
            KeyErrorCode::TtlNotNumber,
            "invalid value for \"ttl\"",
        );
        assert_rejected(
            Method::PUT,
            "refresh=true",
            KeyErrorCode::RefreshTtlRequired,
            "No TTL value set",
        );
        let value = "A value was provided on a refresh";
        assert_rejected(
            Method::PUT,
            "refresh=true&value=1&ttl=1",
            KeyErrorCode::RefreshValue,
            value,
        );
    }

    #[test]
    fn path_with_too_many_directories_is_rejected() {
        let path = Bytes::from(b"/a".repeat(30_000));
        let request = Request { method: "PUT".to_owned(), path, ..Request::default() };
        let error = check_created_paths(&request).expect_err("the path is too deep");
        assert_eq!(error.cause, b"etcdserver: request is too large");
        let read = Request { method: "QGET".to_owned(), ..request };
        assert_eq!(check_created_paths(&read), Ok(()));
    }
}
