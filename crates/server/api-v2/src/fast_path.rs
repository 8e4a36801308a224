//! The fast path for the most common key requests: a plain GET or PUT of one value, with no query.
//!
//! Building the general HTTP request and response types costs more than serving such a request, so
//! this path avoids them.
//!
//! Invariant: the response is identical to the one that `keys` would produce.

use std::net::SocketAddr;

use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, Method, Response, StatusCode, Uri};
use tonic::body::Body;

use super::form::{FORM, Form};
use super::guards::RequestGuards;
use super::keys::{self, KeyRequest, URL_PREFIX};
use super::render::{self, now_ns};
use super::service::{V2Output, V2Service};
use super::{audit, respond};

/// The response to a fast-path request.
#[derive(Debug)]
pub enum FastPathResponse {
    /// A successful response.
    Key(V2KeyResponse),
    /// A full HTTP response, for a write that failed.
    Response(Box<Response<Body>>),
}

/// A successful key response: the JSON body and the header values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2KeyResponse {
    /// 201 if the request created the key, and 200 otherwise.
    pub status: StatusCode,
    /// The v2 index, for `X-Etcd-Index`.
    pub etcd_index: u64,
    /// The commit index, for `X-Raft-Index`.
    pub raft_index: u64,
    /// The Raft term, for `X-Raft-Term`.
    pub raft_term: u64,
    /// The JSON body.
    pub body: Vec<u8>,
}

impl V2KeyResponse {
    /// Returns whether the body is small enough to send with `Content-Length` instead of chunked,
    /// as in Go.
    pub fn has_content_length(&self) -> bool {
        self.body.len() <= respond::UNCHUNKED_BYTES_MAX
    }
}

impl V2Service {
    /// Serves a request on the fast path. Returns `None`, with no side effects, if the request
    /// needs the general path.
    pub async fn try_fast_path(
        &self,
        guards: &dyn RequestGuards,
        remote: Option<SocketAddr>,
        method: &Method,
        target: &Uri,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Option<FastPathResponse> {
        let key = plain_key(target)?;
        let setting = self.auth_setting();
        let is_open = setting != Some(true) && !headers.contains_key(AUTHORIZATION);
        if !is_open || self.requires_v3_login() || !self.is_enabled() {
            return None;
        }

        let begin_record = || audit::begin(method, target.path().as_bytes(), remote);
        let (reply, record) = match *method {
            Method::GET => (FastPathResponse::Key(self.read_value(key)?), begin_record()),
            Method::PUT if headers.get(CONTENT_TYPE).is_some_and(|kind| kind == FORM) => {
                let form = Form::parse(Some(body), None).ok()?;
                let request = keys::parse(method, key, &form, now_ns()).ok()?;
                keys::check_created_paths(&request.request).ok()?;
                let mut record = begin_record();
                (audit::track(&mut record, self.set(guards, request)).await, record)
            }
            _ => return None,
        };

        match (record, &reply) {
            (Some(record), FastPathResponse::Key(key)) => {
                audit::end(record, key.status, key.etcd_index)
            }
            (Some(record), FastPathResponse::Response(response)) => {
                audit::end_with(record, response)
            }
            (None, _) => {}
        }

        // Count the read of the auth setting only now, because the general path counts its own.
        self.count_read(setting.is_some());
        Some(reply)
    }

    /// Reads a key. Returns `None` if it is missing or a directory.
    fn read_value(&self, key: &[u8]) -> Option<V2KeyResponse> {
        let view = self.member.peek();
        let path = [super::path::KEYS_PREFIX.as_bytes(), key].concat();
        let listing = view.v2().get(&path, false).ok()?;
        // A directory may be large, so leave it to the general path.
        listing.node.value.as_ref()?;
        self.count_read(true);
        let body = render::listing(&listing, now_ns());
        Some(self.key_response(StatusCode::OK, view.v2().index(), body))
    }

    async fn set(&self, guards: &dyn RequestGuards, request: KeyRequest) -> FastPathResponse {
        let KeyRequest { request, no_value_on_success } = request;
        let error_response = match keys::write(self, guards, request).await {
            Ok(V2Output::Event(event)) => {
                let (status, body) = keys::event_body(&event, no_value_on_success);
                return FastPathResponse::Key(self.key_response(status, event.index(), body));
            }
            // Unreachable: a write never returns a read result.
            Ok(V2Output::Read(_)) => respond::not_found(),
            Err(error) => error.without_prefix().into_response(),
        };
        let mut response = error_response;
        respond::set_cluster(&mut response, self.member.cluster_id);
        FastPathResponse::Response(Box::new(response))
    }

    fn key_response(&self, status: StatusCode, etcd_index: u64, body: Vec<u8>) -> V2KeyResponse {
        let ((raft_index, _), raft_term) = (self.member.indexes(), self.member.term());
        V2KeyResponse { status, etcd_index, raft_index, raft_term, body }
    }
}

/// Returns the key, with its leading slash, if the target needs no decoding or cleaning and has no
/// query.
fn plain_key(target: &Uri) -> Option<&[u8]> {
    let key = target.path().as_bytes().strip_prefix(URL_PREFIX)?;
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(byte);
    let is_clean = |part: &[u8]| !matches!(part, b"" | b"." | b"..") && part.iter().all(is_plain);
    let inner = key.strip_prefix(b"/")?;
    (target.query().is_none() && inner.split(|byte| *byte == b'/').all(is_clean)).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_path_accepts_only_plain_keys() {
        let key = |target: &'static str| {
            plain_key(&Uri::from_static(target))
                .map(|key| String::from_utf8_lossy(key).into_owned())
        };
        assert_eq!(key("/v2/keys/a/b-c_d.e~1").as_deref(), Some("/a/b-c_d.e~1"));
        for other in [
            "/v2/keys",
            "/v2/keys/",
            "/v2/keysa",
            "/v2/keys//a",
            "/v2/keys/a/",
            "/v2/keys/../a",
            "/v2/keys/a%20b",
            "/v2/keys/a+b",
            "/v2/keys/a?wait=true",
            "/v2/keys/a?",
            "/v2/members",
        ] {
            assert_eq!(key(other), None, "{other}");
        }
    }
}
