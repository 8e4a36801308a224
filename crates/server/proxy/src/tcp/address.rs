//! Parses `host:port` addresses, with brackets around IPv6 hosts.

use std::fmt;

use quoin_gocompat::{dialed_host_port, split_host_port};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostPort {
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl HostPort {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (host, port) = split_host_port(text)?;
        if host.contains(['[', ']']) {
            return None;
        }
        Some(Self { host: host.to_owned(), port: port.parse().ok()? })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Returns the `host:port` part of an endpoint, which may be a URL.
pub(crate) fn host_port(endpoint: &str) -> &str {
    dialed_host_port(endpoint).filter(|host_port| !host_port.is_empty()).unwrap_or(endpoint)
}
