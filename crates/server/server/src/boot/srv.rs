//! Discovers the initial cluster from DNS SRV records.
//!
//! A domain lists its members under the service `etcd-server-ssl` if peers use TLS, and under
//! `etcd-server` otherwise. The record that resolves to one of this member's peer URLs gets this
//! member's name. The other members are numbered until they publish their names.
//!
//! See `quoin-client` for the DNS lookup.

use quoin_client::{Target, look_up_service};
use quoin_config::{Config, Url, url_strings};
use quoin_log::{self as log, record};
use quoin_socket::resolver::LookupError;

use super::error::SrvError;

/// An SRV service under which a domain may list its members.
struct SrvService {
    name: &'static str,
    /// The scheme of the members' peer URLs.
    scheme: &'static str,
    /// etcd's log message for the lookup.
    message: &'static str,
}

const SERVICES: [SrvService; 2] = [
    SrvService {
        name: "etcd-server-ssl",
        scheme: "https",
        message: "get cluster for etcd-server-ssl SRV",
    },
    SrvService { name: "etcd-server", scheme: "http", message: "get cluster for etcd-server SRV" },
];

/// Returns the discovered cluster in the format of `--initial-cluster`. `resolve` maps a URL to its
/// socket address.
///
/// # Errors
/// Fails if the records list no members or do not include this one.
pub(super) async fn initial_cluster(
    config: &Config,
    mut resolve: impl FnMut(&Url) -> Result<String, LookupError>,
) -> Result<String, SrvError> {
    let mut members = Vec::new();
    let mut failures = Vec::new();
    for service in &SERVICES {
        match look_up_members(config, service, &mut resolve).await {
            Ok(found) => members.extend(found),
            Err(error) => failures.push(error),
        }
    }

    let has_failed = !failures.is_empty();
    let failure = SrvError::Services(failures);
    if has_failed {
        log::warn!("failed to resolve during SRV discovery", "error" => failure.to_string());
    }
    if members.is_empty() {
        return Err(failure);
    }

    for member in &members {
        log::info!("got bootstrap from DNS for etcd-server", "node" => member);
    }

    let own = format!("{}=", config.name);
    if !members.iter().any(|member| member.starts_with(&own)) {
        return Err(SrvError::NotListed(config.name.clone()));
    }
    Ok(members.join(","))
}

/// Returns the members that `service` lists, as `name=url` entries, and logs the result.
async fn look_up_members(
    config: &Config,
    service: &SrvService,
    resolve: impl FnMut(&Url) -> Result<String, LookupError>,
) -> Result<Vec<String>, SrvError> {
    let name = service_name(service.name, &config.discovery_srv_name);
    let targets = look_up_service(&name, &config.discovery_srv).await.map_err(SrvError::Query);
    let found = targets
        .and_then(|targets| members_at(config, &targets, service.scheme, resolve))
        .map_err(|error| SrvError::Service(name.clone(), Box::new(error)));

    let mut line = record!(
        Info,
        service.message,
        "service-scheme" => service.scheme,
        "service-name" => name,
        "server-name" => &config.name,
        "discovery-srv" => &config.discovery_srv,
        "advertise-peer-urls" => url_strings(&config.initial_advertise_peer_urls),
        "found-cluster" => found.as_deref().unwrap_or_default(),
    );
    if let Err(error) = &found {
        line = line.with("error", error.to_string());
    }
    log::write(&line);
    found
}

/// Appends the `--discovery-srv-name` suffix, which distinguishes clusters in one domain.
fn service_name(service: &str, suffix: &str) -> String {
    if suffix.is_empty() { service.to_owned() } else { format!("{service}-{suffix}") }
}

/// Converts SRV targets to `name=url` entries. Skips unusable targets, and fails if all are.
fn members_at(
    config: &Config,
    targets: &[Target],
    scheme: &str,
    mut resolve: impl FnMut(&Url) -> Result<String, LookupError>,
) -> Result<Vec<String>, SrvError> {
    let advertised = &config.initial_advertise_peer_urls;
    let own: Vec<String> = advertised.iter().map(&mut resolve).collect::<Result<_, _>>()?;

    let mut members = Vec::new();
    let mut unnamed = 0;
    let mut failure = None;
    for target in targets {
        // SRV targets are fully qualified with a trailing dot, which URLs omit.
        let host = target.host.trim_end_matches('.');
        let url =
            Url::parse(&format!("{scheme}://{host}:{}", target.port)).map_err(SrvError::Target);
        let address = url.and_then(|url| Ok((resolve(&url)?, url)));
        let (address, url) = match address {
            Ok(found) => found,
            Err(error) => {
                failure = Some(error);
                continue;
            }
        };

        let Some(position) = own.iter().position(|own| *own == address) else {
            members.push(format!("{unnamed}={url}"));
            unnamed += 1;
            continue;
        };
        if advertised[position].scheme() == url.scheme() {
            members.push(format!("{}={url}", config.name));
        } else {
            let expected = Box::new(advertised[position].clone());
            failure = Some(SrvError::SchemeMismatch(Box::new(url), expected));
        }
    }

    match failure {
        Some(error) if members.is_empty() => Err(error),
        _ => Ok(members),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake resolver that maps the host `hN` to the address `N`.
    fn resolve(url: &Url) -> Result<String, LookupError> {
        match url.host().strip_prefix('h') {
            Some(address) => Ok(format!("{address}:{}", url.port_text())),
            None => Err(LookupError::unknown(url.host())),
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
        assert_eq!(found.map_err(|error| error.to_string()), expected.map_err(str::to_owned));
    }

    #[test]
    fn service_name_may_have_a_suffix() {
        assert_eq!(service_name("etcd-server", ""), "etcd-server");
        assert_eq!(service_name("etcd-server", "b"), "etcd-server-b");
    }

    #[test]
    fn member_is_identified_by_its_address() {
        let members = ["0=http://h7:2380", "a=http://h1:2380", "1=http://h8:2380"];
        check("http", &["h7.", "h1.", "h8."], Ok(&members));
        check("http", &["h7.", "x."], Ok(&members[..1]));
        check("http", &["x."], Err("lookup x: no such host"));
        check(
            "https",
            &["h1."],
            Err("bootstrap at https://h1:2380 from DNS for etcd-server has scheme mismatch with \
                 expected peer http://h1:2380"),
        );
    }
}
