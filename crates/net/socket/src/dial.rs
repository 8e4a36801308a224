//! Outgoing TCP connections, with Go's dialing behavior. All quoin programs dial through this
//! module.
//!
//! A name's addresses are tried in turn, alternating between IPv6 and IPv4. An unresponsive address
//! delays the next attempt only briefly (Happy Eyeballs, RFC 8305).

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use quoin_gocompat::connect_error_text;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

use crate::BoxFuture;
use crate::listener::keep_alive;
use crate::proxy::{self, ProxyMode};
use crate::resolver::{LookupError, look_up_host, split_host_port};

/// Delay before the next address is tried concurrently with a pending attempt.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// An error in dialing. The messages match Go's, because operators search for them.
#[derive(Debug)]
pub enum DialError {
    /// The address has no valid port, or its host does not resolve.
    Lookup(LookupError),
    /// The first address that failed, and its error.
    Connect(SocketAddr, io::Error),
    /// The proxy is unreachable, or refuses the connection.
    Proxy(String),
}

impl fmt::Display for DialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lookup(error) => write!(f, "dial tcp: {error}"),
            Self::Connect(address, error) => {
                write!(f, "dial tcp {address}: {}", connect_error_text(error))
            }
            Self::Proxy(reason) => write!(f, "proxyconnect tcp: {reason}"),
        }
    }
}

impl std::error::Error for DialError {}

/// Connects to `host:port`, binding to `local` if it is given. An empty host means localhost.
///
/// # Errors
/// Fails if no address accepts the connection. Only the OS's connect timeout applies.
pub fn dial(
    address: &str,
    route: ProxyMode,
    local: Option<IpAddr>,
) -> BoxFuture<'_, Result<TcpStream, DialError>> {
    Box::pin(async move {
        let Some(proxy) = proxy::select(route, address) else {
            return direct(address, local).await;
        };
        let proxy = proxy.as_ref().map_err(|reason| DialError::Proxy(reason.clone()))?;
        let connected = direct(&proxy.address, local).await;
        let mut stream = connected.map_err(|error| DialError::Proxy(error.to_string()))?;
        if route == ProxyMode::Tunnel {
            proxy.open_tunnel(&mut stream, address).await.map_err(DialError::Proxy)?;
        }
        Ok(stream)
    })
}

async fn direct(address: &str, local: Option<IpAddr>) -> Result<TcpStream, DialError> {
    let unknown = || DialError::Lookup(LookupError::unknown(address));
    let (host, port) = split_host_port(address).ok_or_else(unknown)?;
    let found = if host.is_empty() {
        vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]
    } else {
        look_up_host(&host, port).await.map_err(DialError::Lookup)?
    };
    race(interleave(found), local).await.map_err(|error| error.unwrap_or_else(unknown))
}

/// Returns the first connection that is established, or the error of the first attempt that failed.
async fn race(
    addresses: Vec<SocketAddr>,
    local: Option<IpAddr>,
) -> Result<TcpStream, Option<DialError>> {
    let (mut waiting, mut attempts) = (addresses.into_iter(), JoinSet::new());
    let mut failure = None;
    loop {
        if let Some(remote) = waiting.next() {
            attempts.spawn(async move {
                connect(remote, local).await.map_err(|error| DialError::Connect(remote, error))
            });
        }
        tokio::select! {
            finished = attempts.join_next() => match finished {
                Some(Ok(Ok(stream))) => return Ok(stream),
                Some(Ok(Err(error))) => drop(failure.get_or_insert(error)),
                Some(Err(_)) | None => return Err(failure),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if waiting.len() > 0 => {}
        }
    }
}

/// Alternates the address families, and keeps the resolver's order within each.
fn interleave(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut counts = [0, 0];
    let mut rank = |address: &SocketAddr| {
        let count = &mut counts[usize::from(address.is_ipv4())];
        *count += 1;
        *count
    };
    addresses.sort_by_cached_key(&mut rank);
    addresses
}

async fn connect(remote: SocketAddr, local: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if remote.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(local) = local {
        socket.bind(SocketAddr::new(local, 0))?;
    }
    keep_alive(&socket)?;
    // Disable Nagle's algorithm, which would delay heartbeats and small requests.
    socket.set_nodelay(true)?;
    socket.connect(remote).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_families_alternate() {
        let parse = |all: [&str; 4]| all.map(|it| it.parse::<SocketAddr>().unwrap()).to_vec();
        let sorted = interleave(parse(["[::2]:1", "[::1]:1", "[::3]:1", "10.0.0.1:1"]));
        assert_eq!(sorted, parse(["[::2]:1", "10.0.0.1:1", "[::1]:1", "[::3]:1"]));
    }

    /// A listener whose accept queue is full drops every SYN.
    #[tokio::test]
    async fn unresponsive_address_does_not_block_next() {
        let silent = TcpSocket::new_v4().unwrap();
        silent.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let silent = silent.listen(0).unwrap();
        let _queued = TcpStream::connect(silent.local_addr().unwrap()).await.unwrap();
        let open = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addresses = vec![silent.local_addr().unwrap(), open.local_addr().unwrap()];
        let stream = race(addresses, None).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), open.local_addr().unwrap());
    }
}
