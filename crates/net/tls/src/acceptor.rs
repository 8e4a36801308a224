//! The server side of the TLS handshake.
//!
//! Handshakes run on the same event loop as established connections, so their cost is limited:
//! - A client that sends nothing holds only its socket.
//! - Each handshake has a timeout, and the number of concurrent handshakes is bounded
//!   (`handshake_limit`).
//! - Signing can take a millisecond, so each event loop signs for one client per scheduler round.
//!   Other tasks run in between, however many clients connect at once.
//! - A client that disconnects leaves the queue for signatures. Otherwise, once the wait exceeds
//!   the clients' timeout, their retries would keep the queue full and no handshake would succeed.
//!
//! A thread pool would let a burst of new clients occupy every core.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quoin_log::{Level, LogRecord};
use quoin_socket::{BoxFuture, Socket};
use rustls::server::{Accepted, Acceptor as HelloAcceptor};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tokio_rustls::StartHandshake;
use tokio_rustls::server::TlsStream;

use crate::certificate::Certificate;
use crate::handshake_limit::HandshakeLimiter;
use crate::names::{SubjectAltNames, texts};
use crate::reason::{reason, rejected_names};
use crate::reload::Reloadable;
use crate::revocations::Revocations;
use crate::settings::TlsOptions;
use crate::stream::MaybeTlsStream;
use crate::{config, lenient_sni};

/// Timeout of a TLS handshake, as in etcd.
pub(crate) const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// Maximum number of concurrent handshakes. Each can buffer [`HELLO_BYTES_MAX`] of client input.
const HANDSHAKES_MAX: usize = 16_384;
/// Maximum size of a ClientHello. Most are a few hundred bytes.
const HELLO_BYTES_MAX: usize = 16 << 10;
/// Size of each read while receiving the ClientHello.
const READ_BYTES: usize = 4096;

thread_local! {
    /// Allows one handshake signature at a time on this thread.
    pub(crate) static SIGNING: Arc<Semaphore> = Arc::new(Semaphore::new(1));
}

/// Accepts TLS connections for one listener.
#[derive(Debug)]
pub struct Acceptor {
    config: Reloadable<config::ServerConfigs>,
    permits: HandshakeLimiter,
    revocations: Option<Arc<Revocations>>,
}

/// Details of a connection whose handshake failed, for logging.
#[derive(Debug)]
pub struct RejectedConnection {
    /// The client's address, or `None` for a Unix socket.
    pub remote: Option<SocketAddr>,
    /// The SNI host name that the client sent, or empty.
    pub server_name: String,
    /// The names in the client's certificate, if a trusted certificate was rejected.
    pub names: SubjectAltNames,
    /// The reason, in etcd's wording.
    pub reason: String,
    /// Whether the client disconnected during the handshake.
    pub is_eof: bool,
}

impl Acceptor {
    /// Creates an acceptor and loads the files that `settings` name.
    ///
    /// # Errors
    /// Returns etcd's error message if a file is unusable or the settings are inconsistent.
    pub fn new(settings: TlsOptions) -> Result<Self, String> {
        Ok(Self {
            revocations: Revocations::of(&settings),
            config: config::listener(settings)?,
            permits: HandshakeLimiter::new(HANDSHAKES_MAX),
        })
    }

    /// Returns the settings with which the acceptor was created.
    pub fn settings(&self) -> &TlsOptions {
        self.config.settings()
    }

