//! TLS and authentication for benchmark connections.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quoin_api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use rustls::client::Resumption;
use rustls::client::WantsClientCert;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, ConfigBuilder, RootCertStore, StreamOwned};

use crate::Error;
use crate::call::call_with;

/// Timeout for `Authenticate`, which is slow because the server hashes the password.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The TLS configuration and auth token that connections use.
#[derive(Clone, Debug, Default)]
pub struct ClientSecurity {
    tls: Option<Arc<ClientConfig>>,
    /// The auth token sent with every request, or empty for none.
    pub(crate) token: String,
}

impl ClientSecurity {
    /// Enables TLS, trusting the certificates in the PEM file `trusted`.
    pub fn with_tls(self, trusted: &Path) -> Result<Self, Error> {
        Ok(self.with_config(trusting(trusted)?.with_no_client_auth()))
    }

    /// Like [`Self::with_tls`], but also presents a client certificate.
    pub fn with_mutual_tls(
        self,
        trusted: &Path,
        certificate: &Path,
        key: &Path,
    ) -> Result<Self, Error> {
        let leaf = CertificateDer::from_pem_file(certificate);
        let leaf = leaf.map_err(|error| invalid(certificate, error))?;
        let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| invalid(key, error))?;
        let config = trusting(trusted)?.with_client_auth_cert(vec![leaf], secret);
        Ok(self.with_config(config.map_err(|error| invalid(key, error))?))
    }

    fn with_config(mut self, mut config: ClientConfig) -> Self {
        config.alpn_protocols = vec![b"h2".to_vec()];
        // As in etcd's own client.
        config.resumption = Resumption::disabled();
        self.tls = Some(Arc::new(config));
        self
    }

    /// Returns the same settings for a connection that negotiates HTTP/1.1.
    pub(crate) fn for_http1(&self) -> Self {
        let mut access = self.clone();
        if let Some(config) = &mut access.tls {
            Arc::make_mut(config).alpn_protocols = vec![b"http/1.1".to_vec()];
        }
        access
    }

    /// Authenticates as `NAME:PASSWORD` and sends the resulting token with all later requests.
    pub fn with_user(mut self, endpoint: SocketAddr, user: &str) -> Result<Self, Error> {
        let (name, password) = user.split_once(':').unwrap_or((user, ""));
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let path = "/etcdserverpb.Auth/Authenticate";
        let response: AuthenticateResponse =
            call_with(&self, endpoint, path, &request, LOGIN_TIMEOUT)?;
        self.token = response.token;
        Ok(self)
    }

    /// Performs the TLS handshake on a blocking socket, if TLS is enabled.
    pub(crate) fn open(&self, mut socket: TcpStream) -> io::Result<BenchSocket<TcpStream>> {
        let Some(config) = &self.tls else { return Ok(BenchSocket::Plain(socket)) };
        let server = ServerName::from(socket.peer_addr()?.ip());
        let connection = ClientConnection::new(Arc::clone(config), server);
        let mut connection = connection.map_err(io::Error::other)?;
        while connection.is_handshaking() {
            connection.complete_io(&mut socket)?;
        }
        Ok(BenchSocket::Tls(Box::new(StreamOwned::new(connection, socket))))
    }
}

/// Starts a TLS configuration that trusts the certificates in the PEM file `trusted`.
fn trusting(trusted: &Path) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    let mut roots = RootCertStore::empty();
    let certificates = CertificateDer::pem_file_iter(trusted);
    for certificate in certificates.map_err(|error| invalid(trusted, error))? {
        let certificate = certificate.map_err(|error| invalid(trusted, error))?;
        roots.add(certificate).map_err(|error| invalid(trusted, error))?;
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let builder = builder.with_safe_default_protocol_versions();
    Ok(builder.map_err(|error| invalid(trusted, error))?.with_root_certificates(roots))
}

fn invalid(file: &Path, error: impl std::fmt::Display) -> Error {
    Error::Usage(format!("{}: {error}", file.display()))
}

/// A plaintext or TLS socket.
#[derive(Debug)]
pub(crate) enum BenchSocket<S: Read + Write> {
    Plain(S),
    Tls(Box<StreamOwned<ClientConnection, S>>),
}

impl<S: Read + Write> BenchSocket<S> {
    /// Returns the underlying socket.
    pub(crate) fn get_mut(&mut self) -> &mut S {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => &mut stream.sock,
        }
    }

    /// Converts the underlying socket with `change`, keeping the TLS session.
    pub(crate) fn map<T: Read + Write>(self, change: impl FnOnce(S) -> T) -> BenchSocket<T> {
        match self {
            Self::Plain(socket) => BenchSocket::Plain(change(socket)),
            Self::Tls(stream) => {
                let (connection, socket) = stream.into_parts();
                BenchSocket::Tls(Box::new(StreamOwned::new(connection, change(socket))))
            }
        }
    }

    /// Returns whether a short read means that the socket is drained, which TLS does not guarantee.
    pub(crate) fn short_read_means_drained(&self) -> bool {
        matches!(self, Self::Plain(_))
    }
}

impl<S: Read + Write> Read for BenchSocket<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.read(buffer),
            Self::Tls(stream) => stream.read(buffer),
        }
    }
}

impl<S: Read + Write> Write for BenchSocket<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.write(bytes),
            Self::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(_) => Ok(()),
            Self::Tls(stream) if stream.conn.wants_write() => stream.flush(),
            Self::Tls(_) => Ok(()),
        }
    }
}
