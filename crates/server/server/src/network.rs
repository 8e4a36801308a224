//! Resolves host names, and finds this machine's address.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use quoin_config::{Config, NoDefaultRoute, Url};
use quoin_log as log;
use quoin_socket::resolver::{LookupError, look_up_one, source_address};

/// How long a new member waits for peer host names to resolve, and its retry interval, as in etcd.
const RESOLVE_TIME_MAX: Duration = Duration::from_secs(30);
const RESOLVE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns whether members on other hosts could dial this one.
pub(crate) fn has_remote_peer_url(config: &Config) -> bool {
    !config.initial_advertise_peer_urls.iter().all(is_local)
}

/// Returns whether only this host can reach `url`.
pub(crate) fn is_local(url: &Url) -> bool {
    let is_loopback = url.host().parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    is_loopback || url.is_unix() || url.host() == "localhost"
}

/// Returns a [`resolve_host`] that retries, because a pod's DNS record appears after the pod has
/// started. All names share one deadline.
pub(crate) fn retrying_resolver() -> impl FnMut(&Url) -> Result<String, LookupError> {
    let mut deadline = None;
    move |url| loop {
        let error = match resolve_host(url) {
            Ok(address) => return Ok(address),
            Err(error) => error,
        };

        let deadline = *deadline.get_or_insert_with(|| Instant::now() + RESOLVE_TIME_MAX);
        if Instant::now() >= deadline {
            return Err(error);
        }

        log::warn!("failed to resolve URL Host", "url" => url.to_string(),
            "host" => url.address(), "retry-interval" => RESOLVE_RETRY_DELAY,
            "error" => error.to_string());
        std::thread::sleep(RESOLVE_RETRY_DELAY);
    }
}

/// Resolves a URL's host and port to `address:port`. Like Go, it prefers IPv4.
///
/// # Errors
/// Fails if the lookup fails.
pub(crate) fn resolve_host(url: &Url) -> Result<String, LookupError> {
    look_up_one(url.host(), url.port().unwrap_or(0)).map(|address| address.to_string())
}

/// Returns this machine's source address on the default route. Connecting a UDP socket selects the
/// address without sending a packet.
///
/// # Errors
/// Fails if there is no default route.
pub(crate) fn default_host() -> Result<String, NoDefaultRoute> {
    // The remote addresses are reserved for documentation, so they always take the default route.
    let remotes = [IpAddr::from([192, 0, 2, 1]), IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1])];
    for remote in remotes {
        if let Some(source) = source_address(SocketAddr::new(remote, 0)) {
            return Ok(source.to_string());
        }
    }
    Err(NoDefaultRoute)
}
