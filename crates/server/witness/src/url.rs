//! Parses the URL of a witness.

use http::uri::Authority;
use quoin_s3::S3Url;

use crate::error::Error;

/// Checks the syntax of a witness URL: `s3://bucket[/path]`, `http://host:port` or
/// `https://host:port`.
///
/// # Errors
/// Fails for any other form, including a URL with credentials.
pub fn check_url(url: &str) -> Result<(), Error> {
    WitnessUrl::parse(url).map(drop)
}

#[derive(Debug)]
pub(crate) enum WitnessUrl {
    S3(S3Url),
    Server(WitnessAddress),
}

impl WitnessUrl {
    pub(crate) fn parse(url: &str) -> Result<Self, Error> {
        let server = || WitnessAddress::parse(url).map(Self::Server);
        S3Url::parse(url).map(Self::S3).or_else(server).ok_or(Error::Url)
    }
}

/// The address of an `etcd witness` server.
#[derive(Debug)]
pub(crate) struct WitnessAddress {
    pub(crate) is_tls: bool,
    /// The host and port.
    pub(crate) authority: Authority,
}

impl WitnessAddress {
    pub(crate) fn parse(url: &str) -> Option<Self> {
        let (is_tls, rest) = match url.split_once("://")? {
            ("http", rest) => (false, rest),
            ("https", rest) => (true, rest),
            _ => return None,
        };
        let authority: Authority = rest.strip_suffix('/').unwrap_or(rest).parse().ok()?;
        let is_complete = !authority.host().is_empty() && authority.port_u16().is_some();
        (is_complete && !rest.contains('@')).then_some(Self { is_tls, authority })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_the_documented_forms() {
        for url in ["s3://b", "s3://b/", "s3://b/p/q", "http://h:1", "https://[::1]:1/"] {
            assert_eq!(check_url(url), Ok(()), "{url}");
        }
        let s3 = ["s3://", "s3://key:secret@b", "s3://b/p?x", "s3://b/../p"];
        let http = ["http://h", "http://:1", "http://h:65536", "http://u:p@h:1", "http://h:1/p"];
        for url in s3.into_iter().chain(http).chain(["", "h:1", "file:///p", "http://h:1?x"]) {
            assert_eq!(check_url(url), Err(Error::Url), "{url}");
        }
    }
}
