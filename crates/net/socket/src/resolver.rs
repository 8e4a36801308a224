//! Resolves names by the rules of Go's resolver, so that a name means the same to quoin and etcd.
//!
//! The C library cannot do that. musl skips the search list for a name with enough dots, both musl
//! and glibc return a single name for an address, and their lookups cannot be canceled. They are
//! used only for the sources that `/etc/nsswitch.conf` lists besides the hosts file and DNS.
//!
//! In reading order: `sources`, `hosts`, `conf` (`/etc/resolv.conf`), `dns`, `shared`, `system`.
//!
//! Invariants:
//! - Each lookup sees the current files. A DNS result is reused only for as long as it took.
//! - No lookup delays the exit of the process.

mod addresses;
mod conf;
mod dns;
mod error;
mod hosts;
mod shared;
mod sources;
mod system;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};

use self::addresses::by_preference;
pub use self::addresses::source_address;
pub(crate) use self::addresses::split_host_port;
use self::conf::ResolvConf;
pub use self::dns::ServiceRecord;
pub use self::error::LookupError;
use self::hosts::HostsFile;
use self::sources::NameSource;
use crate::BoxFuture;

const HOSTS: &str = "/etc/hosts";
const NSSWITCH_CONF: &str = "/etc/nsswitch.conf";
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Returns the addresses of `host`, most preferred first. There is at least one.
///
/// # Errors
/// Fails if no source knows the name.
pub fn look_up_host(host: &str, port: u16) -> BoxFuture<'_, Result<Vec<SocketAddr>, LookupError>> {
    Box::pin(async move {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }

        let mut error = LookupError::unknown(host);
        for source in sources::of_host(host, &read(NSSWITCH_CONF)) {
            let found = match source {
                NameSource::Files => HostsFile(&read(HOSTS)).addresses(host),
                NameSource::System => system::addresses(host).await,
                NameSource::Dns => {
                    let found = shared::addresses(resolv_conf(), host).await;
                    found.map_err(|failure| error = failure).unwrap_or_default()
                }
            };
            if !found.is_empty() {
                return Ok(by_preference(found, port));
            }
        }
        Err(error)
    })
}

/// Like [`look_up_host`], for an address of the form `host:port`.
///
/// # Errors
/// Also fails if the address has another form.
pub async fn look_up_address(address: &str) -> Result<Vec<SocketAddr>, LookupError> {
    let (host, port) = split_host_port(address).ok_or_else(|| LookupError::unknown(address))?;
    look_up_host(&host, port).await
}

/// Returns the first IPv4 address of `host`, or else its first address, as Go does for a listener.
/// Blocks the calling thread.
///
/// # Errors
/// Fails if no source knows the name.
pub fn look_up_one(host: &str, port: u16) -> Result<SocketAddr, LookupError> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(SocketAddr::new(address, port));
    }

    // The caller's thread may be inside a runtime, where a second one cannot run.
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::io::Result::Ok(runtime.block_on(look_up_host(host, port)))
    };
    let found = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, run)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });

    let failed = |error| LookupError { reason: format!("{error}"), ..LookupError::unknown(host) };
    let addresses = found.map_err(failed)??;
    addresses.into_iter().min_by_key(SocketAddr::is_ipv6).ok_or_else(|| LookupError::unknown(host))
}

/// Returns all names of `address`.
pub fn look_up_names(address: IpAddr) -> BoxFuture<'static, Result<Vec<String>, LookupError>> {
    Box::pin(async move {
        let mut error = LookupError::unknown(&address.to_string());
        let mut names = Vec::new();
        for source in sources::listed(&read(NSSWITCH_CONF)) {
            let found = match source {
                NameSource::Files => HostsFile(&read(HOSTS)).names(address),
                NameSource::System => system::names(address).await,
                NameSource::Dns => {
                    let found = dns::names(&resolv_conf(), address).await;
                    found.map_err(|failure| error = failure).unwrap_or_default()
                }
            };

            // The C library returns only one of the names, so the other sources are asked too.
            let is_complete = !found.is_empty() && source != NameSource::System;
            names.extend(found);
            if is_complete {
                break;
            }
        }
        if names.is_empty() { Err(error) } else { Ok(names) }
    })
}

/// Returns the SRV records of `name`, in the order of the response. There is at least one.
///
/// # Errors
/// Fails if there are no records, or no name server responds.
pub fn look_up_services(name: &str) -> BoxFuture<'_, Result<Vec<ServiceRecord>, LookupError>> {
    Box::pin(async move { dns::services(&resolv_conf(), name).await })
}

fn resolv_conf() -> ResolvConf {
    ResolvConf::parse(&read(RESOLV_CONF), &quoin_platform::host_name())
}

/// Reads a configuration file. One that is missing or unreadable counts as empty.
fn read(path: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}
