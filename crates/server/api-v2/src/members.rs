//! The `/v2/members` and `/v2/machines` endpoints. `quoin_cluster` validates and makes the
//! membership changes.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use quoin_api::error::Error;
use quoin_config::Url;
use quoin_store::{Member as StoredMember, push_json_string};
use tonic::body::Body;

use super::guards::RequestGuards;
use super::json::Json;
use super::respond;
use super::service::V2Service;

const URL_PREFIX: &[u8] = b"/v2/members";

/// The error response to a membership change.
enum MembersApiError {
    /// A JSON error with this status and message.
    Message(StatusCode, Vec<u8>),
    /// The path has no member ID.
    WithoutId,
}

fn api_error(status: StatusCode, text: impl Into<Vec<u8>>) -> MembersApiError {
    MembersApiError::Message(status, text.into())
}

impl MembersApiError {
    fn into_response(self) -> Response<Body> {
        match self {
            Self::Message(status, text) => respond::message(status, &text),
            Self::WithoutId => respond::method_not_allowed(""),
        }
    }
}

/// Handles `/v2/machines`, which lists all client URLs.
pub(super) fn machines(v2: &V2Service, parts: &Parts) -> Response<Body> {
    if !matches!(parts.method, Method::GET | Method::HEAD) {
        return respond::method_not_allowed("GET,HEAD");
    }
    let view = v2.member.view();
    let members = view.membership().members();
    let mut urls: Vec<&str> =
        members.flat_map(|member| member.client_urls.iter().map(String::as_str)).collect();
    urls.sort_unstable();
    let body = urls.join(", ");
    // etcd lets Go sniff the content type, so an empty body has none.
    if body.is_empty() {
        respond::plain(StatusCode::OK, Vec::new())
    } else {
        respond::text(StatusCode::OK, &body)
    }
}

/// Handles `/v2/members` and its subpaths.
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
    let is_allowed = match parts.method {
        Method::GET => v2.may_inspect(guards, parts).await,
        Method::POST | Method::DELETE | Method::PUT => v2.may_change_members(guards, parts).await,
        _ => return respond::method_not_allowed("GET,POST,DELETE,PUT"),
    };
    if !is_allowed {
        return super::auth_http::no_access();
    }
    let path = path.get(URL_PREFIX.len()..).unwrap_or_default();
    let name = path.strip_prefix(b"/").unwrap_or(path);
    let mut response = match parts.method {
        Method::GET => list(v2, name),
        Method::POST => add(v2, parts, body).await.unwrap_or_else(MembersApiError::into_response),
        Method::DELETE => remove(v2, name).await.unwrap_or_else(MembersApiError::into_response),
        _ => update(v2, name, parts, body).await.unwrap_or_else(MembersApiError::into_response),
    };
    respond::set_cluster(&mut response, v2.member.cluster_id);
    response
}

fn list(v2: &V2Service, name: &[u8]) -> Response<Body> {
    let view = v2.member.view();
    let mut body = Vec::new();
    match name {
        b"" => {
            body.extend_from_slice(b"{\"members\":[");
            for (position, member) in view.membership().members().enumerate() {
                if position > 0 {
                    body.push(b',');
                }
                push_member(&mut body, member);
            }
            body.extend_from_slice(b"]}");
        }
        b"leader" => {
            let leader = view.membership().member(v2.member.leader());
            let Some(leader) = leader else {
                return respond::message(StatusCode::SERVICE_UNAVAILABLE, b"During election");
            };
            push_member(&mut body, leader);
        }
        _ => return respond::message(StatusCode::NOT_FOUND, b"Not found"),
    }

    body.push(b'\n');
    respond::json(StatusCode::OK, body)
}

fn push_member(out: &mut Vec<u8>, member: &StoredMember) {
    out.extend_from_slice(format!("{{\"id\":\"{:x}\",\"name\":", member.id).as_bytes());
    push_json_string(out, member.name.as_bytes());
    for (name, urls) in [("peerURLs", &member.peer_urls), ("clientURLs", &member.client_urls)] {
        out.extend_from_slice(format!(",\"{name}\":[").as_bytes());
        for (position, url) in urls.iter().enumerate() {
            if position > 0 {
                out.push(b',');
            }
            push_json_string(out, url.as_bytes());
        }
        out.push(b']');
    }
    out.push(b'}');
}

async fn add<B>(
    v2: &V2Service,
    parts: &Parts,
    body: Pin<&mut B>,
) -> Result<Response<Body>, MembersApiError>
where
    B: hyper::body::Body<Data = Bytes>,
    B::Error: std::fmt::Display,
{
    let urls = peer_urls(v2, parts, body).await?;
    let (member, _) =
        v2.changes.add(urls, quoin_cluster::SeatRole::Voter).await.map_err(map_error)?;
    let mut body = Vec::new();
    push_member(&mut body, &member);
    body.push(b'\n');
    Ok(respond::json(StatusCode::CREATED, body))
}

async fn update<B>(
    v2: &V2Service,
    name: &[u8],
    parts: &Parts,
    body: Pin<&mut B>,
) -> Result<Response<Body>, MembersApiError>
where
    B: hyper::body::Body<Data = Bytes>,
    B::Error: std::fmt::Display,
{
    let id = member_id(name)?;
    let urls = peer_urls(v2, parts, body).await?;
    let updated = v2.changes.update(id, urls).await;
    updated.map_err(|error| match error {
        Error::MemberNotFound if !v2.member.view().membership().is_removed(id) => {
            no_such(&format!("{id:x}"))
        }
        other => map_error(other),
    })?;
    Ok(respond::plain(StatusCode::NO_CONTENT, Vec::new()))
}

