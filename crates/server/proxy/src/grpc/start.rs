//! Starts the proxy from its parsed flags.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quoin_api::etcdserverpb::RangeRequest;
use quoin_api::namespace::Namespace;
use quoin_cli::exit::Exit;
use quoin_cli::flags::FlagValues;
use quoin_client::{Client, Options, Tls};
use quoin_gocompat::{UrlParts, quote, split_fragment, system_error};
use quoin_log as log;
use quoin_socket::{BoundSocket, SocketListener};
use quoin_tls::Acceptor;
use tokio::time::sleep;

use crate::grpc::members::ProxyMembers;
use crate::grpc::pages::HttpEndpoints;
use crate::grpc::proxy::GrpcProxy;
use crate::grpc::serve::{ProxyHttp2Settings, ProxyListener, accept_all};
use crate::grpc::settings::{self, ListenerTls, duration};
use crate::grpc::upstream::UpstreamClient;

/// Timeout for connecting to a server, as in etcd.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between attempts of the initial linearizable read.
const FIRST_READ_RETRY_DELAY: Duration = Duration::from_secs(1);

fn failed(error: impl std::fmt::Display) -> Exit {
    Exit::line(format!("{error}\n"))
}

/// Runs the proxy and calls `on_ready` once it is listening.
///
/// # Errors
/// Fails if the proxy cannot start.
pub(crate) async fn start(flags: &FlagValues, on_ready: fn()) -> Result<(), Exit> {
    quoin_client::name_program("grpc-proxy");
    settings::check(flags)?;
    let listener_tls = settings::listener_tls(flags)?;
    let address = flags.text("listen-addr");
    let socket = listen(&address)?;
    let acceptor = listener_tls
        .as_ref()
        .map(|listener_tls| Acceptor::new(listener_tls.listener.clone()).map(Arc::new));
    let acceptor = acceptor.transpose().map_err(failed)?;
    log::info!("listening for gRPC proxy client requests", "address" => &address);

    let found = crate::tcp::endpoints(flags).await?;
    let endpoints: Vec<String> = found.into_iter().map(|endpoint| endpoint.url).collect();
    let tls = settings::cluster_tls(flags)?;
    let options = Options {
        endpoints: endpoints.clone(),
        tls: tls.clone(),
        dial_timeout: DIAL_TIMEOUT,
        // Each client sets its own deadline.
        command_timeout: None,
        keepalive_time: duration(flags, "dial-keepalive-time"),
        keepalive_timeout: duration(flags, "dial-keepalive-timeout"),
        max_send_bytes: settings::bytes(flags, "max-send-bytes"),
        max_recv_bytes: settings::bytes(flags, "max-recv-bytes"),
        ..Options::default()
    };
    let upstream = Arc::new(UpstreamClient::connect(options).map_err(failed)?);
    let advertised = flags.text("advertise-client-url");
    let members = ProxyMembers::new(advertised.clone());
    let namespace = Namespace::new(flags.text("namespace"));
    let orders_reads = flags.bool("experimental-serializable-ordering");
    if orders_reads {
        await_leader(&upstream).await;
    }
    spawn_background_tasks(flags, &upstream, &namespace, &members);
    let proxy = Arc::new(GrpcProxy::new(upstream, namespace, members, orders_reads));
    let own = if advertised.is_empty() {
        None
    } else {
        Some(connect_to_self(advertised, &listener_tls)?)
    };
    let has_profiles = flags.bool("enable-pprof");
    if has_profiles {
        log::info!("gRPC proxy enabled pprof", "path" => "/debug/pprof");
    }
    let tls = tls.unwrap_or_default();
    let pages = Arc::new(HttpEndpoints { proxy, endpoints, tls, self_client: own, has_profiles });

    let interval = duration(flags, "grpc-keepalive-interval");
    let limits = ProxyHttp2Settings {
        streams_max: settings::streams_max(flags),
        keep_alive_interval: Some(interval).filter(|interval| !interval.is_zero()),
        keep_alive_timeout: duration(flags, "grpc-keepalive-timeout"),
    };
    if let Some(listener) = listen_for_metrics(&flags.text("metrics-addr"), acceptor.as_ref())? {
        tokio::spawn(accept_all(listener, Arc::clone(&pages), limits));
    }
    let listener = ProxyListener { socket, tls: acceptor, serves_grpc: true };
    log::info!("started gRPC proxy", "address" => address);
    on_ready();
    accept_all(listener, pages, limits).await;
    Ok(())
}

