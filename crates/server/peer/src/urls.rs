//! The addresses of a peer, and which of them to try next.

use hyper::Uri;
use hyper::header::HeaderValue;

/// Why a text is not a peer URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// A peer must have an address.
    #[error("no peer URLs")]
    Empty,
    /// The text is neither `scheme://host:port` nor the path of a socket.
    #[error("peer URL {0:?} is not of the form http://host:port")]
    Malformed(String),
}

/// How to reach a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scheme {
    Http,
    Https,
    /// A socket in the file system.
    Unix,
    /// TLS over one.
    Unixs,
}

/// One address of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PeerUrl {
    pub(super) scheme: Scheme,
    /// `host:port`, or the path of a socket.
    pub(super) authority: String,
}

impl PeerUrl {
    pub(super) fn parse(text: &str) -> Result<Self, UrlError> {
        let malformed = || UrlError::Malformed(text.to_owned());
        if let Some(url) = Self::in_file_system(text) {
            return if url.authority.is_empty() { Err(malformed()) } else { Ok(url) };
        }
        let uri: Uri = text.parse().map_err(|_| malformed())?;
        let scheme = match uri.scheme_str() {
            Some("http") => Scheme::Http,
            Some("https") => Scheme::Https,
            _ => return Err(malformed()),
        };
        let authority = uri.authority().ok_or_else(malformed)?;
        // The protocol has its own paths, and no names of users: what would be ignored is refused.
        let bare = uri.path_and_query().is_none_or(|path| path.as_str() == "/");
        if !bare || authority.port_u16().is_none() || authority.as_str().contains('@') {
            return Err(malformed());
        }
        Ok(Self { scheme, authority: authority.as_str().to_owned() })
    }

    /// Reads the URL of a socket in the file system: `unix:///a/b`, `unix://b` or `unix:b`.
    fn in_file_system(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once(':')?;
        let scheme = match scheme {
            "unix" => Scheme::Unix,
            "unixs" => Scheme::Unixs,
            _ => return None,
        };
        let path = rest.strip_prefix("//").unwrap_or(rest);
        let path = path.split(['?', '#']).next().unwrap_or(path);
        Some(Self { scheme, authority: path.to_owned() })
    }

    /// Returns the kind of network, as Go names it.
    pub(super) fn network(&self) -> &'static str {
        match self.scheme {
            Scheme::Http | Scheme::Https => "tcp",
            Scheme::Unix | Scheme::Unixs => "unix",
        }
    }

    /// Returns what a request names as its host. A path may be no host.
    pub(super) fn host_header(&self) -> HeaderValue {
        match self.scheme {
            Scheme::Http | Scheme::Https => HeaderValue::try_from(&self.authority)
                .expect("an authority is made of header bytes"),
            Scheme::Unix | Scheme::Unixs => HeaderValue::from_static("localhost"),
        }
    }

    /// Returns the name or the address of the host, as it stands in a certificate. For a socket it
    /// is the name of the file, without what looks like a port.
    pub(super) fn host(&self) -> &str {
        let name = self.authority.rsplit('/').next().unwrap_or(&self.authority);
        let host = name.rsplit_once(':').map_or(name, |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }
}

/// The addresses of a peer; the first that is not known to fail is used.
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

    /// Moves on to the next address, unless another task has done so already.
    pub(super) fn unreachable(&mut self, url: &PeerUrl) {
        // All tasks of a peer fail at the same address, but only the first of them may move on.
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
    fn a_failing_address_is_left_once() {
        let urls = ["http://a:1".to_owned(), "http://b:1".to_owned()];
        let mut picker = UrlPicker::new(&urls).expect("both URLs are well formed");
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