    /// Performs the TLS handshake with a client.
    ///
    /// # Errors
    /// Returns the details to log if the handshake fails. For a TLS error, the client has already
    /// been sent an alert.
    pub fn accept(
        &self,
        socket: Socket,
    ) -> BoxFuture<'_, Result<MaybeTlsStream, RejectedConnection>> {
        Box::pin(async move {
            let remote = socket.peer_addr().ok();
            let mut server_name = String::new();
            let accepted = async {
                let stream = self.handshake(socket, &mut server_name).await?;
                self.check_address(&stream, remote).await?;
                Ok::<_, HandshakeFailure>(stream)
            };
            let accepted = tokio::time::timeout(HANDSHAKE_TIME_MAX, accepted).await;

            let failure = match accepted {
                Ok(Ok(stream)) => {
                    return Ok(MaybeTlsStream::secure(stream.into(), self.revocations.as_ref()));
                }
                Ok(Err(failure)) => failure,
                Err(_) => io::Error::from(io::ErrorKind::TimedOut).into(),
            };
            let HandshakeFailure { names, reason, is_eof } = failure;
            Err(RejectedConnection { remote, server_name, names, reason, is_eof })
        })
    }

    async fn handshake(
        &self,
        socket: Socket,
        server_name: &mut String,
    ) -> io::Result<TlsStream<Socket>> {
        // Wait for data first, so that an idle client cannot evict an active handshake.
        socket.readable().await?;
        let mut permit = self.permits.acquire();
        tokio::select! {
            biased;
            result = self.negotiate(socket, server_name) => result,
            _ = &mut permit.evicted => Err(io::Error::other("tls: too many handshakes")),
        }
    }

    async fn negotiate(
        &self,
        mut socket: Socket,
        server_name: &mut String,
    ) -> io::Result<TlsStream<Socket>> {
        let hello = StartHandshake::from_parts(read_hello(&mut socket).await?, socket);
        *server_name = hello.client_hello().server_name().unwrap_or_default().to_owned();
        let signing_permit = tokio::select! {
            biased;
            permit = SIGNING.with(Arc::clone).acquire_owned() => permit,
            () = hello.io.closed() => return Err(io::ErrorKind::UnexpectedEof.into()),
        };

        let groups = hello.client_hello().named_groups().unwrap_or_default();
        let config = self.config.current().for_groups(groups);
        let rest = hello.into_stream(config);
        // Hold the permit across a yield, so that this thread's other tasks run before the next
        // signature.
        tokio::task::yield_now().await;
        drop(signing_permit);
        rest.await
    }

    /// If `checks_address` is set, rejects a client whose IP address does not match its
    /// certificate.
    async fn check_address(
        &self,
        stream: &TlsStream<Socket>,
        remote: Option<SocketAddr>,
    ) -> Result<(), HandshakeFailure> {
        let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let (Some(certificate), Some(remote)) = (certificates.first(), remote) else {
            return Ok(());
        };
        if !self.config.settings().checks_address {
            return Ok(());
        }
        let names =
            Certificate::read(certificate).as_ref().map(SubjectAltNames::of).unwrap_or_default();
        let checked = names.check(remote.ip().to_canonical()).await;
        checked.map_err(|reason| HandshakeFailure { names, reason, is_eof: false })
    }
}

/// Reads and parses the ClientHello.
async fn read_hello(socket: &mut Socket) -> io::Result<Accepted> {
    let mut records = Vec::new();
    while records.len() < HELLO_BYTES_MAX {
        let mut buffer = [0; READ_BYTES];
        let count = socket.read(&mut buffer).await?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        records.extend_from_slice(&buffer[..count]);

        // A ClientHello almost always arrives in one read, so simply reparse it after each read.
        lenient_sni::hide(&mut records);
        let mut hello = HelloAcceptor::default();
        let mut unread = records.as_slice();
        while !unread.is_empty() {
            hello.read_tls(&mut unread)?;
        }

        match hello.accept() {
            Ok(Some(accepted)) => return Ok(accepted),
            Ok(None) => {}
            Err((error, mut alert)) => {
                let mut alert_bytes = Vec::new();
                alert.write_all(&mut alert_bytes)?;
                // Best effort: the client may have disconnected.
                socket.write_all(&alert_bytes).await.ok();
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
        }
    }

    Err(io::Error::other("tls: the client hello is too long"))
}

/// The cause of a failed handshake.
struct HandshakeFailure {
    names: SubjectAltNames,
    reason: String,
    is_eof: bool,
}

impl From<io::Error> for HandshakeFailure {
    fn from(error: io::Error) -> Self {
        let is_eof = error.kind() == io::ErrorKind::UnexpectedEof;
        Self { names: rejected_names(&error), reason: reason(&error), is_eof }
    }
}

impl RejectedConnection {
    /// Adds the client's address, its names and the rejection reason to a log record.
    pub fn describe(self, mut line: LogRecord) -> LogRecord {
        // Load balancer health checks connect and disconnect, so log these at debug level.
        if self.is_eof {
            line.level = Level::Debug;
        }
        let remote = self.remote.map(|remote| remote.to_string()).unwrap_or_default();
        let mut line = line.with("remote-addr", remote).with("server-name", self.server_name);
        if self.names != SubjectAltNames::default() {
            let addresses = texts(&self.names.addresses);
            line = line.with("ip-addresses", addresses).with("dns-names", self.names.hosts);
        }
        line.with("error", self.reason)
    }
}
