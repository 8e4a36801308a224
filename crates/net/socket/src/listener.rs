//! Listening sockets, for TCP and Unix domain connections.
//!
//! As in etcd, a Unix socket's file exists while it is being listened on. A stale file left by a
//! killed process is replaced.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::os::unix::net as unix;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{AddressFamily, sockopt};
use tokio::net::{TcpListener, UnixListener};

use crate::resolver::{look_up_one, split_host_port};
use crate::socket::Socket;

/// Length of the accept queue. The OS may cap it lower.
const ACCEPT_BACKLOG: i32 = 4096;
/// The idle time before a TCP keepalive probe, and between probes, as in etcd.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// A listening socket that is not yet registered with a Tokio runtime.
#[derive(Debug)]
pub enum BoundSocket {
    /// A TCP listener.
    Tcp(std::net::TcpListener),
    /// A Unix socket listener and its file.
    Unix(unix::UnixListener, Arc<SocketFile>),
}

/// The address of a closed listener, at which its owner can listen again.
#[derive(Clone, Debug)]
pub enum ListenAddress {
    /// A TCP address, with the port that was assigned.
    Tcp {
        /// The local address.
        address: SocketAddr,
        /// Whether the socket has `SO_REUSEPORT`.
        shares_port: bool,
    },
    /// A Unix socket.
    Unix {
        /// The path of its file.
        path: String,
        /// The file's mode and owners, which the operator may have changed. `None` if it is gone.
        metadata: Option<fs::Metadata>,
    },
}

impl ListenAddress {
    /// Listens at this address.
    ///
    /// # Errors
    /// Fails if the address is in use or no longer local.
    pub fn listen(&self) -> io::Result<BoundSocket> {
        match self {
            Self::Tcp { address, shares_port } => Ok(listen(*address, *shares_port)?),
            Self::Unix { path, metadata } => {
                let socket = BoundSocket::unix(path)?;
                if let Some(metadata) = metadata {
                    // Only root may give the file to another user, or to a group that it is not in.
                    std::os::unix::fs::chown(path, Some(metadata.uid()), None).ok();
                    std::os::unix::fs::chown(path, None, Some(metadata.gid())).ok();
                    fs::set_permissions(path, metadata.permissions())?;
                }
                Ok(socket)
            }
        }
    }
}

impl BoundSocket {
    /// Listens on `host:port` as Go does: a name resolves to its IPv4 address if it has one, and a
    /// wildcard or empty host binds all IPv4 and IPv6 addresses.
    ///
    /// # Errors
    /// Fails if the address is in use or not local.
    pub fn tcp(address: &str) -> io::Result<Self> {
        Self::tcp_with(address, false)
    }

    /// Like [`Self::tcp`]. If `shares_port` is set, enables `SO_REUSEPORT`, so that other processes
    /// can listen on the same port.
    ///
    /// # Errors
    /// Same as [`Self::tcp`].
    pub fn tcp_with(address: &str, shares_port: bool) -> io::Result<Self> {
        let (host, port) = split_host_port(address).ok_or(io::ErrorKind::InvalidInput)?;
        let host = if host.is_empty() { "0.0.0.0" } else { &host };
        let address = look_up_one(host, port).map_err(io::Error::other)?;
        if !address.ip().is_unspecified() {
            return Ok(listen(address, shares_port)?);
        }
        Ok(match listen((Ipv6Addr::UNSPECIFIED, port).into(), shares_port) {
            // The kernel does not support IPv6.
            Err(Errno::AFNOSUPPORT | Errno::PROTONOSUPPORT | Errno::ADDRNOTAVAIL) => {
                listen((Ipv4Addr::UNSPECIFIED, port).into(), shares_port)
            }
            other => other,
        }?)
    }

