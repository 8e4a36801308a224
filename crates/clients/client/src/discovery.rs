//! Discovers endpoints through DNS SRV records.
//!
//! A domain advertises TLS client endpoints as the service `etcd-client-ssl`, and plaintext ones as
//! `etcd-client`.

use quoin_socket::resolver::{ServiceRecord, look_up_services};

/// An endpoint found in an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discovered {
    /// The URL of the endpoint.
    pub url: String,
    /// The SRV priority. Lower values are preferred.
    pub priority: u16,
    /// The SRV weight: the relative share of connections among endpoints of equal priority.
    pub weight: u16,
}

/// The target of an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The fully qualified host name, with a trailing dot.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The SRV priority. Lower values are preferred.
    pub priority: u16,
    /// The SRV weight: the relative share of connections among targets of equal priority.
    pub weight: u16,
}

/// Looks up the SRV records of `_<service>._tcp.<domain>`, most preferred first.
///
/// # Errors
/// Returns Go's error message if there are no records or no name server responds.
pub async fn look_up_service(service: &str, domain: &str) -> Result<Vec<Target>, String> {
    let records = look_up_services(&format!("_{service}._tcp.{domain}")).await;
    records.map(by_preference).map_err(|error| error.to_string())
}

/// Returns the client URLs that `domain` advertises, TLS endpoints first. A non-empty `name` is
/// appended to the service names as `-<name>`.
///
/// # Errors
/// Returns Go's error message if the lookups of both services fail.
pub async fn discover(domain: &str, name: &str) -> Result<Vec<String>, String> {
    let found = discover_records(domain, name).await?;
    Ok(found.into_iter().map(|endpoint| endpoint.url).collect())
}

/// Like `discover`, but also returns each record's priority and weight.
///
/// # Errors
/// Returns Go's error message if the lookups of both services fail.
pub async fn discover_records(domain: &str, name: &str) -> Result<Vec<Discovered>, String> {
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };
    let urls = |targets: Vec<Target>, scheme: &str| -> Vec<Discovered> {
        let endpoint = |target: Target| {
            let Target { host, port, priority, weight } = target;
            Discovered { url: format!("{scheme}://{host}:{port}"), priority, weight }
        };
        targets.into_iter().map(endpoint).collect()
    };
    let secure = look_up_service(&format!("etcd-client-ssl{suffix}"), domain).await;
    let plain = look_up_service(&format!("etcd-client{suffix}"), domain).await;
    let secure = secure.map(|targets| urls(targets, "https"));
    let plain = plain.map(|targets| urls(targets, "http"));
    match (secure, plain) {
        (Err(secure), Err(plain)) => Err(format!("dns lookup errors: {secure} and {plain}")),
        (secure, plain) => {
            Ok([secure, plain].into_iter().flat_map(Result::unwrap_or_default).collect())
        }
    }
}

fn by_preference(records: Vec<ServiceRecord>) -> Vec<Target> {
    let target =
        |ServiceRecord { host, port, priority, weight }| Target { host, port, priority, weight };
    let mut targets: Vec<Target> = records.into_iter().map(target).collect();
    targets.sort_by_cached_key(|it| (it.priority, u16::MAX - it.weight, it.host.clone(), it.port));
    targets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_sorted_by_priority_and_weight() {
        let record = |(port, priority, weight)| ServiceRecord {
            host: String::new(),
            port,
            priority,
            weight,
        };
        let targets = by_preference([(1, 2, 9), (2, 1, 0), (3, 1, 5)].map(record).to_vec());
        assert_eq!(Vec::from_iter(targets.iter().map(|target| target.port)), [3, 2, 1]);
    }
}
