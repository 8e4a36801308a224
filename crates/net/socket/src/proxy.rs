//! HTTP proxy support: `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, with the rules of Go's
//! `net/http` and grpc-go.

use std::net::IpAddr;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::header::{HeaderValue, PROXY_AUTHORIZATION};
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::resolver::split_host_port;

/// Maximum size of the response to a CONNECT request.
const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// The proxy settings. As in Go, the environment is read only once.
static PROXIES: LazyLock<Proxies> = LazyLock::new(|| {
    let read = |name: &str| {
        let set = [name.to_owned(), name.to_lowercase()].map(|name| std::env::var(name).ok());
        set.into_iter().flatten().find(|value| !value.is_empty())
    };
    let proxy = |name| read(name).map(|url| Proxy::parse(name, &url));
    let exempt = read("NO_PROXY").unwrap_or_default().to_lowercase();
    Proxies { http: proxy("HTTP_PROXY"), https: proxy("HTTPS_PROXY"), exempt }
});

/// Selects the proxy variable that applies to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyMode {
    /// No proxy. Used for raw TCP.
    Direct,
    /// `HTTP_PROXY`, for plain HTTP. Each request needs [`prepare_request`].
    Forward,
    /// `HTTPS_PROXY` with CONNECT, for HTTPS and for all gRPC.
    Tunnel,
}

impl ProxyMode {
    /// Returns [`Self::Direct`] if `host:port` has no proxy in this mode, and else this mode.
    #[must_use]
    pub fn for_address(self, address: &str) -> Self {
        if select(self, address).is_some() { self } else { Self::Direct }
    }
}

struct Proxies {
    http: Option<Result<Proxy, String>>,
    https: Option<Result<Proxy, String>>,
    exempt: String,
}

pub(crate) struct Proxy {
    pub(crate) address: String,
    authorization: Option<String>,
}

/// Returns the proxy to use for `host:port`, or `None` for a direct connection. The inner error
/// means that the proxy variable is invalid.
pub(crate) fn select(route: ProxyMode, address: &str) -> Option<&'static Result<Proxy, String>> {
    let proxy = match route {
        ProxyMode::Direct => None,
        ProxyMode::Forward => PROXIES.http.as_ref(),
        ProxyMode::Tunnel => PROXIES.https.as_ref(),
    };
    proxy.filter(|_| !is_exempt(&PROXIES.exempt, address))
}

/// Returns true if plain HTTP requests for `host:port` go to a proxy.
pub fn is_forwarded(address: &str) -> bool {
    select(ProxyMode::Forward, address).is_some()
}

/// If requests for `host:port` go through an HTTP proxy, rewrites `request` to an absolute URI and
/// adds the proxy credentials.
pub fn prepare_request<B>(request: &mut http::Request<B>, address: &str) {
    let Some(Ok(proxy)) = select(ProxyMode::Forward, address) else { return };
    if let Ok(uri) = format!("http://{address}{}", request.uri()).parse() {
        *request.uri_mut() = uri;
    }
    if let Some(Ok(value)) = proxy.authorization.as_deref().map(HeaderValue::from_str) {
        request.headers_mut().insert(PROXY_AUTHORIZATION, value);
    }
}

