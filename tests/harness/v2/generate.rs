//! Generates random requests to every v2 endpoint, mostly to the keys API.
//!
//! See [`crate::v2::auth`] for requests that change users and roles.

use crate::http::{Request, Response};
use crate::rng::Rng;
use crate::v2::keys::KeyRequests;

/// Existing, obsolete and unknown paths whose responses depend only on the request.
const PATHS: &[&str] = &[
    "/v2/machines",
    "/v2/machines/",
    "/v2/machines/x",
    "/v2/members",
    "/v2/members/",
    "/v2/members/leader",
    "/v2/members/leader/",
    "/v2/members/nothing",
    "/v2/members/12ab",
    "/v2/members/0",
    "/v2/members/ffffffffffffffffff",
    "/v2/stats",
    "/v2/stats/",
    "/v2/stats/leader",
    "/v2/stats/nothing",
    "/v2/auth",
    "/v2/auth/",
    "/v2/auth/enable",
    "/v2/auth/enable/",
    "/v2/auth/users",
    "/v2/auth/users/",
    "/v2/auth/users/nobody",
    "/v2/auth/users/a/b",
    "/v2/auth/roles",
    "/v2/auth/roles/",
    "/v2/auth/roles/root",
    "/v2/auth/roles/nothing",
    "/v2/auth/roles/a/b",
    "/v2",
    "/v2/",
    "/v2/keysx",
    "/v2/key",
    "/v1/keys/a",
    "/",
    "/nothing",
    "/v2/../v2/keys",
    "/v2//members",
];

/// Bodies that `/v2/members` rejects.
const MEMBER_BODIES: &[&str] = &[
    "",
    "{",
    "{}",
    "null",
    "[]",
    "{\"peerURLs\":[]}",
    "{\"peerURLs\":null}",
    "{\"peerURLs\":\"http://127.0.0.1:1\"}",
    "{\"peerURLs\":[\"\"]}",
    "{\"peerURLs\":[\"127.0.0.1:1\"]}",
    "{\"peerURLs\":[\"http://127.0.0.1\"]}",
    "{\"peerURLs\":[\"http://127.0.0.1:1/path\"]}",
    "{\"peerURLs\":[\"ftp://127.0.0.1:1\"]}",
    "{\"peerURLs\":[\"http://%zz:1\"]}",
    "{\"peerURLs\":[1]}",
];

/// A generated request and how to send it.
#[derive(Clone, Debug)]
pub enum Step {
    /// A request that gets an immediate response.
    Send(Request),
    /// A watch request, whose response may wait for a later change.
    Wait(Request),
}

/// A deterministic request generator: the same seed and responses produce the same requests.
#[derive(Clone, Debug)]
pub struct Generator {
    rng: Rng,
    keys: KeyRequests,
    /// The peer URL of an existing member.
    peer_url: String,
}

impl Generator {
    /// Creates a generator for empty servers that have a member with `peer_url`.
    pub fn new(seed: u64, peer_url: &str) -> Self {
        let mut rng = Rng::new(seed);
        let keys = KeyRequests::new(rng.fork());
        Self { rng, keys, peer_url: peer_url.to_owned() }
    }

    /// Generates the next request.
    pub fn step(&mut self) -> Step {
        match self.rng.below(100) {
            0..88 => Step::Send(self.keys.request()),
            88..95 => Step::Wait(self.keys.wait()),
            95..98 => Step::Send(self.other()),
            _ => Step::Send(self.member()),
        }
    }

    /// Updates the generator's state from a response.
    pub fn learn(&mut self, response: &Response) {
        self.keys.learn(response);
    }

    /// Returns the generator for the keys API.
    pub fn keys(&mut self) -> &mut KeyRequests {
        &mut self.keys
    }

    fn other(&mut self) -> Request {
        let path = *self.rng.pick(PATHS);
        let method = *self
            .rng
            .pick(&["GET", "GET", "GET", "GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "FOO"]);
        // Never toggle authentication here; it has its own test.
        let method = if path.starts_with("/v2/auth/enable") { "GET" } else { method };
        let query = if self.rng.chance(10) { "?recursive=true" } else { "" };
        Request::new(method, &format!("{path}{query}"))
    }

    /// Generates a members API request that does not change the membership.
    fn member(&mut self) -> Request {
        let body = match self.rng.below(4) {
            0 => format!("{{\"peerURLs\":[\"{}\"]}}", self.peer_url),
            _ => self.rng.pick(MEMBER_BODIES).to_string(),
        };
        let content_type = *self.rng.pick(&[
            "application/json",
            "application/json",
            "application/json; charset=utf-8",
            "Application/JSON;",
            "text/plain",
            "",
        ]);
        let (method, path) = *self.rng.pick(&[
            ("POST", "/v2/members"),
            ("POST", "/v2/members/"),
            ("PUT", "/v2/members/12ab"),
            ("PUT", "/v2/members/"),
            ("PUT", "/v2/members/xyz"),
            ("DELETE", "/v2/members/12ab"),
            ("DELETE", "/v2/members/xyz"),
            ("DELETE", "/v2/members"),
        ]);
        let request = Request::new(method, path);
        if content_type.is_empty() {
            return Request { body: body.into_bytes(), ..request };
        }
        request.body(content_type, &body)
    }
}
