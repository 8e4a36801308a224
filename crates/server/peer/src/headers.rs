//! The identity headers that members exchange, and the compatibility checks on them.
//!
//! Every request names its sender's member ID, cluster ID and versions. As in etcd, the receiver
//! checks the versions first and the cluster ID second.

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue, InvalidHeaderValue};

use super::{TransportOptions, id_text};

/// Header on `/version` responses that identifies the member as quoin and gives its release. quoin
/// releases that cannot apply v2 requests do not send it.
pub const QUOIN_VERSION: HeaderName = HeaderName::from_static("x-quoin-version");

/// Header with the sender's member ID.
pub const SERVER_FROM: HeaderName = HeaderName::from_static("x-server-from");
pub(super) const SERVER_VERSION: HeaderName = HeaderName::from_static("x-server-version");
pub(super) const MIN_CLUSTER_VERSION: HeaderName = HeaderName::from_static("x-min-cluster-version");
/// Header with the sender's cluster ID.
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
pub(super) const PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");
/// Header with which a member announces that it accepts the messages in
/// [`quoin_api::peer_extensions`].
pub(super) const EXTENSIONS: HeaderName = HeaderName::from_static("x-quoin-extensions");
pub(super) const RAFT_TO: HeaderName = HeaderName::from_static("x-raft-to");

/// Response body for a peer with an incompatible version.
pub(super) const INCOMPATIBLE_VERSION: &str = "incompatible version";
/// Response body for a peer from another cluster.
pub(super) const CLUSTER_ID_MISMATCH: &str = "cluster ID mismatch";

/// The version assumed if the header is missing: the first etcd with an HTTP peer protocol.
const DEFAULT_VERSION: &str = "2.0.0";
/// The oldest etcd version that supports the message and msgapp v2 streams.
const OLDEST_STREAMS: MinorVersion = MinorVersion { major: 2, minor: 1 };

/// A major and minor version. The patch number does not affect compatibility.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MinorVersion {
    major: u64,
    minor: u64,
}

impl MinorVersion {
    /// Parses `x.y.z`, with an optional pre-release or build suffix.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let release = text.split(['-', '+']).next()?;
        let mut numbers = release.split('.');
        let major = parse_decimal(numbers.next()?)?;
        let minor = parse_decimal(numbers.next()?)?;
        let _patch = parse_decimal(numbers.next()?)?;

        // Reject a fourth component: it is not a valid etcd version and would compare incorrectly.
        if numbers.next().is_some() {
            return None;
        }
        Some(Self { major, minor })
    }
}

/// This member's identity, as precomputed header values.
#[derive(Debug)]
pub(super) struct LocalIdentity {
    from: HeaderValue,
    version: HeaderValue,
    min_cluster_version: HeaderValue,
    cluster_id: HeaderValue,
    peer_urls: HeaderValue,
    server: MinorVersion,
    min_cluster: MinorVersion,
}

/// An error in converting the transport options to identity headers.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A version is not of the form `x.y.z`.
    #[error("version {0:?} is not of the form x.y.z")]
    MinorVersion(String),
    /// A URL contains bytes that are invalid in a header.
    #[error("peer URLs are not a valid header value")]
    PeerUrls(#[from] InvalidHeaderValue),
}

/// The reason why a peer's identity headers are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdentityMismatch {
    MinorVersion,
    ClusterId,
}

impl IdentityMismatch {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::MinorVersion => INCOMPATIBLE_VERSION,
            Self::ClusterId => CLUSTER_ID_MISMATCH,
        }
    }
}

impl LocalIdentity {
    pub(super) fn new(options: &TransportOptions) -> Result<Self, IdentityError> {
        let parse = |text: &str| {
            MinorVersion::parse(text).ok_or_else(|| IdentityError::MinorVersion(text.to_owned()))
        };
        Ok(Self {
            from: HeaderValue::try_from(id_text(options.node_id))?,
            version: HeaderValue::try_from(&options.version)?,
            min_cluster_version: HeaderValue::try_from(&options.min_cluster_version)?,
            cluster_id: HeaderValue::try_from(id_text(options.cluster_id))?,
            peer_urls: HeaderValue::from_bytes(options.local_peer_urls.join(",").as_bytes())?,
            server: parse(&options.version)?,
            min_cluster: parse(&options.min_cluster_version)?,
        })
    }

    pub(super) fn version(&self) -> &HeaderValue {
        &self.version
    }

    pub(super) fn cluster_id(&self) -> &HeaderValue {
        &self.cluster_id
    }

    /// Adds the identity headers that every request to a peer carries.
    pub(super) fn add_headers(&self, headers: &mut HeaderMap) {
        headers.insert(SERVER_FROM, self.from.clone());
        headers.insert(SERVER_VERSION, self.version.clone());
        headers.insert(MIN_CLUSTER_VERSION, self.min_cluster_version.clone());
        headers.insert(CLUSTER_ID, self.cluster_id.clone());

        // An empty header would be parsed as one URL without a host.
        if !self.peer_urls.is_empty() {
            headers.insert(PEER_URLS, self.peer_urls.clone());
        }
    }