    /// Listens on a Unix socket at `path`, replacing any existing socket file.
    ///
    /// # Errors
    /// Fails if `path` exists and is not a socket, or if its directory is not writable.
    pub fn unix(path: &str) -> io::Result<Self> {
        let path = Path::new(path);
        if fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket()) {
            fs::remove_file(path)?;
        }
        let listener = unix::UnixListener::bind(path)?;
        let file = Arc::new(SocketFile(path.to_owned()));
        listener.set_nonblocking(true)?;
        rustix::net::listen(&listener, ACCEPT_BACKLOG)?;
        Ok(Self::Unix(listener, file))
    }

    /// Returns the local address and port, or the socket's path.
    pub fn address(&self) -> String {
        match self {
            Self::Tcp(listener) => {
                listener.local_addr().map(|address| address.to_string()).unwrap_or_default()
            }
            Self::Unix(_, file) => file.0.display().to_string(),
        }
    }

    /// Returns another handle to the same socket.
    ///
    /// # Errors
    /// Fails if file descriptors are exhausted.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(match self {
            Self::Tcp(listener) => Self::Tcp(listener.try_clone()?),
            Self::Unix(listener, file) => Self::Unix(listener.try_clone()?, Arc::clone(file)),
        })
    }

    /// Like [`Self::attach`], but returns a plain `TcpListener` for a socket from [`Self::tcp`].
    ///
    /// # Errors
    /// Fails if the registration fails or this is not a TCP socket.
    pub fn attach_tcp(self) -> io::Result<TcpListener> {
        match self {
            Self::Tcp(listener) => TcpListener::from_std(listener),
            Self::Unix(..) => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// Registers the socket with the current Tokio runtime.
    ///
    /// # Errors
    /// Fails if the OS rejects the registration.
    pub fn attach(self) -> io::Result<SocketListener> {
        Ok(match self {
            Self::Tcp(listener) => SocketListener::Tcp(TcpListener::from_std(listener)?),
            Self::Unix(listener, file) => {
                SocketListener::Unix(UnixListener::from_std(listener)?, file)
            }
        })
    }
}

fn listen(address: SocketAddr, shares_port: bool) -> Result<BoundSocket, Errno> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = quoin_platform::tcp_socket(family)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    sockopt::set_socket_reuseaddr(&socket, true)?;
    sockopt::set_socket_reuseport(&socket, shares_port)?;
    // Accepted sockets inherit this.
    keep_alive(&socket)?;
    rustix::net::bind(&socket, &address)?;
    rustix::net::listen(&socket, ACCEPT_BACKLOG)?;
    Ok(BoundSocket::Tcp(socket.into()))
}

/// Enables TCP keepalive, without which a connection to a vanished host stays open forever.
pub(crate) fn keep_alive(socket: impl AsFd) -> Result<(), Errno> {
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, KEEP_ALIVE)?;
    sockopt::set_tcp_keepintvl(&socket, KEEP_ALIVE)
}

impl AsFd for BoundSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(listener) => listener.as_fd(),
            Self::Unix(listener, _) => listener.as_fd(),
        }
    }
}

/// A listening socket that is registered with a Tokio runtime.
#[derive(Debug)]
pub enum SocketListener {
    /// A TCP listener.
    Tcp(TcpListener),
    /// A Unix socket listener and its file.
    Unix(UnixListener, Arc<SocketFile>),
}

impl SocketListener {
    /// Stops listening, so that connections are refused.
    ///
    /// # Errors
    /// Fails if the OS does not report the address.
    pub fn close(self) -> io::Result<ListenAddress> {
        Ok(match self {
            Self::Tcp(listener) => ListenAddress::Tcp {
                address: listener.local_addr()?,
                shares_port: sockopt::socket_reuseport(&listener)?,
            },
            Self::Unix(_, file) => ListenAddress::Unix {
                path: file.0.display().to_string(),
                metadata: fs::metadata(&file.0).ok(),
            },
        })
    }

    /// Waits for the next connection. This method is cancel safe.
    ///
    /// # Errors
    /// Fails if the connection was aborted before it was accepted, or if file descriptors are
    /// exhausted.
    pub async fn accept(&self) -> io::Result<Socket> {
        match self {
            Self::Tcp(listener) => Ok(Socket::Tcp(listener.accept().await.map_err(aborted)?.0)),
            Self::Unix(listener, _) => Ok(Socket::Unix(listener.accept().await?.0)),
        }
    }
}

/// Reports a connection without a peer address as aborted. macOS returns one if the client resets
/// it in the accept queue, and callers take `InvalidInput` to mean that the listener is broken.
fn aborted(error: io::Error) -> io::Error {
    let lacks_address =
        error.kind() == io::ErrorKind::InvalidInput && error.raw_os_error().is_none();
    if lacks_address { io::ErrorKind::ConnectionAborted.into() } else { error }
}

/// Guard for a Unix socket's file, which is removed when the last listener is dropped.
#[derive(Debug)]
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // If this fails, the next listener on this path replaces the file.
        fs::remove_file(&self.0).ok();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[tokio::test]
    async fn unix_socket_returns_with_its_mode_and_owner() {
        let path = std::env::temp_dir().join(format!("quoin-listener-{}", std::process::id()));
        let listener = BoundSocket::unix(path.to_str().unwrap()).unwrap().attach().unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o770)).unwrap();
        // This fails unless the test runs as root.
        std::os::unix::fs::chown(&path, Some(1), None).ok();
        let owner = fs::metadata(&path).unwrap().uid();

        let address = listener.close().unwrap();
        assert!(unix::UnixStream::connect(&path).is_err());

        let _socket = address.listen().unwrap();
        assert!(unix::UnixStream::connect(&path).is_ok());
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o770);
        assert_eq!(fs::metadata(&path).unwrap().uid(), owner);
    }
}
