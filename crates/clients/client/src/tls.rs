//! Client TLS settings and handshakes.
//!
//! See the `quoin-tls` crate for certificate verification, and `endpoint` for which endpoints use
//! TLS.

use std::io;
use std::sync::Arc;

use quoin_socket::Socket;
use quoin_tls::{AlpnProtocols, Connector, InMemoryPem, MaybeTlsStream, TlsOptions};

/// Client TLS settings. An empty string leaves a field unset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The path of the client certificate, including any intermediate certificates.
    pub cert_file: String,
    /// The path of the client certificate's private key.
    pub key_file: String,
    /// The path of the CA bundle that verifies servers. If empty, the system roots are used.
    pub trusted_ca_file: String,
    /// The name to verify server certificates against, instead of each endpoint's host.
    pub server_name: String,
    /// Whether to skip server certificate verification.
    pub trusts_all: bool,
}

/// Certificates in memory, in PEM format, for [`crate::Client::connect_with_pem`]. Unlike files,
/// they are never reloaded. `Debug` does not print them.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct TlsPem(InMemoryPem);

impl TlsPem {
    /// Sets the CA bundle that verifies servers, instead of the system roots.
    #[must_use]
    pub fn trusted_ca(mut self, bundle: impl AsRef<[u8]>) -> Self {
        self.0.trusted_ca = Some(bundle.as_ref().to_vec());
        self
    }

    /// Sets the client certificate, followed by any intermediates, and its private key.
    #[must_use]
    pub fn identity(mut self, certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Self {
        self.0.certificate = Some(certificate.as_ref().to_vec());
        self.0.key = Some(key.as_ref().to_vec());
        self
    }
}

/// A TLS connector with an optional server name override.
#[derive(Clone, Debug)]
pub(crate) struct Handshake {
    connector: Arc<Connector>,
    server_name: String,
}

impl Handshake {
    /// Loads the certificate, key and CA files.
    pub(crate) fn new(tls: &Tls, protocols: AlpnProtocols) -> Result<Self, String> {
        Self::with_pem(tls, &TlsPem::default(), protocols)
    }

    /// Like [`Self::new`], with `pem` in place of some or all files.
    pub(crate) fn with_pem(
        tls: &Tls,
        pem: &TlsPem,
        protocols: AlpnProtocols,
    ) -> Result<Self, String> {
        let settings = TlsOptions {
            cert_file: tls.cert_file.clone(),
            key_file: tls.key_file.clone(),
            trusted_ca_file: tls.trusted_ca_file.clone(),
            trusts_all: tls.trusts_all,
            protocols,
            ..TlsOptions::default()
        };
        let connector = Connector::with_pem(settings, pem.0.clone())?;
        Ok(Self { connector: Arc::new(connector), server_name: tls.server_name.clone() })
    }

    /// Performs the TLS handshake with the server at `host`.
    pub(crate) async fn make(&self, socket: Socket, host: &str) -> io::Result<MaybeTlsStream> {
        let name = if self.server_name.is_empty() { host } else { &self.server_name };
        self.connector.connect(socket, name).await
    }
}
