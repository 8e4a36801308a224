//! Parses peer URLs and selects which of a peer's URLs to use.

use hyper::header::HeaderValue;
use hyper::http::uri::Authority;
use quoin_gocompat::{UrlParts, split_fragment};

/// An error in parsing a peer's URLs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The URL list is empty.
    #[error("no peer URLs")]
    Empty,
    /// The URL is neither `scheme://host:port` nor a Unix socket URL.
    #[error("peer URL {0:?} is not of the form http://host:port")]
    Malformed(String),
}

/// The scheme of a peer URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerScheme {
    Http,
    Https,
    /// A Unix socket.
    Unix,
    /// TLS over a Unix socket.
    Unixs,
}

/// A parsed peer URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PeerUrl {
    pub(super) scheme: PeerScheme,
    /// `host:port`, or the path of a Unix socket.
    pub(super) authority: String,
}

impl PeerUrl {
    /// Parses `http://host:port`, or a Unix socket URL: `unix:///a/b`, `unix://b` or `unix:b`. Both
    /// schemes have a TLS variant.
    pub(super) fn parse(text: &str) -> Result<Self, UrlError> {
        let malformed = || UrlError::Malformed(text.to_owned());
        let (without_fragment, _) = split_fragment(text).map_err(|_| malformed())?;
        let parts = UrlParts::split(without_fragment).map_err(|_| malformed())?;

        let scheme = match parts.scheme.as_str() {
            "http" => PeerScheme::Http,
            "https" => PeerScheme::Https,
            "unix" => PeerScheme::Unix,
            "unixs" => PeerScheme::Unixs,
            _ => return Err(malformed()),
        };
        let authority = match scheme {
            PeerScheme::Http | PeerScheme::Https => tcp_address(&parts),
            PeerScheme::Unix | PeerScheme::Unixs => socket_path(&parts),
        };
        Ok(Self { scheme, authority: authority.ok_or_else(malformed)? })
    }

    /// Returns Go's name for the network type.
    pub(super) fn network(&self) -> &'static str {
        match self.scheme {
            PeerScheme::Http | PeerScheme::Https => "tcp",
            PeerScheme::Unix | PeerScheme::Unixs => "unix",
        }
    }

    /// Returns the value of the `Host` header. Unix sockets use `localhost`, because a path may not
    /// be a valid host.
    pub(super) fn host_header(&self) -> HeaderValue {
        match self.scheme {
            PeerScheme::Http | PeerScheme::Https => HeaderValue::try_from(&self.authority)
                .expect("a URI authority is a valid header value"),
            PeerScheme::Unix | PeerScheme::Unixs => HeaderValue::from_static("localhost"),
        }
    }

    /// Returns the host name or IP address to match against a certificate. For a Unix socket, this
    /// is the file name without any `:port` suffix.
    pub(super) fn host(&self) -> &str {
        let name = self.authority.rsplit('/').next().unwrap_or(&self.authority);
        let host = name.rsplit_once(':').map_or(name, |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }
}

/// Returns the `host:port` of a URL that has no other component.
fn tcp_address(parts: &UrlParts<'_>) -> Option<String> {
    // The protocol defines its own paths and uses no user info. Reject both instead of ignoring
    // them.
    let has_path = !matches!(parts.path, "" | "/") || !parts.query.is_empty();
    if has_path || parts.authority.contains('@') {
        return None;
    }

    // The address becomes the `Host` header, so it must also be valid in HTTP.
    let authority: Authority = parts.authority.parse().ok()?;
    authority.port_u16().is_some().then(|| parts.authority.to_owned())
}

/// Returns the socket path of a Unix URL, unless it is empty. See
/// [`quoin_gocompat::Url::socket_path`].
fn socket_path(parts: &UrlParts<'_>) -> Option<String> {
    let path = format!("{}{}", parts.authority, parts.path);
    (!path.is_empty()).then_some(path)
}

