//! Listener and member URLs (`http`, `https`, `unix`, `unixs`), with etcd's validation and Go's
//! error messages.
//!
//! A URL keeps its original text, except that the scheme is lowercased, because members compare and
//! hash the text.

use std::fmt;
use std::net::IpAddr;

use crate::quote;

/// The transport that a URL specifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// TCP.
    Http,
    /// TLS over TCP.
    Https,
    /// A Unix domain socket.
    Unix,
    /// TLS over a Unix domain socket.
    Unixs,
}

/// A listener or member URL. Equality and ordering compare the text.
#[derive(Clone, Debug)]
pub struct Url {
    text: String,
    scheme: Scheme,
    authority: String,
    path: String,
}

impl Url {
    /// Parses a URL, ignoring surrounding whitespace.
    ///
    /// # Errors
    ///
    /// Returns Go's message for a malformed URL, and etcd's for a URL that is not a usable address.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let parts = UrlParts::parse(text).map_err(|reason| {
            let text = quote(text);
            format!("parse {text}: {reason}")
        })?;

        let scheme = match parts.scheme.as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "unix" => Scheme::Unix,
            "unixs" => Scheme::Unixs,
            _ => {
                return Err(format!("URL scheme must be http, https, unix, or unixs: {text}"));
            }
        };
        if matches!(scheme, Scheme::Http | Scheme::Https) {
            if split_host_port(parts.authority).is_none() {
                return Err(format!("URL address does not have the form \"host:port\": {text}"));
            }
            if !parts.path.is_empty() {
                return Err(format!("URL must not contain a path: {text}"));
            }
        }

        let text = format!("{}{}", parts.scheme, &text[parts.scheme.len()..]);
        Ok(Self { text, scheme, authority: parts.authority.into(), path: parts.path.into() })
    }

    /// Parses a comma-separated list and sorts it, as etcd does, so that lists compare equal
    /// regardless of order.
    ///
    /// # Errors
    ///
    /// Returns the error of the first invalid URL.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let urls: Result<Vec<Self>, String> = text.split(',').map(Self::parse).collect();
        let mut urls = urls?;
        urls.sort();
        Ok(urls)
    }

    /// Returns the scheme.
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Returns whether the scheme uses TLS.
    pub fn is_tls(&self) -> bool {
        matches!(self.scheme, Scheme::Https | Scheme::Unixs)
    }

    /// Returns whether the URL names a Unix domain socket.
    pub fn is_unix(&self) -> bool {
        matches!(self.scheme, Scheme::Unix | Scheme::Unixs)
    }

    /// Returns the URL's text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the host and port as written, such as `[::1]:2379`.
    pub fn host_port(&self) -> String {
        self.authority.clone()
    }

    /// Returns the host without brackets; it may be empty.
    pub fn host(&self) -> &str {
        split_host_port(&self.authority).map_or(self.authority.as_str(), |(host, _)| host)
    }

    /// Returns the port as written; it may be empty.
    pub fn port_text(&self) -> &str {
        split_host_port(&self.authority).map_or("", |(_, port)| port)
    }

    /// Returns the port, or `None` if it is missing or out of range.
    pub fn port(&self) -> Option<u16> {
        self.port_text().parse().ok()
    }

    /// Returns the Unix socket path, relative or absolute. As in etcd, the authority is the start
    /// of the path: `unix://localhost:2379` and `unix:localhost:2379` both name the file
    /// `localhost:2379`.
    pub fn socket_path(&self) -> String {
        format!("{}{}", self.authority, self.path)
    }

    /// Returns the address to bind: the host and port, or the Unix socket path.
    pub fn address(&self) -> String {
        if self.is_unix() { self.socket_path() } else { self.host_port() }
    }

    /// Returns a URL with the same scheme and a different host and port.
    #[must_use]
    pub fn with_authority(&self, authority: String) -> Self {
        let scheme = match self.scheme {
            Scheme::Http => "http",
            Scheme::Https => "https",
            Scheme::Unix => "unix",
            Scheme::Unixs => "unixs",
        };
        let text = format!("{scheme}://{authority}");
        Self { text, scheme: self.scheme, authority, path: String::new() }
    }

    /// Checks that a listener can bind the URL: a TCP host must be an IP address or `localhost`.
    ///
    /// # Errors
    ///
    /// Returns etcd's message for any other host.
    pub fn check_bindable(&self) -> Result<(), String> {
        let host = self.host();
        if self.is_unix() || host == "localhost" || host.parse::<IpAddr>().is_ok() {
            return Ok(());
        }
        Err(format!("expected IP in URL for binding ({self})"))
    }

    /// Checks that the URL can be advertised: a TCP URL needs a host.
    ///
    /// # Errors
    ///
    /// Returns etcd's message if the host is empty.
    pub fn check_reachable(&self) -> Result<(), String> {
        if !self.is_unix() && self.host().is_empty() {
            return Err(format!("unexpected empty host ({self})"));
        }
        Ok(())
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl PartialEq for Url {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Url {}

impl PartialOrd for Url {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Url {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.text.cmp(&other.text)
    }
}

/// Splits `host:port` or `[host]:port`, as Go's `net.SplitHostPort` does. Either part may be empty.
pub fn split_host_port(authority: &str) -> Option<(&str, &str)> {
    let (host, port) = authority.rsplit_once(':')?;
    match host.strip_prefix('[') {
        Some(host) => host.strip_suffix(']').map(|host| (host, port)),
        None if host.contains(['[', ']', ':']) => None,
        None => Some((host, port)),
    }
}

/// The components of a URL, split as Go's `url.Parse` does, but not unescaped.
#[derive(Debug)]
pub struct UrlParts<'a> {
    /// The scheme in lower case, or empty.
    pub scheme: String,
    /// Whether no slash follows the scheme, as in `localhost:2379`. `path` then holds the rest.
    pub is_opaque: bool,
    /// The user, host and port.
    pub authority: &'a str,
    /// The path.
    pub path: &'a str,
    /// The query, without its question mark.
    pub query: &'a str,
}

impl<'a> UrlParts<'a> {
    /// Splits a URL whose fragment was removed by [`split_fragment`].
    ///
    /// # Errors
    /// Returns Go's reason if the URL is malformed.
    pub fn split(text: &'a str) -> Result<Self, String> {
        let (scheme, rest) = split_scheme(text)?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let is_opaque = !scheme.is_empty() && !rest.starts_with('/');
        if !is_opaque && rest.split('/').next().is_some_and(|segment| segment.contains(':')) {
            return Err("first path segment in URL cannot contain colon".to_owned());
        }
        let (authority, path) = match rest.strip_prefix("//") {
            Some(rest) if !scheme.is_empty() || !rest.starts_with('/') => {
                rest.split_at(rest.find('/').unwrap_or(rest.len()))
            }
            _ => ("", rest),
        };
        Ok(Self { scheme, is_opaque, authority, path, query })
    }

    /// Splits the authority into the user and the host, which includes the port.
    ///
    /// # Errors
    /// Returns Go's reason if the host or the port is malformed.
    pub fn user_and_host(&self) -> Result<(Option<&'a str>, &'a str), String> {
        let (user, host) = self.split_user();
        check_authority(host)?;
        Ok((user, host))
    }

    /// Like [`Self::user_and_host`], but accepts any host in brackets, as etcd 3.4's clients do.
    ///
    /// # Errors
    /// Returns Go's reason if the host or the port is malformed.
    pub fn dialed_user_and_host(&self) -> Result<(Option<&'a str>, &'a str), String> {
        let (user, host) = self.split_user();
        let is_bracketed = host.starts_with('[') && host.contains(']');
        if is_bracketed && check_authority(&host.replace(['[', ']'], "")).is_ok() {
            return Ok((user, host));
        }
        self.user_and_host()
    }

    fn split_user(&self) -> (Option<&'a str>, &'a str) {
        match self.authority.rsplit_once('@') {
            Some((user, host)) => (Some(user), host),
            None => (None, self.authority),
        }
    }

    /// Splits and validates a URL of any scheme, and drops the user from its authority.
    ///
    /// # Errors
    /// Returns Go's reason if the URL is malformed.
    pub fn parse(text: &'a str) -> Result<Self, String> {
        let (rest, fragment) = split_fragment(text)?;
        check_escapes(fragment)?;
        let mut parts = Self::split(rest)?;
        if !parts.is_opaque {
            (_, parts.authority) = parts.user_and_host()?;
            check_escapes(parts.path)?;
        }
        Ok(parts)
    }
}

/// Returns the host and port that a client dials for a URL, or `None` if they are malformed. The
/// result is empty if the URL has no host. See [`UrlParts::dialed_user_and_host`].
pub fn dialed_host_port(url: &str) -> Option<&str> {
    let (url, _) = split_fragment(url).ok()?;
    let (_, host_port) = UrlParts::split(url).ok()?.dialed_user_and_host().ok()?;
    Some(host_port)
}

/// Splits a URL at its first `#`.
///
/// # Errors
/// Returns Go's reason if the URL contains a control character.
pub fn split_fragment(text: &str) -> Result<(&str, &str), String> {
    if text.chars().any(|c| c.is_ascii_control()) {
        return Err("net/url: invalid control character in URL".to_owned());
    }
    Ok(text.split_once('#').unwrap_or((text, "")))
}

/// Splits `scheme:rest`. The scheme is empty if the text does not start with a valid one.
fn split_scheme(text: &str) -> Result<(String, &str), String> {
    for (position, character) in text.char_indices() {
        match character {
            'a'..='z' | 'A'..='Z' => {}
            '0'..='9' | '+' | '-' | '.' if position > 0 => {}
            ':' if position == 0 => return Err("missing protocol scheme".to_owned()),
            ':' => return Ok((text[..position].to_ascii_lowercase(), &text[position + 1..])),
            _ => break,
        }
    }
    Ok((String::new(), text))
}

fn check_authority(authority: &str) -> Result<(), String> {
    if let Some(bracketed) = authority.strip_prefix('[') {
        let Some((host, after)) = bracketed.rsplit_once(']') else {
            return Err("missing ']' in host".to_owned());
        };
        check_port(after)?;
        let address = host.split('%').next().unwrap_or(host);
        return match address.parse::<IpAddr>() {
            Ok(IpAddr::V6(_)) => Ok(()),
            Ok(IpAddr::V4(_)) => Err("invalid IP-literal".to_owned()),
            Err(_) => {
                Err(format!("invalid host: ParseAddr({}): unable to parse IP", quote(address)))
            }
        };
    }

    if let Some(colon) = authority.find(':') {
        check_port(&authority[colon..])?;
    }

    // Go allows percent-encoding in a host only for non-ASCII bytes. This parser allows none.
    if let Some(escape) = authority.find('%') {
        let escape: String = authority[escape..].chars().take(3).collect();
        return Err(format!("invalid URL escape {}", quote(&escape)));
    }
    match authority.chars().find(|c| matches!(c, ' ' | '^' | '`' | '{' | '|' | '}' | '\\')) {
        Some(bad) => Err(format!("invalid character {} in host name", quote(bad.to_string()))),
        None => Ok(()),
    }
}

/// Checks that the text after a host is empty, or a colon and digits.
fn check_port(after: &str) -> Result<(), String> {
    let digits = after.strip_prefix(':');
    if after.is_empty() || digits.is_some_and(|port| port.chars().all(|c| c.is_ascii_digit())) {
        return Ok(());
    }
    Err(format!("invalid port {} after host", quote(after)))
}

fn check_escapes(text: &str) -> Result<(), String> {
    for (position, _) in text.match_indices('%') {
        let escape: String = text[position..].chars().take(3).collect();
        let digits = escape.chars().skip(1).filter(char::is_ascii_hexdigit).count();
        if digits != 2 {
            return Err(format!("invalid URL escape {}", quote(&escape)));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_rejected(text: &str, error: &str) {
        let result = Url::parse(text).map(|url| url.to_string());
        assert_eq!(result, Err(error.to_owned()), "{text}");
    }

    #[test]
    fn invalid_urls_fail_with_etcd_messages() {
        let form = "URL address does not have the form \"host:port\": ";
        let scheme = "URL scheme must be http, https, unix, or unixs: ";
        for text in ["http://1.2.3.4", "http:a:1", "http://[::1]"] {
            assert_rejected(text, &format!("{form}{text}"));
        }
        for text in ["foo", "a:1", "localhost:2380", "http", "ftp://a:1", ""] {
            assert_rejected(text, &format!("{scheme}{text}"));
        }
        assert_rejected("http://1.2.3.4:1/", "URL must not contain a path: http://1.2.3.4:1/");
        assert_rejected("http:///a", &format!("{form}http:///a"));
        let colon = "first path segment in URL cannot contain colon";
        assert_rejected("127.0.0.1:2380", &format!("parse \"127.0.0.1:2380\": {colon}"));
        assert_rejected("1http://a", &format!("parse \"1http://a\": {colon}"));
        assert_rejected("://x", "parse \"://x\": missing protocol scheme");
        assert_rejected("http://a:x", "parse \"http://a:x\": invalid port \":x\" after host");
        assert_rejected("http://a:b:1", "parse \"http://a:b:1\": invalid port \":b:1\" after host");
        assert_rejected(
            "http://[::1]2:3",
            "parse \"http://[::1]2:3\": invalid port \"2:3\" after host",
        );
        assert_rejected("http://[::1:1", "parse \"http://[::1:1\": missing ']' in host");
        assert_rejected("http://[1.2.3.4]:5", "parse \"http://[1.2.3.4]:5\": invalid IP-literal");
        assert_rejected(
            "http://[a]:1",
            "parse \"http://[a]:1\": invalid host: ParseAddr(\"a\"): unable to parse IP",
        );
        assert_rejected(
            "http://a b:1",
            "parse \"http://a b:1\": invalid character \" \" in host name",
        );
        assert_rejected("http://%41:1", "parse \"http://%41:1\": invalid URL escape \"%41\"");
        assert_rejected("%zz", "parse \"%zz\": invalid URL escape \"%zz\"");
    }

    #[test]
    fn parses_urls_that_etcd_accepts() {
        let cases = [
            (" http://a:1 ", "http://a:1", "a", Some(1)),
            ("HTTPS://A:02", "https://A:02", "A", Some(2)),
            ("http://[::1]:0", "http://[::1]:0", "::1", Some(0)),
            ("http://[fe80::1%25en0]:1", "http://[fe80::1%25en0]:1", "fe80::1%25en0", Some(1)),
            ("http://u:p@a:1?q#f", "http://u:p@a:1?q#f", "a", Some(1)),
            ("http://:1", "http://:1", "", Some(1)),
            ("http://a:", "http://a:", "a", None),
            ("http://a:99999", "http://a:99999", "a", None),
        ];
        for (given, text, host, port) in cases {
            let url = Url::parse(given).expect("etcd accepts it");
            assert_eq!((url.as_str(), url.host(), url.port()), (text, host, port), "{given}");
        }
    }

    #[test]
    fn socket_path_starts_with_the_authority() {
        let cases = [
            ("unix://a:1", "a:1"),
            ("unix:a:1", "a:1"),
            ("unix:///tmp/a", "/tmp/a"),
            ("unix:/tmp/a", "/tmp/a"),
            ("unixs://x/y", "x/y"),
        ];
        for (text, path) in cases {
            let url = Url::parse(text).expect("etcd accepts it");
            assert!(url.is_unix());
            assert_eq!((url.socket_path(), url.address()), (path.to_owned(), path.to_owned()));
        }
    }

    #[test]
    fn host_and_port_split_as_in_go() {
        assert_eq!(split_host_port("a:1"), Some(("a", "1")));
        assert_eq!(split_host_port("[::1]:"), Some(("::1", "")));
        assert_eq!(split_host_port(":http"), Some(("", "http")));
        for text in ["a", "[::1]", "::1:2", "[::1:2", "a]:1"] {
            assert_eq!(split_host_port(text), None, "{text}");
        }
    }

    #[test]
    fn a_list_is_sorted() {
        let urls = Url::parse_list("unix:a,http://b:10,http://b:9").expect("three URLs");
        let texts: Vec<&str> = urls.iter().map(Url::as_str).collect();
        assert_eq!(texts, ["http://b:10", "http://b:9", "unix:a"]);
    }
}
