//! Parses and formats URLs as Go's `net/url` does, because the v2 tools echo URLs in errors and
//! `--debug` output.
//!
//! The path is stored as unescaped bytes, and is escaped when it is displayed or sent.

use std::fmt;

pub use quoin_gocompat::canonical_path;
use quoin_gocompat::{UrlParts, escape_path, split_fragment, split_host_port, unescape};
pub(super) use quoin_gocompat::{clean_path, escape_query};

use super::Error;

/// A parsed URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Url {
    /// The scheme in lower case; empty if there is none.
    pub scheme: String,
    /// The text after the scheme if no slash follows it, such as `2379` in `localhost:2379`.
    /// Otherwise empty.
    pub opaque: String,
    /// `user:password` as written, before the `@`.
    pub user: Option<String>,
    /// Host and port as written.
    pub host: String,
    /// The unescaped path.
    pub path: Vec<u8>,
    /// The escaped query, without the `?`.
    pub query: String,
}

impl Url {
    /// Parses a URL.
    ///
    /// # Errors
    /// Returns Go's error message if `text` is not a valid URL.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let fault = |reason: String| Error::Text(format!("parse {text:?}: {reason}"));
        let (bare, _) = split_fragment(text).map_err(fault)?;
        let parts = UrlParts::split(bare).map_err(fault)?;
        let mut url =
            Self { scheme: parts.scheme.clone(), query: parts.query.to_owned(), ..Self::default() };
        if parts.is_opaque {
            parts.path.clone_into(&mut url.opaque);
            return Ok(url);
        }

        let (user, host) = parts.dialed_user_and_host().map_err(fault)?;
        url.user = user.map(str::to_owned);
        host.clone_into(&mut url.host);
        url.path = unescape(parts.path.as_bytes(), false).map_err(|escape| {
            fault(format!("invalid URL escape {:?}", String::from_utf8_lossy(escape)))
        })?;
        Ok(url)
    }

    /// Returns the HTTP request target: the escaped path (at least `/`) and the query.
    pub fn request_target(&self) -> String {
        let path = if self.path.is_empty() { "/".to_owned() } else { escape_path(&self.path) };
        if self.query.is_empty() { path } else { format!("{path}?{}", self.query) }
    }

    /// Returns the host without IPv6 brackets, and the port if there is one.
    pub fn host_and_port(&self) -> (&str, Option<&str>) {
        match split_host_port(&self.host) {
            Some((host, port)) => (host, Some(port).filter(|port| !port.is_empty())),
            None => (self.host.trim_start_matches('[').trim_end_matches(']'), None),
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.scheme.is_empty() {
            write!(f, "{}:", self.scheme)?;
        }

        if !self.opaque.is_empty() {
            f.write_str(&self.opaque)?;
        } else {
            let has_authority = !self.host.is_empty() || self.user.is_some();
            if has_authority || !self.scheme.is_empty() && !self.path.is_empty() {
                f.write_str("//")?;
            }
            if let Some(user) = &self.user {
                write!(f, "{user}@")?;
            }
            f.write_str(&self.host)?;
            if !self.host.is_empty() && self.path.first().is_some_and(|&first| first != b'/') {
                f.write_str("/")?;
            }
            f.write_str(&escape_path(&self.path))?;
        }

        if !self.query.is_empty() {
            write!(f, "?{}", self.query)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn shown(text: &str, expected: &str) {
        match Url::parse(text) {
            Ok(url) => assert_eq!(url.to_string(), expected),
            Err(error) => assert_eq!(error.to_string(), expected),
        }
    }

    #[test]
    fn parsing_and_display_match_go() {
        shown("http://127.0.0.1:2379", "http://127.0.0.1:2379");
        shown("HTTP://h:1/a%20b?x=y#z", "http://h:1/a%20b?x=y");
        shown("localhost:2379", "localhost:2379");
        shown("http://u:p@h", "http://u:p@h");
        shown("http://[::1]:2379/", "http://[::1]:2379/");
        let colon = "first path segment in URL cannot contain colon";
        shown("127.0.0.1:2379", &format!("parse \"127.0.0.1:2379\": {colon}"));
        shown(" http://h", &format!("parse \" http://h\": {colon}"));
        shown("http://h:x", "parse \"http://h:x\": invalid port \":x\" after host");
        shown("http://[::1", "parse \"http://[::1\": missing ']' in host");
        shown(":1", "parse \":1\": missing protocol scheme");
        shown("http://h/%zz", "parse \"http://h/%zz\": invalid URL escape \"%zz\"");
    }

    #[test]
    fn bare_host_parses_as_a_host_after_adding_a_scheme() {
        let mut url = Url::parse("127.0.0.1").unwrap();
        url.scheme = "http".to_owned();
        assert_eq!(url.to_string(), "http://127.0.0.1");
        assert_eq!(Url::parse(&url.to_string()).unwrap().host, "127.0.0.1");
    }

    #[test]
    fn host_and_port_are_split() {
        let parts = |text| {
            let url = Url::parse(text).unwrap();
            let (host, port) = url.host_and_port();
            (host.to_owned(), port.map(str::to_owned))
        };
        assert_eq!(parts("http://h:1"), ("h".to_owned(), Some("1".to_owned())));
        assert_eq!(parts("http://h"), ("h".to_owned(), None));
        assert_eq!(parts("http://[::1]:1"), ("::1".to_owned(), Some("1".to_owned())));
        assert_eq!(parts("http://[::1]"), ("::1".to_owned(), None));
        assert_eq!(parts("http://[127.0.0.1]:1"), ("127.0.0.1".to_owned(), Some("1".to_owned())));
    }

    #[test]
    fn paths_are_cleaned_and_escaped() {
        assert_eq!(canonical_path(b"/v2/keys//a/../b/./c/"), b"/v2/keys/b/c/");
        assert_eq!(clean_path(b"/v2/members/"), b"/v2/members");
        assert_eq!(clean_path(b"../.."), b"/");
        assert_eq!(escape_path("/a b?c#%d/\u{e9}!*".as_bytes()), "/a%20b%3Fc%23%25d/%C3%A9%21%2A");
        assert_eq!(escape_query(b"x y&<>~"), "x+y%26%3C%3E~");
    }
}