async fn remove(v2: &V2Service, name: &[u8]) -> Result<Response<Body>, MembersApiError> {
    let id = member_id(name)?;
    v2.changes.remove(id).await.map_err(|error| match error {
        Error::MemberNotFound if v2.member.view().membership().is_removed(id) => {
            api_error(StatusCode::GONE, format!("Member permanently removed: {id:x}"))
        }
        Error::MemberNotFound => no_such(&format!("{id:x}")),
        other => map_error(other),
    })?;
    Ok(respond::plain(StatusCode::NO_CONTENT, Vec::new()))
}

/// Maps a membership error to its response. As in etcd, most errors become a generic 500.
fn map_error(error: Error) -> MembersApiError {
    match error {
        Error::PeerUrlExists => api_error(StatusCode::CONFLICT, "membership: peerURL exists"),
        Error::MemberExists => api_error(StatusCode::CONFLICT, "membership: ID exists"),
        _ => api_error(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error"),
    }
}

fn no_such(name: &str) -> MembersApiError {
    api_error(StatusCode::NOT_FOUND, format!("No such member: {name}"))
}

fn member_id(name: &[u8]) -> Result<u64, MembersApiError> {
    if name.is_empty() {
        return Err(MembersApiError::WithoutId);
    }
    let digits = std::str::from_utf8(name).ok().filter(|text| !text.starts_with('+'));
    let id = digits.and_then(|text| u64::from_str_radix(text, 16).ok());
    id.ok_or_else(|| {
        let mut text = b"No such member: ".to_vec();
        text.extend_from_slice(name);
        api_error(StatusCode::NOT_FOUND, text)
    })
}

async fn peer_urls<B>(
    v2: &V2Service,
    parts: &Parts,
    body: Pin<&mut B>,
) -> Result<Vec<String>, MembersApiError>
where
    B: hyper::body::Body<Data = Bytes>,
    B::Error: std::fmt::Display,
{
    let header = parts.headers.get(CONTENT_TYPE).map(|value| value.as_bytes());
    let header = String::from_utf8_lossy(header.unwrap_or_default());
    let kind = match header.split_once(';') {
        Some((kind, _)) => kind.to_lowercase().trim().to_owned(),
        None => header.into_owned(),
    };
    if kind != "application/json" {
        let text = format!("Bad Content-Type {kind}, accept application/json");
        return Err(api_error(StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
    }
    let bad = |text: Vec<u8>| api_error(StatusCode::BAD_REQUEST, text);
    let body = v2.body(body).await.map_err(|error| bad(error.cause))?;
    read_peer_urls(&body).map_err(|text| bad(text.into_bytes()))
}

/// Parses `{"peerURLs":[...]}` and sorts the URLs. Error messages match Go's JSON decoder and etcd.
fn read_peer_urls(text: &[u8]) -> Result<Vec<String>, String> {
    let json = Json::parse(text)?;
    let wrong = |value: &Json, target: &str| {
        Err(format!("json: cannot unmarshal {} into Go {target}", value.kind()))
    };

    let listed = match &json {
        Json::Null => None,
        Json::Object(_) => json.field("peerURLs"),
        other => {
            return wrong(
                other,
                "value of type struct { PeerURLs []string \"json:\\\"peerURLs\\\"\" }",
            );
        }
    };

    let mut urls = Vec::new();
    match listed {
        None => {}
        Some(Json::Array(values)) => {
            for value in values {
                match value {
                    Json::Text(text) => urls.push(text.as_str()),
                    Json::Null => urls.push(""),
                    other => return wrong(other, "struct field .peerURLs of type string"),
                }
            }
        }
        Some(other) => return wrong(other, "struct field .peerURLs of type []string"),
    }

    if urls.is_empty() {
        return Err("no valid URLs given".to_owned());
    }
    let urls: Result<Vec<Url>, String> = urls.into_iter().map(Url::parse).collect();
    let mut urls = urls?;
    // Flags accept a Unix socket path, but this API requires `host:port`.
    if let Some(url) = urls.iter().find(|url| url.is_unix() && url.port_text().is_empty()) {
        return Err(format!("URL address does not have the form \"host:port\": {url}"));
    }

    urls.sort();
    Ok(urls.iter().map(Url::to_string).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_are_sorted() {
        let text = br#"{"peerurls":["http://b:1"," http://a:1"]}"#;
        let urls = ["http://a:1".to_owned(), "http://b:1".to_owned()];
        assert_eq!(read_peer_urls(text), Ok(urls.to_vec()));
    }

    #[test]
    fn invalid_bodies_fail_with_etcd_messages() {
        let check = |text: &str, reason: &str| {
            assert_eq!(read_peer_urls(text.as_bytes()), Err(reason.to_owned()), "{text}");
        };
        check("", "unexpected end of JSON input");
        check("{}", "no valid URLs given");
        check("null", "no valid URLs given");
        check(
            "[]",
            "json: cannot unmarshal array into Go value of type struct { PeerURLs []string \
             \"json:\\\"peerURLs\\\"\" }",
        );
        let string =
            "json: cannot unmarshal string into Go struct field .peerURLs of type []string";
        check(r#"{"peerURLs":"x"}"#, string);
        let number = "json: cannot unmarshal number into Go struct field .peerURLs of type string";
        check(r#"{"peerURLs":[1]}"#, number);
        check(r#"{"peerURLs":["."]}"#, "URL scheme must be http, https, unix, or unixs: .");
    }
}