impl Proxy {
    /// Parses `[http://][user[:password]@]host[:port]`. Unlike in a URL, the password may contain
    /// an unescaped `/`, `?` or `#`.
    fn parse(variable: &str, url: &str) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        if !scheme.eq_ignore_ascii_case("http") {
            return Err(format!("{variable} has the scheme {scheme}, but only http is supported"));
        }
        let (user, host) = rest.rsplit_once('@').map_or((None, rest), |it| (Some(it.0), it.1));
        let host = host.split('/').next().unwrap_or(host);
        let address =
            if split_host_port(host).is_some() { host.into() } else { format!("{host}:80") };
        let authorization = user.map(|user| {
            let pair = if user.contains(':') { user.to_owned() } else { format!("{user}:") };
            format!("Basic {}", BASE64_STANDARD.encode(Vec::from_iter(percent_decode_str(&pair))))
        });
        Ok(Self { address, authorization })
    }

    /// Sends CONNECT on `stream`, a connection to this proxy, to open a tunnel to `address`.
    pub(crate) async fn open_tunnel(
        &self,
        stream: &mut TcpStream,
        address: &str,
    ) -> Result<(), String> {
        let login = self.authorization.as_ref().map(|it| format!("Proxy-Authorization: {it}\r\n"));
        let login = login.unwrap_or_default();
        let request = format!("CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n{login}\r\n");
        let failed = |error| format!("{}: {}", self.address, crate::reason(&error));
        stream.write_all(request.as_bytes()).await.map_err(failed)?;
        // Read byte by byte, to avoid consuming tunneled data that directly follows the response.
        let mut response = Vec::new();
        while !response.ends_with(b"\n\r\n") && !response.ends_with(b"\n\n") {
            if response.len() == RESPONSE_BYTES_MAX {
                return Err(format!("{}: the response is too long", self.address));
            }
            response.push(stream.read_u8().await.map_err(failed)?);
        }
        let response = String::from_utf8_lossy(&response);
        let status = response.lines().next().and_then(|line| line.split_once(' '));
        match status.map_or("", |(_, status)| status) {
            status if status.starts_with("200") => Ok(()),
            status => Err(format!("{} responds with {status:?}", self.address)),
        }
    }
}

/// Returns whether `host:port` bypasses the proxy because it is local or matches `list`, the
/// lowercased `NO_PROXY`.
fn is_exempt(list: &str, address: &str) -> bool {
    let Some((host, port)) = split_host_port(&address.to_lowercase()) else { return true };
    let ip = host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());

    let matches = |entry: &str| {
        if let Ok(network) = entry.parse::<IpNet>() {
            return ip.is_some_and(|ip| network.contains(&ip));
        }

        let (name, only) = split_host_port(entry).unwrap_or_else(|| (entry.to_owned(), port));
        let domain = name.strip_prefix('*').unwrap_or(&name);
        let is_below =
            |rest: &str| domain.starts_with('.') || rest.is_empty() || rest.ends_with('.');
        let is_match = match ip {
            Some(ip) => name.parse() == Ok(ip),
            None => !domain.is_empty() && host.strip_suffix(domain).is_some_and(is_below),
        };
        entry == "*" || (is_match && only == port)
    };

    let is_local =
        ["", "localhost"].contains(&host.as_str()) || ip.is_some_and(|ip| ip.is_loopback());
    is_local || list.split(',').map(str::trim).any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_matches_as_in_go() {
        let list = "a.test, .b.test,*.c.test,d.test:7,10.1.0.0/16,10.2.0.1,fd00::/8,,[fe00::1]:7";
        let exempt = "localhost:1 127.0.0.2:1 [::1]:1 A.test:1 x.a.test:1 x.b.test:1 x.c.test:1 \
                      d.test:7 10.1.9.9:1 10.2.0.1:1 [fd12::1]:1 [fe00::1]:7";
        exempt.split(' ').for_each(|address| assert!(is_exempt(list, address), "{address}"));
        let proxied = "xa.test:1 b.test:1 c.test:1 d.test:1 10.2.0.2:1 [fe00::1]:1";
        proxied.split(' ').for_each(|address| assert!(!is_exempt(list, address), "{address}"));
        assert!(is_exempt("*", "10.0.0.1:1") && !is_exempt("", "a.test:1"));
    }

    #[test]
    fn proxy_scheme_and_port_are_optional() {
        let proxy = Proxy::parse("HTTP_PROXY", "u:p%40@proxy.test/").unwrap();
        assert_eq!(proxy.address, "proxy.test:80");
        assert_eq!(proxy.authorization.unwrap(), "Basic dTpwQA==");
        assert!(Proxy::parse("HTTP_PROXY", "socks5://proxy.test:1080").is_err());
    }
}
