//! Who may use the local server.
//!
//! | attacker | stopped by |
//! |---|---|
//! | a site whose name is rebound to this address | `Host` must be an IP address or `localhost` |
//! | a site that sends requests to this address | `Origin` must be this server; no CORS headers |
//! | both of them, and other users of this machine | a random secret in a header |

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

/// A header and not a cookie, which a browser would also send to every other port of this host.
const SECRET: &str = "x-console-secret";
const SECRET_BYTES: usize = 18;

/// Proves that a request comes from the page that the printed link has opened.
pub(super) struct Secret(String);

impl Secret {
    pub(super) fn generate() -> io::Result<Self> {
        let mut bytes = [0; SECRET_BYTES];
        let filled = SystemRandom::new().fill(&mut bytes);
        filled.map_err(|_| io::Error::other("the system provides no random numbers"))?;
        Ok(Self(BASE64_URL_SAFE_NO_PAD.encode(bytes)))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Refuses a request that does not carry the secret.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Status> {
        let given = headers.get(SECRET).map(HeaderValue::as_bytes).unwrap_or_default();
        // The time that it takes to compare hashes says nothing about the secret.
        if digest(&SHA256, given).as_ref() == digest(&SHA256, self.0.as_bytes()).as_ref() {
            return Ok(());
        }
        Err(Status::permission_denied("open the whole link that etcdctl console has printed"))
    }
}

/// Refuses a request that a page of another site has made.
pub(super) fn check_site(headers: &HeaderMap) -> Result<(), Status> {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    // Any port will do: a tunnel may lead here from another one.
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
    fn only_the_own_site_is_admitted() {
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
