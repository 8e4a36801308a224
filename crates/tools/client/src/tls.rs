//! How the client speaks TLS with servers.
//!
//! Not here: whom a certificate proves, and what is wrong with one (the crate `quoin-tls`); which
//! endpoints speak TLS (`endpoint`).

use std::sync::Arc;

use quoin_tls::{Connector, Protocols, Settings, Socket, Stream, reason};

/// How to speak TLS with the servers. An empty text names no file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The certificate that the client shows, and those between it and its authority.
    pub cert_file: String,
    /// The key of that certificate.
    pub key_file: String,
    /// The authorities that may sign the certificates of servers; if none is named, those that the
    /// system trusts.
    pub trusted_ca_file: String,
    /// The name for which every server must have a certificate, instead of its own host.
    pub server_name: String,
    /// Whether any certificate will do.
    pub trusts_all: bool,
}

/// Makes handshakes with servers.
#[derive(Clone, Debug)]
pub(crate) struct Handshake {
    connector: Arc<Connector>,
    server_name: String,
}

impl Handshake {
    /// Reads the files.
    pub(crate) fn new(tls: &Tls, protocols: Protocols) -> Result<Self, String> {
        let connector = Connector::new(Settings {
            cert_file: tls.cert_file.clone(),
            key_file: tls.key_file.clone(),
            trusted_ca_file: tls.trusted_ca_file.clone(),
            trusts_all: tls.trusts_all,
            protocols,
            ..Settings::default()
        })?;
        Ok(Self { connector: Arc::new(connector), server_name: tls.server_name.clone() })
    }

    /// Makes the handshake with the server at `host`. The error is text for a person.
    pub(crate) async fn make(&self, socket: Socket, host: &str) -> Result<Stream, String> {
        let name = if self.server_name.is_empty() { host } else { &self.server_name };
        self.connector.connect(socket, name).await.map_err(|error| reason(&error))
    }
}