/// Spawns the background tasks for endpoint sync and proxy registration.
fn spawn_background_tasks(
    flags: &FlagValues,
    upstream: &Arc<UpstreamClient>,
    namespace: &Namespace,
    members: &ProxyMembers,
) {
    let interval = duration(flags, "endpoints-auto-sync-interval");
    if !interval.is_zero() {
        let upstream = Arc::clone(upstream);
        tokio::spawn(async move { upstream.sync_endpoints(interval).await });
    }
    let (prefix, ttl_s) = (flags.text("resolver-prefix"), flags.int("resolver-ttl"));
    if !prefix.is_empty() {
        let (members, upstream) = (members.clone(), Arc::clone(upstream));
        let registered = members.clone().register(
            Arc::clone(&upstream),
            namespace.clone(),
            prefix.clone(),
            ttl_s,
        );
        tokio::spawn(registered);
        tokio::spawn(members.follow(upstream, namespace.clone(), prefix));
    }
}

/// Waits for a linearizable read to succeed, so that no ordered read returns an older revision than
/// clients saw before this start.
async fn await_leader(upstream: &UpstreamClient) {
    log::info!("waiting for linearized read from cluster to recover ordering");
    let request = RangeRequest { key: "_".into(), keys_only: true, ..RangeRequest::default() };
    while let Err(error) = upstream.client().range(request.clone()).await {
        log::warn!("ordering recovery failed, retrying in 1s", "error" => error.to_string());
        sleep(FIRST_READ_RETRY_DELAY).await;
    }
}

/// Creates a client that connects to this proxy's advertised address.
fn connect_to_self(address: String, listener_tls: &Option<ListenerTls>) -> Result<Client, Exit> {
    let tls = listener_tls.as_ref().map(|ListenerTls { listener, is_self_signed: is_made }| Tls {
        cert_file: listener.cert_file.clone(),
        key_file: listener.key_file.clone(),
        trusted_ca_file: listener.trusted_ca_file.clone(),
        server_name: String::new(),
        trusts_all: *is_made,
    });
    let endpoints = vec![address];
    let options = Options { endpoints, tls, dial_timeout: DIAL_TIMEOUT, ..Options::default() };
    Client::connect(options).map_err(failed)
}

fn listen(address: &str) -> Result<SocketListener, Exit> {
    attach(BoundSocket::tcp(address), &format!("listen tcp {address}: bind"))
}

fn attach(bound: io::Result<BoundSocket>, what: &str) -> Result<SocketListener, Exit> {
    let attached = bound.and_then(BoundSocket::attach);
    attached.map_err(|error| failed(format!("{what}: {}", system_error(&error))))
}

/// Binds the `--metrics-addr` listener, which serves only metrics and health.
fn listen_for_metrics(
    url: &str,
    tls: Option<&Arc<Acceptor>>,
) -> Result<Option<ProxyListener>, Exit> {
    if url.is_empty() {
        return Ok(None);
    }

    let Some((scheme, address)) = scheme_and_address(url) else {
        return Err(failed(format!("cannot parse {}", quote(url))));
    };
    let socket = match scheme.as_str() {
        "unix" | "unixs" => {
            attach(BoundSocket::unix(&address), &format!("listen unix {address}: bind"))?
        }
        _ => listen(&address)?,
    };

    let is_secure = matches!(scheme.as_str(), "https" | "unixs");
    if is_secure && tls.is_none() {
        return Err(failed(format!(
            "cannot listen on TLS for {url}: KeyFile and CertFile are not presented"
        )));
    }
    log::info!("gRPC proxy listening for metrics", "address" => url.to_owned());
    let tls = tls.filter(|_| is_secure).cloned();
    Ok(Some(ProxyListener { socket, tls, serves_grpc: false }))
}

/// Returns the scheme of a listener's URL, and its `host:port` or socket path.
fn scheme_and_address(url: &str) -> Option<(String, String)> {
    let (url, _) = split_fragment(url).ok()?;
    let parts = UrlParts::split(url).ok()?;
    if parts.scheme.is_empty() || parts.is_opaque {
        return None;
    }

    let address = match parts.scheme.as_str() {
        "unix" | "unixs" => format!("{}{}", parts.authority, parts.path),
        _ => parts.user_and_host().ok()?.1.to_owned(),
    };
    Some((parts.scheme, address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_url_is_split_as_in_go() {
        for (url, scheme, address) in [
            ("http://a:1/metrics", "http", "a:1"),
            ("HTTPS://u:p@[::1]:1", "https", "[::1]:1"),
            ("unix://a:1", "unix", "a:1"),
            ("unixs:///run/a?q", "unixs", "/run/a"),
        ] {
            let expected = (scheme.to_owned(), address.to_owned());
            assert_eq!(scheme_and_address(url), Some(expected), "{url}");
        }
        for url in ["localhost:1", "127.0.0.1:1", "//a:1", "http://a:x"] {
            assert_eq!(scheme_and_address(url), None, "{url}");
        }
    }
}
