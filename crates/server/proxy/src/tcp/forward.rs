//! Forwards each client connection to a server connection.
//!
//! Invariants:
//! - A connection holds a permit from accept until both sides are closed.
//! - After one side half-closes, the other has [`HALF_CLOSE_TIMEOUT`] to finish. TCP keepalive
//!   detects a peer that disappears without closing.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quoin_log as log;
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl};
use rustix::process::{Resource, getrlimit};
use tokio::io::AsyncWriteExt;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::tcp::servers::BackendPool;

/// Maximum number of concurrent client connections, if the file descriptor limit allows that many.
const CONNECTIONS_MAX: usize = 1 << 15;
/// File descriptors reserved for connection attempts, DNS lookups and log files.
const RESERVED_FILES: usize = 50;
/// How long one side may keep sending after the other has half-closed.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The TCP keepalive idle time and probe interval, as in etcd.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Delay after a failed accept.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Minimum interval between warnings about the connection limit.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Accepts connections and forwards each to a server. Never returns.
pub(crate) async fn accept_all(listener: TcpListener, servers: Arc<BackendPool>) {
    let connections_max = connections_max();
    let permits = Arc::new(Semaphore::new(connections_max));
    let mut last_warning: Option<Instant> = None;

    loop {
        let is_due = last_warning.is_none_or(|last| last.elapsed() > LOG_PERIOD);
        if permits.available_permits() == 0 && is_due {
            last_warning = Some(Instant::now());
            log::warn!("connection limit reached; new connections are waiting",
                "max-connections" => connections_max);
        }

        let permit = Arc::clone(&permits).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        match listener.accept().await {
            Ok((client, _)) => {
                let servers = Arc::clone(&servers);
                tokio::spawn(async move {
                    if let Some(server) = servers.connect().await {
                        forward(client, server).await;
                    }
                    drop(permit);
                });
            }
            Err(error) => {
                log::warn!("failed to accept a client connection", "error" => error.to_string());
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Returns the connection limit that the file descriptor limit allows, at two descriptors each.
fn connections_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.and_then(|files| files.try_into().ok());
    let files: usize = files.unwrap_or(usize::MAX);
    (files.saturating_sub(RESERVED_FILES) / 2).clamp(1, CONNECTIONS_MAX)
}

/// Copies data in both directions until both sides reach EOF, one fails, or a half-close times out.
pub(crate) async fn forward(mut client: TcpStream, mut server: TcpStream) {
    if prepare(&client).and_then(|()| prepare(&server)).is_err() {
        // One side has already disconnected.
        return;
    }
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    let mut requests = pin!(copy(from_client, to_server));
    let mut responses = pin!(copy(from_server, to_client));
    tokio::select! {
        copied = &mut requests => if copied.is_ok() {
            drop(timeout(HALF_CLOSE_TIMEOUT, responses).await);
        },
        copied = &mut responses => if copied.is_ok() {
            drop(timeout(HALF_CLOSE_TIMEOUT, requests).await);
        },
    }
}

fn prepare(stream: &TcpStream) -> io::Result<()> {
    // Disable Nagle's algorithm, which would delay small writes.
    stream.set_nodelay(true)?;
    set_socket_keepalive(stream, true)?;
    set_tcp_keepidle(stream, KEEP_ALIVE)?;
    Ok(set_tcp_keepintvl(stream, KEEP_ALIVE)?)
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    tokio::io::copy(&mut from, &mut to).await?;
    to.shutdown().await
}
