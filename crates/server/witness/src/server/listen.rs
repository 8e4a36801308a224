//! Accepts connections and bounds their number, buffers and idle time.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quoin_log as log;
use quoin_socket::Socket;
use quoin_tls::{Acceptor, MaybeTlsStream};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::files::{RecordFiles, RecordFilesError};
use super::handler;

/// Further connections wait in the listen backlog.
const CONNECTIONS_MAX: usize = 1024;
/// A connection is closed if it completes no request for this long. This also limits clients that
/// send or read slowly.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a request head. This is the smallest limit that hyper allows.
const BUFFER_BYTES_MAX: usize = 8192;
/// Pause after a failed accept, which usually means that file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

struct WitnessServer {
    /// A panic may interrupt a write. It poisons the lock, so no other request uses the files.
    files: Mutex<RecordFiles>,
    tls: Option<Acceptor>,
    /// Notified when the files have halted.
    halted: Notify,
}

/// Serves until the durability of a change is unknown, and returns that error. Dropping the future
/// closes all connections.
pub(crate) async fn serve(
    listener: TcpListener,
    tls: Option<Acceptor>,
    files: RecordFiles,
) -> RecordFilesError {
    let server = Arc::new(WitnessServer { files: Mutex::new(files), tls, halted: Notify::new() });
    let mut connections = JoinSet::new();

    loop {
        tokio::select! {
            () = server.halted.notified() => if let Err(error) = server.check() {
                return error;
            },
            Some(closed) = connections.join_next() => if let Err(error) = closed {
                // A panic may have interrupted a write.
                return RecordFilesError::Halted(error.to_string());
            },
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => {
                    connections.spawn(Arc::clone(&server).connection(Socket::Tcp(stream)));
                }
                Err(error) => {
                    log::warn!("failed to accept a witness connection",
                        "error" => error.to_string());
                    sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
}

impl WitnessServer {
    async fn connection(self: Arc<Self>, socket: Socket) {
        socket.set_nodelay().ok();
        let Some(stream) = self.handshake(socket).await else { return };
        let completed = Notify::new();
        let service = service_fn(|request| async {
            let response = handler::respond(&self.files, request).await;
            if self.check().is_err() {
                self.halted.notify_one();
            }
            completed.notify_one();
            Ok::<_, !>(response)
        });
        let mut builder = http1::Builder::new();
        builder.max_buf_size(BUFFER_BYTES_MAX);
        let idle = async { while timeout(IDLE_TIMEOUT, completed.notified()).await.is_ok() {} };
        // A connection's errors concern only its client.
        tokio::select! {
            _ = builder.serve_connection(TokioIo::new(stream), service) => {}
            () = idle => {}
        }
    }

    async fn handshake(&self, socket: Socket) -> Option<MaybeTlsStream> {
        let Some(tls) = &self.tls else { return Some(MaybeTlsStream::Plain(socket)) };
        match tls.accept(socket).await {
            Ok(stream) => Some(stream),
            Err(rejected) => {
                log::write(&rejected.describe(log::record!(Warn, "rejected a witness connection")));
                None
            }
        }
    }

    fn check(&self) -> Result<(), RecordFilesError> {
        self.files.lock().expect("a panic stops the server").check()
    }
}
