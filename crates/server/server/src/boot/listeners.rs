//! Binds the configured peer, client and metrics listeners.
//!
//! See `sockets` for binding a single socket.

use std::io;
use std::sync::Arc;

use quoin_config::{Config, Url};
use quoin_log as log;
use quoin_peer as peer;
use quoin_tls::{Acceptor, AlpnProtocols, BoundSocket, TlsOptions};

use super::error::BootError;
use super::sockets::{self, SocketBindError, has_descriptors};
use quoin_frontend::tls::{self, ClientListener, ListenerTraffic, PeerTls};

/// etcd's error message for an HTTPS metrics URL without a certificate.
const METRICS_WITHOUT_TLS: &str =
    "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url";

/// All listeners of a member. They are bound before the data directory is opened.
pub(super) struct Listeners {
    pub(super) client: Vec<ClientListener>,
    pub(super) peer: PeerListeners,
    /// The metrics listeners, each with its configured URL.
    pub(super) metrics: Vec<(String, ClientListener)>,
}

impl Listeners {
    /// Replaces port 0 with the bound port, in the listen URLs and wherever they are advertised.
    pub(super) fn resolve_ports(&self, config: &mut Config) {
        let peers = self.peer.sockets.iter().map(|(socket, _)| socket);
        let bound: Vec<_> = config.listen_peer_urls.iter().cloned().zip(peers).collect();
        let resolve =
            |pair: &str| match pair.split_once('=').map(|(name, url)| (name, Url::parse(url))) {
                Some((name, Ok(url))) if name == config.name => {
                    format!("{name}={}", with_bound_port(&url, &bound))
                }
                Some(_) | None => pair.to_owned(),
            };
        config.initial_cluster =
            config.initial_cluster.split(',').map(resolve).collect::<Vec<_>>().join(",");
        for url in config.listen_peer_urls.iter_mut().chain(&mut config.initial_advertise_peer_urls)
        {
            *url = with_bound_port(url, &bound);
        }
        let clients = self.client.iter().map(|listener| &listener.socket);
        let bound: Vec<_> = distinct(&config.listen_client_urls).cloned().zip(clients).collect();
        for url in config.listen_client_urls.iter_mut().chain(&mut config.advertise_client_urls) {
            *url = with_bound_port(url, &bound);
        }
    }
}

/// Replaces port 0 in `url` with the free port that was bound for its address, or else the first.
fn with_bound_port(url: &Url, bound: &[(Url, &BoundSocket)]) -> Url {
    let is_free_port = |url: &Url| !url.is_unix() && url.port() == Some(0);
    let mut free = bound.iter().filter(|(listen, _)| is_free_port(url) && is_free_port(listen));
    let socket = free.clone().find(|(listen, _)| has_same_address(listen, url)).or(free.next());
    let (Some((_, socket)), host_port) = (socket, url.host_port()) else { return url.clone() };
    match (host_port.rsplit_once(':'), socket.address().rsplit_once(':')) {
        (Some((host, _)), Some((_, port))) => url.with_authority(format!("{host}:{port}")),
        _ => url.clone(),
    }
}

fn has_same_address(a: &Url, b: &Url) -> bool {
    a.is_unix() == b.is_unix() && a.address() == b.address()
}

/// Returns the first URL of each address.
fn distinct(urls: &[Url]) -> impl Iterator<Item = &Url> {
    let is_first = |at: usize, url: &Url| !urls[..at].iter().any(|it| has_same_address(it, url));
    urls.iter().enumerate().filter(move |(at, url)| is_first(*at, url)).map(|(_, url)| url)
}

/// The sockets that accept peer connections.
pub(super) struct PeerListeners {
    /// Each socket, with whether it uses TLS.
    pub(super) sockets: Vec<(BoundSocket, bool)>,
    pub(super) tls: PeerTls,
    /// Clones of the client and metrics sockets, on which a waiting member reports its reason.
    clients: Vec<(BoundSocket, Option<Arc<Acceptor>>)>,
}

impl PeerListeners {
    fn bind(config: &Config) -> Result<Self, BootError> {
        let tls = tls::peers(config).map_err(BootError::Tls)?;
        let reuse = config.socket_reuse_port;
        let bind = |url: &Url| bind_one(url, reuse).map(|socket| (socket, url.is_tls()));
        let sockets = config.listen_peer_urls.iter().map(bind).collect::<Result<_, _>>()?;
        Ok(Self { sockets, tls, clients: Vec::new() })
    }

    /// Clones the sockets and registers the clones with the current tokio runtime.
    pub(super) fn open(&self) -> io::Result<Vec<peer::PeerListener>> {
        let open = |(socket, is_tls): &(BoundSocket, bool)| {
            let socket = socket.try_clone()?.attach()?;
            let tls = self.tls.acceptor.clone().filter(|_| *is_tls);
            Ok(peer::PeerListener { socket, tls })
        };
        self.sockets.iter().map(open).collect()
    }

