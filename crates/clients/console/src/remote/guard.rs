//! Access control for the local console server.
//!
//! | attacker | defense |
//! |---|---|
//! | a site that uses DNS rebinding | `Host` must be an IP address or `localhost` |
//! | a site that sends cross-origin requests | `Origin` must be this server; no CORS headers |
//! | both of these, and other local users | a random secret in a header |
//!
//! The secret is not a cookie, because browsers send cookies to every port of a host.

use std::io;
use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::HeaderMap;
use http::header::{HOST, HeaderValue, ORIGIN};
use http::uri::Authority;
use tonic::Status;

/// The header that carries the secret. A cookie would also be sent to every other port of this
/// host.
const SECRET: &str = "x-console-secret";
const SECRET_BYTES: usize = 18;

/// A random token that proves that a request comes from the page opened with the printed link.
pub(super) struct Secret(String);

impl Secret {
    pub(super) fn generate() -> io::Result<Self> {
        let mut bytes = [0; SECRET_BYTES];
        let filled = SystemRandom::new().fill(&mut bytes);
        filled.map_err(|_| io::Error::other("the system random number generator failed"))?;
        Ok(Self(BASE64_URL_SAFE_NO_PAD.encode(bytes)))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Rejects a request that does not carry the secret.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Status> {
        let given = headers.get(SECRET).map(HeaderValue::as_bytes).unwrap_or_default();
        // Compare hashes so that the comparison time leaks nothing about the secret.
        if digest(&SHA256, given).as_ref() == digest(&SHA256, self.0.as_bytes()).as_ref() {
            return Ok(());
        }
        Err(Status::permission_denied("open the whole link that etcdctl console has printed"))
    }
}

/// Rejects cross-site requests by checking the `Host` and `Origin` headers.
pub(super) fn check_site(headers: &HeaderMap) -> Result<(), Status> {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    // Accept any port: the request may come through a tunnel from a different one.
    let needs_no_dns = host.parse().is_ok_and(|authority: Authority| {
        let name = authority.host();
        name == "localhost" || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    });
    if !needs_no_dns {
        return Err(Status::permission_denied("address the console by IP address or as localhost"));
    }
    if headers.get(ORIGIN).is_some_and(|origin| *origin != format!("http://{host}")) {
        return Err(Status::permission_denied("requests from other sites are refused"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_same_site_requests_are_admitted() {
        for (host, origin, expected) in [
            ("127.0.0.1:7", None, true),
            ("[::1]:7", Some("http://[::1]:7"), true),
            ("localhost:8", Some("http://localhost:8"), true),
            ("", None, false),
            ("evil.test:7", Some("http://evil.test:7"), false),
            ("127.0.0.1.evil.test:7", None, false),
            ("localhost.evil.test", None, false),
            ("127.0.0.1:7", Some("http://127.0.0.1:70"), false),
            ("127.0.0.1:7", Some("null"), false),
        ] {
            let mut headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static(host))]);
            headers.extend(origin.map(|origin| (ORIGIN, HeaderValue::from_static(origin))));
            assert_eq!(check_site(&headers).is_ok(), expected, "{host} from {origin:?}");
        }
    }
}
