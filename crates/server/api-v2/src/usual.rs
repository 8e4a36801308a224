//! Usual requests for keys: one value is read or set, and nothing else is said.
//!
//! Nearly all requests of old clients are such. The general forms of requests and responses cost
//! more than what they ask for, so these are answered without them.
//!
//! Invariant: such a request is answered as `keys` answers it.

use std::net::SocketAddr;

use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, Method, Response, StatusCode, Uri};
use tonic::body::Body;

use super::form::{FORM, Form};
use super::guards::Guards;
use super::keys::{self, KeyRequest, URL_PREFIX};
use super::render::{self, now_ns};
use super::service::{Done, V2};
use super::{answer, audit};

/// The answer to a usual request.
#[derive(Debug)]
pub enum Usual {
    /// The key.
    Key(KeyAnswer),
    /// What is not usual about it turned out later.
    Response(Box<Response<Body>>),
}

/// A key as JSON, and what the headers say beside it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyAnswer {
    /// Whether the request has created the key.
    pub status: StatusCode,
    /// The v2 index.
    pub etcd_index: u64,
    /// The committed index of the log.
    pub raft_index: u64,
    /// The term.
    pub raft_term: u64,
    /// The body.
    pub body: Vec<u8>,
}

impl KeyAnswer {
    /// Whether the body is sent with its length in front, as in Go.
    pub fn is_counted(&self) -> bool {
        self.body.len() <= answer::COUNTED_BYTES_MAX
    }
}

impl V2 {
    /// Answers a request if it is usual. Nothing has been done if it is not.
    pub async fn answer_usual(
        &self,
        guards: &dyn Guards,
        remote: Option<SocketAddr>,
        method: &Method,
        target: &Uri,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Option<Usual> {
        let key = plain_key(target)?;
        let setting = self.auth_setting();
        let is_open = setting != Some(true) && !headers.contains_key(AUTHORIZATION);
        let needs_login = self.requires_v3_login() && method != Method::GET;
        if !is_open || needs_login || !self.config.enable_v2 {
            return None;
        }
        let begin_record = || audit::begin(method, target.path().as_bytes(), remote);
        let (answer, record) = match *method {
            Method::GET => (Usual::Key(self.read_value(key)?), begin_record()),
            Method::PUT if headers.get(CONTENT_TYPE).is_some_and(|kind| kind == FORM) => {
                let form = Form::parse(Some(body), None).ok()?;
                let request = keys::parse(method, key, &form, now_ns()).ok()?;
                keys::check_created_paths(&request.request).ok()?;
                let mut record = begin_record();
                (audit::track(&mut record, self.set(guards, request)).await, record)
            }
            _ => return None,
        };
        match (record, &answer) {
            (Some(record), Usual::Key(key)) => audit::end(record, key.status, key.etcd_index),
            (Some(record), Usual::Response(response)) => audit::end_with(record, response),
            (None, _) => {}
        }
        // The look at the setting counts if the request was answered here.
        self.count_read(setting.is_some());
        Some(answer)
    }

    /// Reads a key that has a value.
    fn read_value(&self, key: &[u8]) -> Option<KeyAnswer> {
        let view = self.member.peek();
        let path = [super::path::KEYS_PREFIX.as_bytes(), key].concat();
        let listing = view.v2().get(&path, false).ok()?;
        // What is below a directory may be much, and takes its turn.
        listing.node.value.as_ref()?;
        self.count_read(true);
        let body = render::listing(&listing, now_ns());
        Some(self.key_answer(StatusCode::OK, view.v2().index(), body))
    }

    async fn set(&self, guards: &dyn Guards, request: KeyRequest) -> Usual {
        let KeyRequest { request, no_value_on_success } = request;
        let refused = match keys::write(self, guards, request).await {
            Ok(Done::Event(event)) => {
                let (status, body) = keys::event_body(&event, no_value_on_success);
                return Usual::Key(self.key_answer(status, event.index(), body));
            }
            // No write is answered so.
            Ok(Done::Read(_)) => answer::not_found(),
            Err(error) => error.without_prefix().into_response(),
        };
        let mut response = refused;
        answer::set_cluster(&mut response, self.member.cluster_id);
        Usual::Response(Box::new(response))
    }

    fn key_answer(&self, status: StatusCode, etcd_index: u64, body: Vec<u8>) -> KeyAnswer {
        let ((raft_index, _), raft_term) = (self.member.indexes(), self.member.term());
        KeyAnswer { status, etcd_index, raft_index, raft_term, body }
    }
}

/// Returns the path of a key, with the slash before it, if it stands in a request as it is: clean,
/// without escapes and without a query.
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
    fn only_keys_that_stand_there_as_they_are_are_plain() {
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