    /// Like [`Self::open`], for the client and metrics sockets.
    pub(super) fn open_clients(&self) -> io::Result<Vec<peer::PeerListener>> {
        let open = |(socket, tls): &(BoundSocket, Option<Arc<Acceptor>>)| {
            Ok(peer::PeerListener { socket: socket.try_clone()?.attach()?, tls: tls.clone() })
        };
        self.clients.iter().map(open).collect()
    }
}

pub(super) fn bind(config: &Config) -> Result<Listeners, BootError> {
    log::write(&config.peer_listeners_record());
    let mut peer = PeerListeners::bind(config)?;
    log::write(&config.client_listeners_record());
    let settings = tls::settings(config).map_err(BootError::Tls)?;
    let reuse_port = config.socket_reuse_port;
    let mut client = Vec::new();
    for (urls, traffic) in client_urls(config) {
        let protocols = AlpnProtocols::Http2AndHttp1;
        client.extend(listen(settings.as_ref(), urls, protocols, traffic, reuse_port)?);
    }
    if !has_descriptors() {
        return Err(BootError::Logged);
    }
    check_metrics_tls(config, settings.as_ref()).map_err(BootError::Tls)?;
    let mut metrics = Vec::new();
    for url in &config.listen_metrics_urls {
        let only = std::slice::from_ref(url);
        let protocols = AlpnProtocols::Http1AndHttp2;
        let traffic = ListenerTraffic::Http;
        let listeners = listen(settings.as_ref(), only, protocols, traffic, reuse_port)?;
        metrics.extend(listeners.into_iter().map(|listener| (url.to_string(), listener)));
    }

    // A member that waits to start responds only to HTTP/1.
    let urls = waiting_urls(config);
    let protocols = AlpnProtocols::Http1AndHttp2;
    let waiting_tls = tls::acceptor(settings.as_ref(), &urls, protocols).map_err(BootError::Tls)?;
    for listener in client.iter().chain(metrics.iter().map(|(_, listener)| listener)) {
        let tls = listener.tls.as_ref().and(waiting_tls.clone());
        peer.clients.push((listener.socket.try_clone()?, tls));
    }
    Ok(Listeners { client, peer, metrics })
}

/// Returns the URLs at which a member that waits to start reports its reason.
fn waiting_urls(config: &Config) -> Vec<Url> {
    let Config { listen_client_urls, listen_client_http_urls, listen_metrics_urls, .. } = config;
    [listen_client_urls.as_slice(), listen_client_http_urls, listen_metrics_urls].concat()
}

/// Checks that HTTPS metrics URLs have a certificate. `settings` are those of the client port.
pub(crate) fn check_metrics_tls(
    config: &Config,
    settings: Option<&TlsOptions>,
) -> Result<(), String> {
    if settings.is_none() && config.listen_metrics_urls.iter().any(Url::is_tls) {
        return Err(METRICS_WITHOUT_TLS.to_owned());
    }
    Ok(())
}

/// Returns the two groups of client URLs, each with the traffic that it serves.
fn client_urls(config: &Config) -> [(&[Url], ListenerTraffic); 2] {
    let is_split = !config.listen_client_http_urls.is_empty();
    let traffic = if is_split { ListenerTraffic::Grpc } else { ListenerTraffic::All };
    [
        (&config.listen_client_urls, traffic),
        (&config.listen_client_http_urls, ListenerTraffic::Http),
    ]
}

fn bind_one(url: &Url, reuse_port: bool) -> Result<BoundSocket, BootError> {
    sockets::bind(url, reuse_port).map_err(|bind_error| {
        let SocketBindError { network, address, reason } = bind_error;
        BootError::Listen { network, address, reason }
    })
}

/// Binds the listeners for `urls`, with TLS for the URLs whose scheme requires it.
fn listen(
    settings: Option<&TlsOptions>,
    urls: &[Url],
    protocols: AlpnProtocols,
    traffic: ListenerTraffic,
    reuse_port: bool,
) -> Result<Vec<ClientListener>, BootError> {
    let tls = tls::acceptor(settings, urls, protocols).map_err(BootError::Tls)?;
    let bind = |url: &Url| {
        let has = |is_tls| urls.iter().any(|it| has_same_address(it, url) && it.is_tls() == is_tls);
        let (tls, takes_plain) = (tls.clone().filter(|_| has(true)), has(false));
        bind_one(url, reuse_port).map(|socket| ClientListener {
            socket,
            tls,
            accepts_plaintext: takes_plain,
            traffic,
        })
    };
    // URLs with the same address share one socket, which can then serve both plaintext and TLS.
    distinct(urls).map(bind).collect()
}
