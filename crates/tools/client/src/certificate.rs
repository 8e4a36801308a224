//! Until when certificates are valid: that of a server, and the client's own.
//!
//! Nothing is asked of the server: the handshake shows its certificate, and that is all.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quoin_tls::{Protocols, Socket};
use tokio::time::timeout;

use crate::Tls;
use crate::connection::connect;
use crate::endpoint::{Address, Endpoint, Security};
use crate::tls::Handshake;

/// From when to when a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// Not before this time.
    pub begins: SystemTime,
    /// Not after this time.
    pub ends: SystemTime,
}

impl From<quoin_tls::Validity> for Validity {
    fn from(validity: quoin_tls::Validity) -> Self {
        let time = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let quoin_tls::Validity { not_before, not_after } = validity;
        Self { begins: time(not_before.as_secs()), ends: time(not_after.as_secs()) }
    }
}

/// Connects to a server and returns when its certificate is valid; none if it shows none in
/// `limit`. TLS is spoken as [`crate::Options::tls`] says it.
///
/// # Errors
/// If the server takes no connection in `limit`; the text is for a person.
pub async fn certificate_of(
    endpoint: &str,
    tls: Option<&Tls>,
    limit: Duration,
) -> Result<Option<Validity>, String> {
    let endpoint = Endpoint::parse(endpoint);
    let socket = match &endpoint.address {
        Address::Tcp(address) => match timeout(limit, connect(address)).await {
            Ok(connected) => connected.map_err(without_head)?,
            Err(_) => return Err(format!("dial tcp {address}: i/o timeout")),
        },
        // A file needs no certificate to be trusted.
        Address::Unix(_) => return Ok(None),
        Address::Invalid(reason) => return Err(reason.clone()),
    };
    let tls = match endpoint.security {
        Security::Plain => None,
        Security::Tls => Some(tls.cloned().unwrap_or_default()),
        Security::Open => tls.cloned(),
    };
    let Some(tls) = tls else { return Ok(None) };
    // One that has ended must be seen, too. Nothing is said on the connection that trust is for.
    let trusting = Tls { trusts_all: true, trusted_ca_file: String::new(), ..tls };
    let handshake = Handshake::new(&trusting, Protocols::Http2)?;
    let stream = timeout(limit, handshake.make(Socket::Tcp(socket), endpoint.host())).await;
    let stream = stream.ok().and_then(Result::ok);
    Ok(stream.and_then(|stream| stream.peer_validity()).map(Validity::from))
}

/// Returns when the first certificate in a file is valid.
///
/// # Errors
/// If the file cannot be read, or has none.
pub fn certificate_of_file(path: &str) -> Result<Validity, String> {
    quoin_tls::validity_of_file(path).map(Validity::from)
}

/// What failed is plain here: there is nothing but the connection.
fn without_head(error: String) -> String {
    error.strip_prefix("Error while dialing: ").map(str::to_owned).unwrap_or(error)
}
