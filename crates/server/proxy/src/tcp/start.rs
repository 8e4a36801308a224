//! Starts the gateway from its parsed flags.
//!
//! As in etcd, address errors are printed to standard output, with etcd's wording.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quoin_cli::exit::Exit;
use quoin_cli::flags::FlagValues;
use quoin_cli::output;
use quoin_client::{Discovered, discover_records};
use quoin_gocompat::{quote, system_error};
use quoin_log as log;
use quoin_socket::BoundSocket;
use quoin_socket::resolver::{look_up_host, source_address};
use tokio::net::TcpListener;

use crate::tcp::address::{HostPort, host_port};
use crate::tcp::forward::accept_all;
use crate::tcp::servers::{BackendEndpoint, BackendPool, connect};

/// Runs the gateway and calls `on_ready` once it is listening.
///
/// # Errors
/// Fails if the gateway cannot start.
pub(crate) async fn start(flags: &FlagValues, on_ready: fn()) -> Result<(), Exit> {
    let found = endpoints(flags).await?;
    let parse = |endpoint: &Discovered| {
        let text = host_port(&endpoint.url);
        let wrong = || startup_error(format!("error parsing endpoint {}", quote(text)));
        HostPort::parse(text).ok_or_else(wrong)
    };
    let servers = found.iter().map(parse).collect::<Result<Vec<HostPort>, Exit>>()?;
    let listener = listen(&flags.text("listen-addr"), &servers).await?;
    on_ready();

    let addresses: Vec<String> = servers.iter().map(HostPort::to_string).collect();
    log::info!("ready to proxy client requests", "endpoints" => addresses.clone());
    let servers = addresses.into_iter().zip(found).map(|(address, found)| {
        let Discovered { priority, weight, url: _ } = found;
        BackendEndpoint { address, priority, weight }
    });
    // A negative duration is accepted and treated as zero, as in Go.
    let retry_delay = u64::try_from(flags.int("retry-delay")).unwrap_or(0);
    let servers = BackendPool::new(servers.collect(), Duration::from_nanos(retry_delay));
    let servers = Arc::new(servers);
    tokio::join!(accept_all(listener, Arc::clone(&servers)), servers.retry_failed());
    Ok(())
}

/// Binds the listen address. Rejects it if an endpoint resolves to it, which would create a loop.
async fn listen(text: &str, servers: &[HostPort]) -> Result<TcpListener, Exit> {
    let Some(own) = HostPort::parse(text) else {
        return Err(startup_error(format!("failed to validate listen address: {text}")));
    };
    let Some(own_addresses) = resolve(&own).await else {
        return Err(startup_error(format!("failed to resolve listen host: {}", own.host)));
    };

    for server in servers {
        let Some(addresses) = resolve(server).await else {
            return Err(startup_error(format!("failed to resolve endpoint host: {}", server.host)));
        };
        let is_own = |address: &SocketAddr| own_addresses.iter().any(|own| reaches(*address, *own));
        if let Some(same) = addresses.into_iter().find(is_own) {
            return Err(startup_error(format!(
                "SRV or endpoint ({server}->{same}) should not resolve to the gateway listen addr \
                 ({text})"
            )));
        }
    }

    if servers.is_empty() {
        return Err(startup_error("no endpoints found".to_owned()));
    }

    let listener = BoundSocket::tcp(&own.to_string()).and_then(BoundSocket::attach_tcp);
    listener.map_err(|error| {
        let reason = system_error(&error);
        Exit::line(format!("listen tcp {own}: bind: {reason}\n"))
    })
}

/// Returns whether a connection to `address` would arrive at `listener`, which may be a wildcard
/// address.
fn reaches(address: SocketAddr, listener: SocketAddr) -> bool {
    let is_local = || {
        // For a local destination, the source address equals the destination.
        let source = source_address(address)?.to_canonical();
        Some(address.ip().is_loopback() || source == address.ip())
    };
    let is_wildcard = listener.ip().is_unspecified() && listener.port() == address.port();
    address == listener || (is_wildcard && is_local() == Some(true))
}

async fn resolve(address: &HostPort) -> Option<Vec<SocketAddr>> {
    if address.host.is_empty() {
        return None;
    }
    look_up_host(&address.host, address.port).await.ok()
}

/// Returns the endpoints discovered through `--discovery-srv`, or else those in `--endpoints`. Also
/// honors `--discovery-srv-name` and `--insecure-discovery`.
///
/// # Errors
/// Fails if SRV discovery finds no records.
pub async fn endpoints(flags: &FlagValues) -> Result<Vec<Discovered>, Exit> {
    let given = || {
        let urls = flags.list("endpoints").into_iter();
        urls.map(|url| Discovered { url, priority: 0, weight: 0 }).collect()
    };
    let domain = flags.text("discovery-srv");
    if domain.is_empty() {
        return Ok(given());
    }
    let found = discover_records(&domain, &flags.text("discovery-srv-name")).await;
    let mut found = found.map_err(|error| Exit::line(format!("{error}\n")))?;
    log::info!("discovered cluster from SRV",
        "srv-server" => &domain, "endpoints" => urls(&found));
    if !flags.bool("insecure-discovery") {
        found = validated(&domain, found).await;
    }
    Ok(if found.is_empty() { given() } else { found })
}

/// Keeps the endpoints that use `https` and accept a TCP connection. As in etcd, certificates are
/// not verified here; clients verify them through the gateway.
async fn validated(domain: &str, found: Vec<Discovered>) -> Vec<Discovered> {
    log::info!("validating discovered SRV endpoints",
        "srv-server" => domain.to_owned(), "endpoints" => urls(&found));

    let mut valid = Vec::new();
    let mut reasons = Vec::new();
    for endpoint in found {
        let quoted = quote(&endpoint.url);
        let Some(address) = endpoint.url.strip_prefix("https://") else {
            reasons.push(format!("{quoted} is insecure"));
            continue;
        };
        match connect(address).await {
            Ok(_) => valid.push(endpoint),
            Err(reason) => reasons.push(format!("{quoted} failed to dial ({reason})")),
        }
    }

    if reasons.is_empty() {
        log::info!("using validated discovered SRV endpoints",
            "srv-server" => domain.to_owned(), "endpoints" => urls(&valid));
    } else {
        log::warn!("failed to validate discovered endpoints", "srv-server" => domain.to_owned(),
            "endpoints" => urls(&valid), "error" => reasons.join(","));
    }
    valid
}

fn urls(endpoints: &[Discovered]) -> Vec<String> {
    endpoints.iter().map(|endpoint| endpoint.url.clone()).collect()
}

/// Prints a startup error to standard output and returns a silent exit.
fn startup_error(message: String) -> Exit {
    match output::print(&format!("{message}\n")) {
        Ok(()) => Exit::silent(),
        Err(exit) => exit,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A gateway on 0.0.0.0 must not forward to itself, or one request would use up all its
    /// connections.
    #[test]
    fn wildcard_listener_matches_local_addresses() {
        let reaches = |to: &str, own: &str| reaches(to.parse().unwrap(), own.parse().unwrap());
        assert!(reaches("127.0.0.1:7", "0.0.0.0:7") && reaches("127.0.0.2:7", "0.0.0.0:7"));
        assert!(!reaches("127.0.0.2:7", "127.0.0.1:7"));
        for other in ["127.0.0.1:8", "203.0.113.77:7"] {
            assert!(!reaches(other, "0.0.0.0:7"), "{other}");
        }
    }
}
