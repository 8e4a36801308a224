//! Client configuration, with etcd's defaults.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::{Credentials, Error, Tls};

/// The configuration of a client. Build it with `..Options::default()`.
#[derive(Clone, Debug)]
pub struct Options {
    /// `host:port`, `http://host:port`, `https://host:port` or `unix://path`, one per member.
    pub endpoints: Vec<String>,
    /// TLS settings for endpoints without the `http` scheme. If `None`, only `https` endpoints use
    /// TLS.
    pub tls: Option<Tls>,
    /// The credentials to authenticate with, or `None` for an anonymous client.
    pub credentials: Option<Credentials>,
    /// The timeout for one connection attempt. Zero disables it.
    pub dial_timeout: Duration,
    /// The timeout for an RPC, including the wait for a connection. `None` disables it.
    pub command_timeout: Option<Duration>,
    /// The idle time after which a connection with RPCs in flight sends a keepalive ping. Zero
    /// disables pings. Values below 10 s are raised to 10 s, because servers disconnect clients
    /// that ping too often.
    pub keepalive_time: Duration,
    /// How long to wait for a ping acknowledgment before closing the connection.
    pub keepalive_timeout: Duration,
    /// The maximum size of an encoded request, in bytes. Defaults to 2 MiB.
    pub max_send_bytes: Option<usize>,
    /// The maximum size of an encoded response, in bytes. Defaults to 2 GiB.
    pub max_recv_bytes: Option<usize>,
    /// A callback invoked for each failed attempt, before the RPC is retried or fails.
    pub observer: Option<Observer>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            tls: None,
            credentials: None,
            dial_timeout: Duration::from_secs(2),
            command_timeout: Some(Duration::from_secs(5)),
            keepalive_time: Duration::ZERO,
            keepalive_timeout: Duration::from_secs(6),
            max_send_bytes: None,
            max_recv_bytes: None,
            observer: None,
        }
    }
}

impl Options {
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        match (self.max_send_bytes, self.max_recv_bytes) {
            (Some(send), Some(recv)) if send > recv => Err(Error::Limits { send, recv }),
            _ => Ok(()),
        }
    }

    /// Returns the maximum request size, in bytes.
    pub(crate) fn send_limit(&self) -> usize {
        self.max_send_bytes.unwrap_or(2 * 1024 * 1024)
    }

    /// Returns the maximum response size, in bytes.
    pub(crate) fn recv_limit(&self) -> usize {
        self.max_recv_bytes.unwrap_or(i32::MAX as usize)
    }

    /// Returns the keepalive ping interval, or `None` if pings are disabled.
    pub(crate) fn probe_interval(&self) -> Option<Duration> {
        const MIN_INTERVAL: Duration = Duration::from_secs(10);
        (!self.keepalive_time.is_zero()).then(|| self.keepalive_time.max(MIN_INTERVAL))
    }
}

/// A callback for failed RPC attempts, intended for logging.
#[derive(Clone)]
pub struct Observer(Arc<dyn Fn(&FailedAttempt<'_>) + Send + Sync>);

impl Observer {
    /// Creates an observer from a callback.
    pub fn new(observe: impl Fn(&FailedAttempt<'_>) + Send + Sync + 'static) -> Self {
        Self(Arc::new(observe))
    }

    pub(crate) fn observe(&self, attempt: &FailedAttempt<'_>) {
        (self.0)(attempt);
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observer")
    }
}

/// The local and remote addresses of a TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The server's address.
    pub remote: SocketAddr,
    /// The client's address.
    pub local: SocketAddr,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
}

/// A failed attempt of an RPC.
#[derive(Clone, Copy, Debug)]
pub struct FailedAttempt<'a> {
    /// The first endpoint of the connection pool that the RPC used.
    pub target: &'a str,
    /// The connection's addresses, or `None` if no connection was ready or it was not TCP.
    pub addresses: Option<Addresses>,
    /// The full name of the gRPC method.
    pub method: &'a str,
    /// How many attempts were made before this one.
    pub attempt: u32,
    /// Why the attempt failed.
    pub error: &'a Error,
}
