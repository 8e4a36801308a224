//! Discovers the initial cluster from DNS SRV records.
//!
//! A domain lists its members under the service `etcd-server-ssl` if peers use TLS, and under
//! `etcd-server` otherwise. The record that resolves to one of this member's peer URLs gets this
//! member's name. The other members are numbered until they publish their names.
//!
//! See `quoin-client` for the DNS lookup.

use quoin_client::{Target, look_up_service};
use quoin_config::{Config, Url, url_strings};
use quoin_gocompat::quote;
use quoin_log::{self as log, record};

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
/// Returns etcd's error message if the records list no members or do not include this one.
pub(super) async fn initial_cluster(
    config: &Config,
    mut resolve: impl FnMut(&Url) -> Result<String, String>,
) -> Result<String, String> {
    let mut members = Vec::new();
    let mut failures = Vec::new();
    for service in &SERVICES {
        match look_up_members(config, service, &mut resolve).await {
            Ok(found) => members.extend(found),
            Err(reason) => failures.push(reason),
        }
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

/// Returns the members that `service` lists, as `name=url` entries, and logs the result.
async fn look_up_members(
    config: &Config,
    service: &SrvService,
    resolve: impl FnMut(&Url) -> Result<String, String>,
) -> Result<Vec<String>, String> {
    let name = service_name(service.name, &config.discovery_srv_name);
    let targets = look_up_service(&name, &config.discovery_srv).await;
    let found = targets
        .and_then(|targets| members_at(config, &targets, service.scheme, resolve))
        .map_err(|reason| format!("error querying DNS SRV records for _{name} {reason}"));

    let mut line = record!(
        Info,
        service.message,
        "service-scheme" => service.scheme,
        "service-name" => name,
        "server-name" => &config.name,
        "discovery-srv" => &config.discovery_srv,
        "advertise-peer-urls" => url_strings(&config.initial_advertise_peer_urls),
        "found-cluster" => found.clone().unwrap_or_default(),
    );
    if let Err(reason) = &found {
        line = line.with("error", reason.clone());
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
    mut resolve: impl FnMut(&Url) -> Result<String, String>,
) -> Result<Vec<String>, String> {
    let advertised = &config.initial_advertise_peer_urls;
    let own: Vec<String> = advertised.iter().map(&mut resolve).collect::<Result<_, _>>()?;

    let mut members = Vec::new();
    let mut unnamed = 0;
    let mut failure = None;
    for target in targets {
        // SRV targets are fully qualified with a trailing dot, which URLs omit.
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

        let Some(position) = own.iter().position(|own| *own == address) else {
            members.push(format!("{unnamed}={url}"));
            unnamed += 1;
            continue;
        };
        if advertised[position].scheme() == url.scheme() {
            members.push(format!("{}={url}", config.name));
        } else {
            failure = Some(format!(
                "bootstrap at {url} from DNS for etcd-server has scheme mismatch with expected \
                 peer {}",
                advertised[position]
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

    /// A fake resolver that maps the host `hN` to the address `N`.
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
    fn service_name_may_have_a_suffix() {
        assert_eq!(service_name("etcd-server", ""), "etcd-server");
        assert_eq!(service_name("etcd-server", "b"), "etcd-server-b");
    }

    #[test]
    fn member_is_identified_by_its_address() {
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
