//! The founders of a cluster as the DNS records of a domain name them.
//!
//! A domain lists its members as the service `etcd-server-ssl` if they speak TLS with each other,
//! and as `etcd-server` otherwise. A record has a host and a port. The one to which this member's
//! own peer URLs lead gets its name, and the others are counted: their names follow later.
//!
//! Not here: the records themselves (the crate `quoin-client`).

use quoin_client::{Target, look_up_service};
use quoin_config::{Config, Url, texts};
use quoin_gocompat::quote;
use quoin_log::{self as log, record};

/// The services, each with the scheme of its URLs and the line that says what was found.
const SERVICES: [(&str, &str, &str); 2] = [
    ("etcd-server-ssl", "https", "get cluster for etcd-server-ssl SRV"),
    ("etcd-server", "http", "get cluster for etcd-server SRV"),
];

/// Returns what `--initial-cluster` would say. `resolve` turns the host of a URL into an address.
///
/// # Errors
/// Returns etcd's text if the domain names no members, or not this one.
pub(super) async fn initial_cluster(
    config: &Config,
    mut resolve: impl FnMut(&Url) -> Result<String, String>,
) -> Result<String, String> {
    let (mut members, mut failures) = (Vec::new(), Vec::new());
    for (service, scheme, message) in SERVICES {
        let service = service_name(service, &config.discovery_srv_name);
        let found = look_up_service(&service, &config.discovery_srv).await;
        let found = found.and_then(|targets| members_at(config, &targets, scheme, &mut resolve));
        let found = found
            .map_err(|reason| format!("error querying DNS SRV records for _{service} {reason}"));
        let mut line = record!(
            Info,
            message,
            "service-scheme" => scheme,
            "service-name" => service,
            "server-name" => &config.name,
            "discovery-srv" => &config.discovery_srv,
            "advertise-peer-urls" => texts(&config.initial_advertise_peer_urls),
            "found-cluster" => found.clone().unwrap_or_default(),
        );
        match found {
            Ok(found) => members.extend(found),
            Err(reason) => {
                line = line.with("error", reason.clone());
                failures.push(reason);
            }
        }
        log::write(&line);
    }
    let failure = failures.join("\n");
    if !failures.is_empty() {
        log::warn!("failed to resolve during SRV discovery", "error" => failure.clone());
    }
    if members.is_empty() {
        return Err(failure);
    }
    for member in &members {
        log::info!("got bootstrap from DNS for etcd-server", "node" => member);
    }
    let own = format!("{}=", config.name);
    if !members.iter().any(|member| member.starts_with(&own)) {
        let name = quote(&config.name);
        return Err(format!("cannot find local etcd member {name} in SRV records"));
    }
    Ok(members.join(","))
}

/// Several clusters of a domain differ by what stands behind the name of the service.
fn service_name(service: &str, suffix: &str) -> String {
    if suffix.is_empty() { service.to_owned() } else { format!("{service}-{suffix}") }
}

/// Returns the members at these places, each as `name=url`.
fn members_at(
    config: &Config,
    targets: &[Target],
    scheme: &str,
    mut resolve: impl FnMut(&Url) -> Result<String, String>,
) -> Result<Vec<String>, String> {
    let advertised = &config.initial_advertise_peer_urls;
    let own: Result<Vec<String>, String> = advertised.iter().map(&mut resolve).collect();
    let own = own?;
    let (mut members, mut unnamed, mut failure) = (Vec::new(), 0, None);
    for target in targets {
        // The host is complete with a dot behind it, which no URL has.
        let host = target.host.trim_end_matches('.');
        let url = Url::parse(&format!("{scheme}://{host}:{}", target.port));
        let address = url.and_then(|url| resolve(&url).map(|address| (url, address)));
        let (url, address) = match address {
            Ok(found) => found,
            Err(reason) => {
                failure = Some(reason);
                continue;
            }
        };
        let Some(place) = own.iter().position(|own| *own == address) else {
            members.push(format!("{unnamed}={url}"));
            unnamed += 1;
            continue;
        };
        if advertised[place].scheme() == url.scheme() {
            members.push(format!("{}={url}", config.name));
        } else {
            failure = Some(format!(
                "bootstrap at {url} from DNS for etcd-server has scheme mismatch with expected \
                 peer {}",
                advertised[place]
            ));
        }
    }
    match failure {
        Some(reason) if members.is_empty() => Err(reason),
        _ => Ok(members),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hosts have the address that stands behind their first letter.
    fn resolve(url: &Url) -> Result<String, String> {
        match url.host().strip_prefix('h') {
            Some(address) => Ok(format!("{address}:{}", url.port_text())),
            None => Err("no such host".to_owned()),
        }
    }

    #[track_caller]
    fn check(scheme: &str, hosts: &[&str], expected: Result<&[&str], &str>) {
        let config = Config {
            name: "a".to_owned(),
            initial_advertise_peer_urls: vec![Url::parse("http://h1:2380").unwrap()],
            ..Config::default()
        };
        let target =
            |host: &&str| Target { host: (*host).to_owned(), port: 2380, priority: 0, weight: 0 };
        let targets: Vec<Target> = hosts.iter().map(target).collect();
        let found = members_at(&config, &targets, scheme, resolve);
        let expected = expected.map(|members| members.iter().map(|&it| it.to_owned()).collect());
        assert_eq!(found, expected.map_err(str::to_owned));
    }

    #[test]
    fn the_service_may_have_a_suffix() {
        assert_eq!(service_name("etcd-server", ""), "etcd-server");
        assert_eq!(service_name("etcd-server", "b"), "etcd-server-b");
    }

    #[test]
    fn a_member_finds_its_name_by_its_address() {
        let members = ["0=http://h7:2380", "a=http://h1:2380", "1=http://h8:2380"];
        check("http", &["h7.", "h1.", "h8."], Ok(&members));
        check("http", &["h7.", "x."], Ok(&members[..1]));
        check("http", &["x."], Err("no such host"));
        check(
            "https",
            &["h1."],
            Err("bootstrap at https://h1:2380 from DNS for etcd-server has scheme mismatch with \
                 expected peer http://h1:2380"),
        );
    }
}
