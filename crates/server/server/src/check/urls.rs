//! Checks that the listen URLs, the advertised URLs and the initial cluster fit together.

use std::net::IpAddr;

use quoin_config::ProblemSeverity::{Error, Warning};
use quoin_config::{ClusterState, Config, Url};

use super::capture::Report;
use crate::boot::BootError;
use crate::boot::bootstrap::check_not_replica;
use crate::network::resolve_host;

/// Returns whether startup would advertise this machine's address in place of a default URL.
pub(super) fn needs_default_host(config: &Config) -> bool {
    let default = Config::default();
    let is_wildcard = |urls: &[Url]| urls.first().is_some_and(|url| url.host() == "0.0.0.0");

    let for_peers = is_wildcard(&config.listen_peer_urls)
        && config.initial_advertise_peer_urls == default.initial_advertise_peer_urls;
    let for_clients = is_wildcard(&config.listen_client_urls)
        && config.advertise_client_urls == default.advertise_client_urls;
    for_peers || for_clients
}

pub(super) fn check(config: &Config, has_run: bool, report: &mut Report) {
    check_initial_cluster(config, has_run, report);
    check_shared_ports(config, report);

    let flags = ["initial-advertise-peer-urls", "listen-peer-urls"];
    check_advertised(flags, &config.initial_advertise_peer_urls, &config.listen_peer_urls, report);

    let listening = [&config.listen_client_urls[..], &config.listen_client_http_urls].concat();
    let flags = ["advertise-client-urls", "listen-client-urls"];
    check_advertised(flags, &config.advertise_client_urls, &listening, report);
}

fn check_initial_cluster(config: &Config, has_run: bool, report: &mut Report) {
    const FLAGS: [&str; 4] =
        ["initial-cluster", "initial-advertise-peer-urls", "name", "initial-cluster-state"];
    if config.autopilot_size > 0 || !config.discovery_srv.is_empty() {
        return;
    }

    let checked = match config.initial_cluster_state {
        ClusterState::New => check_not_replica(config)
            .and(config.check_bootstrap(resolve_host).map_err(BootError::Bootstrap)),
        ClusterState::Existing => config.check_join().map_err(BootError::Bootstrap),
    };
    let Err(error) = checked else { return };

    if has_run {
        report.add(Warning, &FLAGS, format!("{error}; a member that has data ignores this"));
    } else {
        report.add(Error, &FLAGS, error.to_string());
    }
}

/// Reports listeners of different kinds on one address, of which the second could not be bound.
fn check_shared_ports(config: &Config, report: &mut Report) {
    let kinds = [
        ("listen-peer-urls", &config.listen_peer_urls),
        ("listen-client-urls", &config.listen_client_urls),
        ("listen-client-http-urls", &config.listen_client_http_urls),
        ("listen-metrics-urls", &config.listen_metrics_urls),
    ];
    let severity = if config.socket_reuse_port { Warning } else { report.mistake() };

    for (position, (flag, urls)) in kinds.iter().enumerate() {
        for (other, taken) in &kinds[..position] {
            if let Some(url) = urls.iter().find(|url| taken.iter().any(|it| collide(url, it))) {
                report.add(severity, &[flag, other], format!("{url} uses a port of {other}"));
            }
        }
    }
}

/// Returns whether two listen URLs need the same TCP port.
fn collide(a: &Url, b: &Url) -> bool {
    if a.is_unix() || b.is_unix() {
        return false;
    }

    let is_same_host = a.host() == b.host() || is_unspecified(a) || is_unspecified(b);
    let is_same_port = a.port() == b.port() && a.port() != Some(0);
    is_same_host && is_same_port
}

/// Warns about advertised URLs that do not lead to a listener. A proxy can make them valid.
fn check_advertised(flags: [&str; 2], advertised: &[Url], listening: &[Url], report: &mut Report) {
    let [_, listen_flag] = flags;
    for url in advertised.iter().filter(|url| !url.is_unix()) {
        let problem = if is_unspecified(url) {
            "other machines cannot connect to that address".to_owned()
        } else if listening.iter().all(|it| it.is_tls() != url.is_tls()) {
            format!("no URL in {listen_flag} has that scheme")
        } else if listening.iter().all(|it| it.port() != url.port()) {
            format!("no URL in {listen_flag} has that port")
        } else {
            continue;
        };
        report.add(Warning, &flags, format!("{url} is advertised, but {problem}"));
    }
}

fn is_unspecified(url: &Url) -> bool {
    url.host().parse().is_ok_and(|address: IpAddr| address.is_unspecified())
}