/// The URLs of a peer. Uses one URL until it fails, then rotates to the next.
#[derive(Debug)]
pub(super) struct UrlPicker {
    urls: Vec<PeerUrl>,
    picked: usize,
}

impl UrlPicker {
    pub(super) fn new(urls: &[String]) -> Result<Self, UrlError> {
        if urls.is_empty() {
            return Err(UrlError::Empty);
        }

        let urls = urls.iter().map(|url| PeerUrl::parse(url)).collect::<Result<_, _>>()?;
        Ok(Self { urls, picked: 0 })
    }

    pub(super) fn has_urls_of(&self, other: &Self) -> bool {
        self.urls == other.urls
    }

    pub(super) fn hosts(&self) -> impl Iterator<Item = &str> {
        self.urls.iter().map(PeerUrl::host)
    }

    pub(super) fn pick(&self) -> PeerUrl {
        self.urls[self.picked].clone()
    }

    /// Switches to the next URL after `url` failed, unless another task has already switched.
    pub(super) fn unreachable(&mut self, url: &PeerUrl) {
        // All tasks of a peer fail on the same URL, but only the first may advance the selection.
        if self.urls[self.picked] == *url {
            self.picked = (self.picked + 1) % self.urls.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_must_be_scheme_host_port() {
        let check = |url: &str| PeerUrl::parse(url).ok().map(|url| url.authority);
        assert_eq!(check("http://127.0.0.1:2380"), Some("127.0.0.1:2380".to_owned()));
        assert_eq!(check("https://node-1.example:2380/"), Some("node-1.example:2380".to_owned()));
        assert_eq!(check("http://[::1]:2380"), Some("[::1]:2380".to_owned()));
        let host = |url: &str| PeerUrl::parse(url).map(|url| url.host().to_owned());
        assert_eq!(host("https://[::1]:2380"), Ok("::1".to_owned()));
        assert_eq!(host("https://node-1.example:2380"), Ok("node-1.example".to_owned()));
        assert_eq!(check("unix://localhost:2380"), Some("localhost:2380".to_owned()));
        assert_eq!(check("unix:etcd.sock"), Some("etcd.sock".to_owned()));
        assert_eq!(check("unixs:///run/etcd.sock"), Some("/run/etcd.sock".to_owned()));
        assert_eq!(host("unixs:///run/localhost:2380"), Ok("localhost".to_owned()));
        let bad = ["", "127.0.0.1:2380", "http://host", "http://h:1/path", "ftp://h:1", "http://"];
        for bad in bad.into_iter().chain(["unix://", "unix:"]) {
            assert_eq!(check(bad), None, "{bad}");
        }
    }

    #[test]
    fn optional_url_components_are_ignored_or_rejected() {
        let cases = [
            ("HTTP://a:1#fragment", Some("a:1")),
            ("http://[fe80::1%25en0]:1", Some("[fe80::1%25en0]:1")),
            ("unix:localhost:2380?query#fragment", Some("localhost:2380")),
            ("unix:/run/100% etcd.sock", Some("/run/100% etcd.sock")),
            ("http://a:1?query", None),
            ("http://user@a:1", None),
            ("http://a:99999", None),
            ("http:a:1", None),
        ];
        for (url, expected) in cases {
            let authority = PeerUrl::parse(url).ok().map(|url| url.authority);
            assert_eq!(authority.as_deref(), expected, "{url}");
        }
    }

    #[test]
    fn failed_url_advances_selection_once() {
        let urls = ["http://a:1".to_owned(), "http://b:1".to_owned()];
        let mut picker = UrlPicker::new(&urls).expect("both URLs are valid");
        let first = picker.pick();
        picker.unreachable(&first);
        picker.unreachable(&first);
        assert_eq!(picker.pick().authority, "b:1");
        let second = picker.pick();
        picker.unreachable(&second);
        assert_eq!(picker.pick(), first);
        assert_eq!(UrlPicker::new(&[]).err(), Some(UrlError::Empty));
    }
}