    /// Checks that a request's sender has a compatible version and the same cluster ID.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), IdentityMismatch> {
        let server =
            header_version(headers, &SERVER_VERSION).ok_or(IdentityMismatch::MinorVersion)?;
        let min_cluster =
            header_version(headers, &MIN_CLUSTER_VERSION).ok_or(IdentityMismatch::MinorVersion)?;
        // Either side may be newer. Each must be at least the other's minimum cluster version.
        if server < self.min_cluster || min_cluster > self.server {
            return Err(IdentityMismatch::MinorVersion);
        }

        // All members format the ID identically, so compare the strings.
        if headers.get(CLUSTER_ID) != Some(&self.cluster_id) {
            return Err(IdentityMismatch::ClusterId);
        }
        Ok(())
    }
}

/// Returns whether the server version in a peer's response headers supports these stream types.
pub(super) fn has_streams(response_headers: &HeaderMap) -> bool {
    header_version(response_headers, &SERVER_VERSION).is_some_and(|remote| remote >= OLDEST_STREAMS)
}

/// Returns a header's value, or an empty string if it is missing or not UTF-8.
pub(super) fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers.get(name).and_then(|value| str::from_utf8(value.as_bytes()).ok()).unwrap_or_default()
}

/// Returns the first peer URL of the member that sent a request.
#[must_use]
pub fn sender_url(headers: &HeaderMap) -> Option<&str> {
    text(headers, &PEER_URLS).split_terminator(',').next()
}

/// Returns the version in the header `name`, or `None` if it is malformed.
fn header_version(headers: &HeaderMap, name: &HeaderName) -> Option<MinorVersion> {
    let stated = match headers.get(name) {
        Some(value) if !value.is_empty() => value.to_str().ok()?,
        Some(_) | None => DEFAULT_VERSION,
    };
    MinorVersion::parse(stated)
}

/// Parses a number that has only digits, and no sign.
fn parse_decimal(text: &str) -> Option<u64> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> LocalIdentity {
        LocalIdentity::new(&TransportOptions::new(0xab, 0xc1, "3.7.1"))
            .expect("the options are valid")
    }

    fn check(version: &str, min_cluster: &str, cluster: &str) -> Result<(), IdentityMismatch> {
        let mut headers = HeaderMap::new();
        let names = [(SERVER_VERSION, version), (MIN_CLUSTER_VERSION, min_cluster)];
        for (name, value) in names.into_iter().chain([(CLUSTER_ID, cluster)]) {
            if !value.is_empty() {
                headers.insert(name, HeaderValue::from_str(value).expect("a valid header value"));
            }
        }
        identity().check(&headers)
    }

    #[test]
    fn every_release_from_3_0_on_is_compatible() {
        for version in ["3.0.0", "3.4.23", "3.5.30", "3.7.1", "3.8.0-alpha.0", "4.0.0"] {
            assert_eq!(check(version, "3.0.0", "c1"), Ok(()), "{version}");
        }
    }

    #[test]
    fn version_is_checked_before_the_cluster_id() {
        assert_eq!(check("2.3.8", "2.1.0", "ff"), Err(IdentityMismatch::MinorVersion));
        assert_eq!(check("3.9.0", "3.8.0", "c1"), Err(IdentityMismatch::MinorVersion));
        assert_eq!(check("", "", "c1"), Err(IdentityMismatch::MinorVersion));
        assert_eq!(check("3.7", "3.0.0", "c1"), Err(IdentityMismatch::MinorVersion));
        assert_eq!(check("3.7.1", "3.0.0", "0c1"), Err(IdentityMismatch::ClusterId));
        assert_eq!(check("3.7.1", "3.0.0", ""), Err(IdentityMismatch::ClusterId));
        // A missing minimum cluster version defaults to 2.0.0, which every release satisfies.
        assert_eq!(check("3.7.1", "", "c1"), Ok(()));
    }

    /// A member that has lost its data learns of its cluster from this URL.
    #[test]
    fn sender_url_may_be_outside_ascii() {
        let urls = HeaderValue::from_bytes("unix:///run/\u{e9},http://b:2380".as_bytes()).unwrap();
        let headers = HeaderMap::from_iter([(PEER_URLS, urls)]);
        assert_eq!(sender_url(&headers), Some("unix:///run/\u{e9}"));
    }

    #[test]
    fn versions_have_three_numbers() {
        for bad in ["", "3", "3.7", "3.7.1.2", "a.b.c", "3..1", "+3.7.1", "3.7.-1"] {
            assert_eq!(MinorVersion::parse(bad), None, "{bad}");
        }
        assert_eq!(MinorVersion::parse("3.7.1+git-x.1"), Some(MinorVersion { major: 3, minor: 7 }));
    }
}
