//! Parses endpoint strings into addresses.
//!
//! Parsing never fails. An invalid endpoint behaves like a server that is down, because the other
//! endpoints may still work.

use quoin_gocompat::{dialed_host_port, split_host_port};

/// A parsed endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// The endpoint without its scheme: `host:port`, or a socket path.
    pub(crate) authority: String,
    pub(crate) address: Address,
    pub(crate) security: Security,
}

/// The TLS requirement implied by an endpoint's scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Security {
    /// The endpoint requires TLS.
    Tls,
    /// The endpoint uses plaintext.
    Plain,
    /// The scheme does not specify; the client's options decide.
    Unspecified,
}

/// The address to dial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Address {
    /// `host:port`; the host may be a name.
    Tcp(String),
    /// The path of a Unix socket.
    Unix(String),
    /// An invalid address, with the error message.
    Invalid(String),
}

impl Endpoint {
    pub(crate) fn parse(text: &str) -> Self {
        let text = text.trim();
        let (scheme, rest) = text.split_once(':').unwrap_or(("", text));
        // URL schemes are case-insensitive.
        let scheme = scheme.to_ascii_lowercase();
        let after_slashes = rest.strip_prefix("//");
        let security = match scheme.as_str() {
            "https" if after_slashes.is_some() => Security::Tls,
            "unixs" => Security::Tls,
            "http" if after_slashes.is_some() => Security::Plain,
            _ => Security::Unspecified,
        };

        // As in etcd, a socket path is taken literally, even if it is not valid in a URL.
        if matches!(scheme.as_str(), "unix" | "unixs") {
            let path = after_slashes.unwrap_or(rest);
            let address = Address::Unix(path.to_owned());
            return Self { authority: path.to_owned(), address, security };
        }

        if security != Security::Unspecified
            && let Some(host_port) = dialed_host_port(text)
        {
            return Self { authority: host_port.to_owned(), address: tcp(host_port), security };
        }

        // etcd's client dials any other text as it is.
        let authority = after_slashes.unwrap_or(text).to_owned();
        Self { authority, address: tcp(text), security }
    }

    /// Returns the authority for requests: `host:port`, or the file name of a Unix socket.
    pub(crate) fn server(&self) -> &str {
        match &self.address {
            Address::Unix(path) => path.rsplit('/').next().unwrap_or(path),
            Address::Tcp(_) | Address::Invalid(_) => &self.authority,
        }
    }

    /// Returns the name to verify the server's certificate against: the authority without its port.
    pub(crate) fn host(&self) -> &str {
        let server = self.server();
        split_host_port(server).map_or(server, |(host, _)| host)
    }
}

fn tcp(text: &str) -> Address {
    let Some((host, port)) = text.rsplit_once(':') else {
        let reason = if text.is_empty() {
            "missing address".to_owned()
        } else {
            format!("address {text}: missing port in address")
        };
        return Address::Invalid(reason);
    };
    let bracketed = host.starts_with('[') && host.ends_with(']');
    if host.contains(':') && !bracketed {
        return Address::Invalid(format!("address {text}: too many colons in address"));
    }
    if port.is_empty() || !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return Address::Invalid(format!("lookup tcp/{port}: unknown port"));
    }
    if port.parse::<u16>().is_err() {
        return Address::Invalid(format!("address {port}: invalid port"));
    }
    Address::Tcp(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, authority: &str, address: Address) {
        let endpoint = Endpoint::parse(text);
        assert_eq!((endpoint.authority.as_str(), endpoint.address), (authority, address));
    }

    #[test]
    fn plain_addresses_are_parsed() {
        check("127.0.0.1:2379", "127.0.0.1:2379", Address::Tcp("127.0.0.1:2379".into()));
        check(" etcd-0:2379 ", "etcd-0:2379", Address::Tcp("etcd-0:2379".into()));
        check("[::1]:2379", "[::1]:2379", Address::Tcp("[::1]:2379".into()));
        check(":2379", ":2379", Address::Tcp(":2379".into()));
    }

    #[test]
    fn urls_are_parsed() {
        check("http://h:1/x?y", "h:1", Address::Tcp("h:1".into()));
        check("unix:///run/etcd.sock", "/run/etcd.sock", Address::Unix("/run/etcd.sock".into()));
        check("unix:local", "local", Address::Unix("local".into()));
        check("https://h:1/x", "h:1", Address::Tcp("h:1".into()));
        check("unixs:///run/etcd.sock", "/run/etcd.sock", Address::Unix("/run/etcd.sock".into()));
    }

    #[test]
    fn scheme_determines_tls() {
        for (text, security, host) in [
            ("https://h:1", Security::Tls, "h"),
            ("HTTPS://[::1]:1/", Security::Tls, "::1"),
            ("unixs:///run/etcd.sock", Security::Tls, "etcd.sock"),
            ("unixs:s", Security::Tls, "s"),
            ("unixs://localhost:1", Security::Tls, "localhost"),
            ("unixs://a:b:1", Security::Tls, "a:b:1"),
            ("https://u:p@[fe80::1%25en0]:1", Security::Tls, "fe80::1%25en0"),
            ("http://h:1", Security::Plain, "h"),
            ("unix://s", Security::Unspecified, "s"),
            ("10.0.0.1:2379", Security::Unspecified, "10.0.0.1"),
        ] {
            let endpoint = Endpoint::parse(text);
            assert_eq!((endpoint.security, endpoint.host()), (security, host), "{text}");
        }
    }

    /// etcd's clients accept `HTTP://...` and URLs with a user. Neither may be rejected as an
    /// address with too many colons.
    #[test]
    fn uppercase_schemes_and_userinfo_are_accepted() {
        for text in ["HTTP://h:1", "Http://h:1/", "http://user:word@h:1"] {
            check(text, "h:1", Address::Tcp("h:1".into()));
        }
        check("UNIX:///s", "/s", Address::Unix("/s".into()));
    }

    #[test]
    fn any_host_may_be_in_brackets() {
        for host in ["h", "127.0.0.1"] {
            let endpoint = Endpoint::parse(&format!("http://[{host}]:1"));
            assert_eq!(endpoint.address, Address::Tcp(format!("[{host}]:1")));
            assert_eq!(endpoint.host(), host);
        }
    }

    #[test]
    fn url_that_go_rejects_is_dialed_as_an_address() {
        for text in ["http://h:x", "http://[::1]:x", "https://a|b:1"] {
            let reason = format!("address {text}: too many colons in address");
            assert_eq!(Endpoint::parse(text).address, Address::Invalid(reason));
        }
    }

    #[test]
    fn invalid_addresses_keep_their_error() {
        let reason = "address h: missing port in address".to_owned();
        check("h", "h", Address::Invalid(reason));
        check("", "", Address::Invalid("missing address".into()));
        let reason = "address ::1:2379: too many colons in address".to_owned();
        check("::1:2379", "::1:2379", Address::Invalid(reason));
        let invalid = |reason: &str| Address::Invalid(reason.to_owned());
        check("h:1/", "h:1/", invalid("lookup tcp/1/: unknown port"));
        check("http://h:99999", "h:99999", invalid("address 99999: invalid port"));
        check("http://h:x", "h:x", invalid("address http://h:x: too many colons in address"));
        check("ftp://h:1", "h:1", invalid("address ftp://h:1: too many colons in address"));
    }
}
