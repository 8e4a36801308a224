//! Reads the validity period of server and client certificates.
//!
//! A server's certificate comes from the TLS handshake; no RPC is sent.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quoin_socket::Socket;
use quoin_tls::AlpnProtocols;
use tokio::time::timeout;

use crate::Tls;
use crate::connection::connect;
use crate::endpoint::{Address, Endpoint, Security};
use crate::tls::Handshake;

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The certificate's `notBefore` time.
    pub begins: SystemTime,
    /// The certificate's `notAfter` time.
    pub ends: SystemTime,
}

impl From<quoin_tls::ValidityPeriod> for Validity {
    fn from(validity: quoin_tls::ValidityPeriod) -> Self {
        let time = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let quoin_tls::ValidityPeriod { not_before, not_after } = validity;
        Self { begins: time(not_before.as_secs()), ends: time(not_after.as_secs()) }
    }
}

/// Connects to `endpoint` and returns the validity period of its certificate. `tls` has the same
/// meaning as [`crate::Options::tls`].
///
/// Returns `None` for plaintext endpoints and Unix sockets, or if the handshake does not succeed
/// within `limit`.
///
/// # Errors
/// Returns a user-facing message if the connection cannot be established within `limit`.
pub async fn certificate_of(
    endpoint: &str,
    tls: Option<&Tls>,
    limit: Duration,
) -> Result<Option<Validity>, String> {
    let endpoint = Endpoint::parse(endpoint);
    let socket = match &endpoint.address {
        Address::Tcp(address) => match timeout(limit, connect(address)).await {
            Ok(connected) => connected?,
            Err(_) => return Err(format!("dial tcp {address}: i/o timeout")),
        },
        // A Unix socket needs no certificate to be trusted.
        Address::Unix(_) => return Ok(None),
        Address::Invalid(reason) => return Err(reason.clone()),
    };

    let tls = match endpoint.security {
        Security::Plain => None,
        Security::Tls => Some(tls.cloned().unwrap_or_default()),
        Security::Unspecified => tls.cloned(),
    };
    let Some(tls) = tls else { return Ok(None) };

    // Skip verification so that expired certificates can be inspected. No data is sent on this
    // connection.
    let trusting = Tls { trusts_all: true, trusted_ca_file: String::new(), ..tls };
    // A peer port that has only HTTP/1.1 would reject HTTP/2 before it sends its certificate.
    let handshake = Handshake::new(&trusting, AlpnProtocols::Http2AndHttp1)?;
    let stream = timeout(limit, handshake.make(Socket::Tcp(socket), endpoint.host())).await;
    let stream = stream.ok().and_then(Result::ok);
    Ok(stream.and_then(|stream| stream.peer_validity()).map(Validity::from))
}

/// Returns the validity period of the first certificate in a file.
///
/// # Errors
/// Fails if the file cannot be read or contains no certificate.
pub fn certificate_of_file(path: &str) -> Result<Validity, String> {
    quoin_tls::validity_of_file(path).map(Validity::from)
}
