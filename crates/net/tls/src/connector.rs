//! The client side of the TLS handshake.

use std::io;
use std::sync::Arc;

use quoin_gocompat::quote;
use quoin_socket::{BoxFuture, Socket};
use rustls::ClientConfig;
use rustls::client::Resumption;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::acceptor::HANDSHAKE_TIME_MAX;
use crate::config::{incomplete_pair, local_cert};
use crate::files::{InMemoryPem, PemSource};
use crate::lenient_sni;
use crate::reload::Reloadable;
use crate::revocations::Revocations;
use crate::settings::{AlpnProtocols, TlsOptions};
use crate::stream::MaybeTlsStream;
use crate::verifier;

/// Establishes outgoing TLS connections.
#[derive(Debug)]
pub struct Connector {
    config: Reloadable<ClientConfig>,
    revocations: Option<Arc<Revocations>>,
}

impl Connector {
    /// Creates a connector and loads the files that `settings` name.
    ///
    /// # Errors
    /// Returns etcd's error message if a file is unusable or the settings are inconsistent.
    pub fn new(settings: TlsOptions) -> Result<Self, String> {
        Self::with_pem(settings, InMemoryPem::default())
    }

    /// Like [`Self::new`], with `pem` in place of some or all files.
    pub fn with_pem(settings: TlsOptions, pem: InMemoryPem) -> Result<Self, String> {
        let revocations = Revocations::of(&settings);
        Ok(Self { config: Reloadable::new(settings, pem, load)?, revocations })
    }

    /// Performs the TLS handshake with `host`, a DNS name or IP address. A trailing dot is ignored,
    /// because certificates never include one.
    ///
    /// # Errors
    /// Fails if the handshake fails or times out. [`crate::reason()`] converts the error to etcd's
    /// wording.
    pub fn connect<'a>(
        &'a self,
        socket: Socket,
        host: &'a str,
    ) -> BoxFuture<'a, io::Result<MaybeTlsStream>> {
        Box::pin(async move {
            let mut config = self.config.current();
            let name = lenient_sni::server_name(host, &mut config);
            let invalid = || io::Error::other(format!("tls: invalid server name {}", quote(host)));
            let name = name.ok_or_else(invalid)?;

            let connector = TlsConnector::from(config);
            let stream = timeout(HANDSHAKE_TIME_MAX, connector.connect(name, socket)).await??;
            Ok(MaybeTlsStream::secure(stream.into(), self.revocations.as_ref()))
        })
    }
}

fn load(settings: &TlsOptions, pem: &InMemoryPem) -> Result<ClientConfig, String> {
    let trusted_ca = PemSource::either(&settings.trusted_ca_file, pem.trusted_ca.as_deref())?;
    let certificate = PemSource::either(&settings.cert_file, pem.certificate.as_deref())?;
    let key = PemSource::either(&settings.key_file, pem.key.as_deref())?;

    let provider = settings.cipher_suites.provider()?;
    let servers = verifier::for_servers(settings, trusted_ca, &provider)?;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder.with_protocol_versions(&settings.versions.supported());
    let builder = builder.map_err(|error| format!("tls: {error}"))?;
    let builder = builder.dangerous().with_custom_certificate_verifier(servers);
    let mut config = match (certificate, key) {
        (None, None) => builder.with_no_client_auth(),
        (Some(certificate), Some(key)) => {
            builder.with_client_cert_resolver(local_cert(certificate, key, &provider)?)
        }
        (Some(_), None) | (None, Some(_)) => return Err(incomplete_pair(settings)),
    };

    // Omit ALPN for HTTP/1.1: it is the default, and some HTTP/1.1 servers do not accept it in
    // ALPN.
    if settings.protocols != AlpnProtocols::Http1 {
        config.alpn_protocols = settings.protocols.names();
    }
    // Disable session resumption, which would skip the revocation check of the server's
    // certificate.
    config.resumption = Resumption::disabled();
    Ok(config)
}
