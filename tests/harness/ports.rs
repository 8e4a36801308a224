//! Allocates ports on 127.0.0.1 for the servers that tests start.
//!
//! The ports are below the kernel's ephemeral range, so an outgoing connection cannot take the port
//! of a stopped member. Each process reserves its own block of ports, so tests that share a
//! network namespace can run at once.

use std::net::{TcpListener, UdpSocket};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

const FIRST: u16 = 20_000;
const BLOCKS: u16 = 12;
const BLOCK_PORTS: u16 = 1_000;

/// The first port of this process's block, and the UDP socket bound to it that reserves the block.
static BLOCK: LazyLock<(u16, UdpSocket)> = LazyLock::new(|| {
    let mut firsts = (0..BLOCKS).map(|block| FIRST + block * BLOCK_PORTS);
    let reserved = firsts.find_map(|port| Some((port, UdpSocket::bind(("127.0.0.1", port)).ok()?)));
    reserved.expect("too many test programs run at once")
});

/// Returns a port that has no listener and that this process has not returned recently.
///
/// # Panics
/// If every port of the block is in use.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Start at a PID-dependent offset: consecutive processes get the same block, and the previous
    // one's connections may linger.
    let start = std::process::id().wrapping_mul(7919);
    for _ in 0..BLOCK_PORTS {
        let step = start.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
        let port = BLOCK.0 + 1 + (step % u32::from(BLOCK_PORTS - 1)) as u16;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
    panic!("no free port in the block from {}", BLOCK.0);
}

/// Returns whether nothing listens at the address of `url`.
pub fn is_refused(url: &str) -> bool {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    let connected = std::net::TcpStream::connect(address);
    connected.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_differ_and_can_be_bound() {
        let (one, two) = (free_port(), free_port());
        assert_ne!(one, two);
        TcpListener::bind(("127.0.0.1", one)).unwrap();
        TcpListener::bind(("127.0.0.1", two)).unwrap();
    }
}
