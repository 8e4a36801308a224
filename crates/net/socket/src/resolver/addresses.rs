//! Parses addresses, and orders those of one host.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};

/// Any port serves to select a route.
const DISCARD_PORT: u16 = 9;

/// Splits `host:port` or `[address%zone]:port`. URLs escape the percent sign of a zone.
pub(crate) fn split_host_port(address: &str) -> Option<(String, u16)> {
    let (host, port) = quoin_gocompat::split_host_port(address)?;
    let host = host.replacen("%25", "%", 1);
    Some((host, port.parse().ok()?))
}

/// Sets the port, and sorts by the rules of RFC 6724 that choose between the two families.
pub(super) fn by_preference(mut addresses: Vec<SocketAddr>, port: u16) -> Vec<SocketAddr> {
    if addresses.len() > 1 {
        addresses.sort_by_cached_key(|address| rank(address.ip(), source_address(*address)));
    }
    for address in &mut addresses {
        address.set_port(port);
    }
    addresses
}

/// Ranks a destination that is reached from `source`. Lower ranks come first.
pub(super) fn rank(destination: IpAddr, source: Option<IpAddr>) -> u8 {
    let is_global = |it: Ipv6Addr| !it.is_unique_local() && !it.is_unicast_link_local();
    match (destination, source) {
        (IpAddr::V6(to), Some(IpAddr::V6(from))) if is_global(to) && is_global(from) => 0,
        (IpAddr::V4(_), Some(_)) => 1,
        (IpAddr::V6(_), Some(_)) => 2,
        (_, None) => 3,
    }
}

/// Returns the local address of the route to `destination`. Connecting a UDP socket sends nothing.
#[must_use]
pub fn source_address(mut destination: SocketAddr) -> Option<IpAddr> {
    destination.set_port(DISCARD_PORT);
    let socket = UdpSocket::bind(any_address(destination)).ok()?;
    socket.connect(destination).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the wildcard address from which a socket can reach `destination`.
pub(super) fn any_address(destination: SocketAddr) -> SocketAddr {
    let any: IpAddr = if destination.is_ipv4() { [0; 4].into() } else { [0_u16; 8].into() };
    SocketAddr::new(any, 0)
}

/// Parses an address from a configuration file. An IPv6 address may name an interface after `%`.
pub(super) fn parse_address(text: &str, port: u16) -> Option<SocketAddr> {
    let Some((address, _)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, port));
    };

    // The C library finds the interface's index. It sends no query for a numeric address.
    address.parse::<Ipv6Addr>().ok()?;
    std::net::ToSocketAddrs::to_socket_addrs(&(text, port)).ok()?.next()
}
