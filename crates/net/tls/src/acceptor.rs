//! The handshake of a connection.
//!
//! Handshakes run on the event loop of their connection, beside others that are served. So:
//! - A client that says nothing costs its socket.
//! - A handshake has a limited time, and a limited number are under way (`places`).
//! - The signature, which can take a millisecond, is made for one client in each round of an event
//!   loop. Others are served between two of them, however many clients connect at once.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quoin_log::{Level, Record};
use rustls::server::{Accepted, Acceptor as Hello};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tokio_rustls::StartHandshake;
use tokio_rustls::server::TlsStream;

use crate::certificate::Certificate;
use crate::names::{Names, texts};
use crate::places::Places;
use crate::reason::{reason, refused_names};
use crate::reloaded::Reloaded;
use crate::settings::Settings;
use crate::socket::Socket;
use crate::stream::Stream;
use crate::{config, odd_sni};

/// How long a handshake may take, as in etcd.
pub(crate) const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// Handshakes that may be under way. Each can hold [`HELLO_BYTES_MAX`] of what its client sends.
const HANDSHAKES_MAX: usize = 16_384;
/// Bytes in which a client must say what it speaks. Most need a few hundred.
const HELLO_BYTES_MAX: usize = 16 << 10;
/// Bytes that are read at once.
const READ_BYTES: usize = 4096;

thread_local! {
    /// The turn to make a signature on this thread.
    static SIGNING: Arc<Semaphore> = Arc::new(Semaphore::new(1));
}

/// Takes connections over TLS.
#[derive(Debug)]
pub struct Acceptor {
    config: Reloaded<config::Configs>,
    places: Places,
}

/// A connection that failed in its handshake.
#[derive(Debug)]
pub struct Rejected {
    /// The address of the client; a socket in the file system has none.
    pub remote: Option<SocketAddr>,
    /// The host that the client wanted to reach, if it said so.
    pub server_name: String,
    /// What its certificate is valid for, if that is the reason.
    pub names: Names,
    /// Why, in etcd's words.
    pub reason: String,
    /// Whether the client went away by itself.
    pub is_gone: bool,
}

impl Acceptor {
    /// Reads the files that the settings name.
    ///
    /// # Errors
    /// Returns etcd's text if one of them cannot be used, or if the settings contradict each other.
    pub fn new(settings: Settings) -> Result<Self, String> {
        Ok(Self { config: config::listener(settings)?, places: Places::new(HANDSHAKES_MAX) })
    }

    /// Makes the handshake with a client.
    ///
    /// # Errors
    /// Returns what is to be logged if it fails. The client has been told why.
    pub async fn accept(&self, socket: Socket) -> Result<Stream, Rejected> {
        let remote = socket.peer_addr().ok();
        let mut server_name = String::new();
        let accepted = async {
            let stream = self.handshake(socket, &mut server_name).await?;
            self.check_address(&stream, remote).await?;
            Ok::<_, Failure>(stream)
        };
        let accepted = tokio::time::timeout(HANDSHAKE_TIME_MAX, accepted).await;
        let failure = match accepted {
            Ok(Ok(stream)) => return Ok(Stream::Tls(Box::new(stream.into()))),
            Ok(Err(failure)) => failure,
            Err(_) => io::Error::from(io::ErrorKind::TimedOut).into(),
        };
        let Failure { names, reason, is_gone } = failure;
        Err(Rejected { remote, server_name, names, reason, is_gone })
    }

    async fn handshake(
        &self,
        socket: Socket,
        server_name: &mut String,
    ) -> io::Result<TlsStream<Socket>> {
        // A silent client must not take a place from one that speaks.
        socket.readable().await?;
        let mut place = self.places.take();
        tokio::select! {
            biased;
            made = self.make(socket, server_name) => made,
            _ = &mut place.lost => Err(io::Error::other("tls: too many handshakes")),
        }
    }

    async fn make(
        &self,
        mut socket: Socket,
        server_name: &mut String,
    ) -> io::Result<TlsStream<Socket>> {
        let hello = StartHandshake::from_parts(read_hello(&mut socket).await?, socket);
        *server_name = hello.client_hello().server_name().unwrap_or_default().to_owned();
        let turn = SIGNING.with(Arc::clone).acquire_owned().await;
        let groups = hello.client_hello().named_groups().unwrap_or_default();
        let config = self.config.current().for_groups(groups);
        let rest = hello.into_stream(config);
        // The next signature waits until the other tasks of this thread had their turn.
        tokio::task::yield_now().await;
        drop(turn);
        rest.await
    }

    /// Refuses a client that is not where its certificate says, if the settings ask for that.
    async fn check_address(
        &self,
        stream: &TlsStream<Socket>,
        remote: Option<SocketAddr>,
    ) -> Result<(), Failure> {
        let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let (Some(certificate), Some(remote)) = (certificates.first(), remote) else {
            return Ok(());
        };
        if !self.config.settings().checks_address {
            return Ok(());
        }
        let names = Certificate::read(certificate).as_ref().map(Names::of).unwrap_or_default();
        let checked = names.check(remote.ip().to_canonical()).await;
        checked.map_err(|reason| Failure { names, reason, is_gone: false })
    }
}

/// Reads what a client speaks.
async fn read_hello(socket: &mut Socket) -> io::Result<Accepted> {
    let mut records = Vec::new();
    while records.len() < HELLO_BYTES_MAX {
        let mut buffer = [0; READ_BYTES];
        let count = socket.read(&mut buffer).await?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        records.extend_from_slice(&buffer[..count]);
        // A hello almost always arrives at once, so it is parsed again after each read.
        odd_sni::hide(&mut records);
        let (mut hello, mut unread) = (Hello::default(), records.as_slice());
        while !unread.is_empty() {
            hello.read_tls(&mut unread)?;
        }
        match hello.accept() {
            Ok(Some(accepted)) => return Ok(accepted),
            Ok(None) => {}
            Err((error, mut alert)) => {
                let mut said = Vec::new();
                alert.write_all(&mut said)?;
                // The client may have gone; then it need not know.
                socket.write_all(&said).await.ok();
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
        }
    }
    Err(io::Error::other("tls: the client hello is too long"))
}

/// Why a connection is rejected.
struct Failure {
    names: Names,
    reason: String,
    is_gone: bool,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let is_gone = error.kind() == io::ErrorKind::UnexpectedEof;
        Self { names: refused_names(&error), reason: reason(&error), is_gone }
    }
}

impl Rejected {
    /// Adds to a log line who was rejected and why.
    pub fn describe(self, mut line: Record) -> Record {
        // Probes of load balancers connect and go away.
        if self.is_gone {
            line.level = Level::Debug;
        }
        let remote = self.remote.map(|remote| remote.to_string()).unwrap_or_default();
        let mut line = line.with("remote-addr", remote).with("server-name", self.server_name);
        if self.names != Names::default() {
            let addresses = texts(&self.names.addresses);
            line = line.with("ip-addresses", addresses).with("dns-names", self.names.hosts);
        }
        line.with("error", self.reason)
    }
}
