//! Binds the configured peer, client and metrics listeners.
//!
//! See `sockets` for binding a single socket.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use quoin_config::{Config, Url};
use quoin_frontend::tls::{self, ClientListener, ListenerTraffic, PeerTls};
use quoin_log as log;
use quoin_peer as peer;
use quoin_socket::BoundSocket;
use quoin_tls::{Acceptor, AlpnProtocols, TlsOptions};

use super::client_sockets::ClientSockets;
use super::error::BootError;
use super::sockets;

/// All listeners of a member. They are bound before the data directory is opened.
pub(super) struct Listeners {
    pub(super) client: RefCell<ClientSockets>,
    pub(super) peer: PeerListeners,
    /// The metrics listeners, each with its configured URL.
    pub(super) metrics: Vec<(String, ClientListener)>,
}

/// The sockets that accept peer connections.
pub(super) struct PeerListeners {
    sockets: Vec<StartupSocket>,
    pub(super) tls: PeerTls,
}

/// A bound socket that startup can serve several times, through clones.
struct StartupSocket {
    socket: BoundSocket,
    tls: Option<Arc<Acceptor>>,
}

/// A listen URL with port 0, and the port that the operating system has assigned to it.
struct AssignedPort {
    url: Url,
    port: u16,
}

/// Binds all listeners, in etcd's order: peers, clients, metrics.
pub(super) fn bind(config: &Config) -> Result<Listeners, BootError> {
    log::write(&config.peer_listeners_record());
    let peer = PeerListeners::bind(config)?;

    log::write(&config.client_listeners_record());
    let settings = tls::settings(config).map_err(BootError::Tls)?;
    let settings = settings.as_ref();
    let client = bind_clients(config, settings)?;
    if !sockets::has_descriptors() {
        return Err(BootError::Logged);
    }

    check_metrics_tls(config, settings)?;
    let metrics = bind_metrics(config, settings)?;

    Ok(Listeners { client: RefCell::new(ClientSockets::new(client)), peer, metrics })
}

impl Listeners {
    /// Clones the metrics sockets, on which a waiting member reports its reason, and registers the
    /// clones with the current tokio runtime.
    pub(super) fn open_metrics(&self) -> io::Result<Vec<peer::PeerListener>> {
        let open = |(_, it): &(String, ClientListener)| {
            Ok(peer::PeerListener { socket: it.socket.try_clone()?.attach()?, tls: it.tls.clone() })
        };
        self.metrics.iter().map(open).collect()
    }

    /// Replaces port 0 with the bound port, in the listen URLs and wherever they are advertised.
    pub(super) fn resolve_ports(&self, config: &mut Config) {
        let sockets = self.peer.sockets.iter().map(|peer| &peer.socket);
        let ports = assigned_ports(&config.listen_peer_urls, sockets);
        config.initial_cluster = resolve_initial_cluster(config, &ports);
        resolve_urls(&mut config.listen_peer_urls, &ports);
        resolve_urls(&mut config.initial_advertise_peer_urls, &ports);

        let client = self.client.borrow();
        let sockets = client.listening().iter().map(|listener| &listener.socket);
        let ports = assigned_ports(&distinct(&config.listen_client_urls), sockets);
        resolve_urls(&mut config.listen_client_urls, &ports);
        resolve_urls(&mut config.advertise_client_urls, &ports);
    }
}

impl PeerListeners {
    fn bind(config: &Config) -> Result<Self, BootError> {
        let tls = tls::peers(config).map_err(BootError::Tls)?;

        let mut bound = Vec::new();
        for url in &config.listen_peer_urls {
            let socket = sockets::bind(url, config.socket_reuse_port)?;
            let tls = if url.is_tls() { tls.acceptor.clone() } else { None };
            bound.push(StartupSocket { socket, tls });
        }
        Ok(Self { sockets: bound, tls })
    }

    /// Returns the bound addresses, in the order of [`Self::open`].
    pub(super) fn addresses(&self) -> Vec<String> {
        self.sockets.iter().map(|peer| peer.socket.address()).collect()
    }

    /// Clones the sockets and registers the clones with the current tokio runtime.
    pub(super) fn open(&self) -> io::Result<Vec<peer::PeerListener>> {
        self.sockets.iter().map(StartupSocket::open).collect()
    }
}

impl StartupSocket {
    fn open(&self) -> io::Result<peer::PeerListener> {
        let socket = self.socket.try_clone()?.attach()?;
        Ok(peer::PeerListener { socket, tls: self.tls.clone() })
    }
}

/// Returns all listen URLs that use the TLS settings of the client port.
pub(crate) fn client_and_metrics_urls(config: &Config) -> Vec<Url> {
    let Config { listen_client_urls, listen_client_http_urls, listen_metrics_urls, .. } = config;
    [listen_client_urls.as_slice(), listen_client_http_urls, listen_metrics_urls].concat()
}

/// Checks that HTTPS metrics URLs have a certificate. `settings` are those of the client port.
pub(crate) fn check_metrics_tls(
    config: &Config,
    settings: Option<&TlsOptions>,
) -> Result<(), BootError> {
    if settings.is_none() && config.listen_metrics_urls.iter().any(Url::is_tls) {
        return Err(BootError::MetricsWithoutTls);
    }
    Ok(())
}

/// Binds the client listeners. With `--listen-client-http-urls`, gRPC and HTTP have separate ones.
fn bind_clients(
    config: &Config,
    settings: Option<&TlsOptions>,
) -> Result<Vec<ClientListener>, BootError> {
    let is_split = !config.listen_client_http_urls.is_empty();
    let traffic = if is_split { ListenerTraffic::Grpc } else { ListenerTraffic::All };
    let protocols = AlpnProtocols::Http2AndHttp1;

    let mut listeners = listen(config, settings, &config.listen_client_urls, protocols, traffic)?;
    let http_urls = &config.listen_client_http_urls;
    listeners.extend(listen(config, settings, http_urls, protocols, ListenerTraffic::Http)?);
    Ok(listeners)
}

/// Binds the metrics listeners, and returns each with its URL.
fn bind_metrics(
    config: &Config,
    settings: Option<&TlsOptions>,
) -> Result<Vec<(String, ClientListener)>, BootError> {
    let protocols = AlpnProtocols::Http1AndHttp2;
    let mut metrics = Vec::new();
    for url in &config.listen_metrics_urls {
        let only = std::slice::from_ref(url);
        for listener in listen(config, settings, only, protocols, ListenerTraffic::Http)? {
            metrics.push((url.to_string(), listener));
        }
    }
    Ok(metrics)
}

/// Binds the listeners for `urls`, with TLS for the URLs whose scheme requires it.
fn listen(
    config: &Config,
    settings: Option<&TlsOptions>,
    urls: &[Url],
    protocols: AlpnProtocols,
    traffic: ListenerTraffic,
) -> Result<Vec<ClientListener>, BootError> {
    let acceptor = tls::acceptor(settings, urls, protocols).map_err(BootError::Tls)?;

    // URLs with the same address share one socket, which can then serve both plaintext and TLS.
    let mut listeners = Vec::new();
    for url in distinct(urls) {
        let sharing = || urls.iter().filter(|other| has_same_address(other, &url));
        let tls = if sharing().any(Url::is_tls) { acceptor.clone() } else { None };
        let accepts_plaintext = !sharing().all(Url::is_tls);

        let socket = sockets::bind(&url, config.socket_reuse_port)?;
        listeners.push(ClientListener { socket, tls, accepts_plaintext, traffic });
    }
    Ok(listeners)
}

/// Returns the first URL of each address.
fn distinct(urls: &[Url]) -> Vec<Url> {
    let mut first_urls: Vec<Url> = Vec::new();
    for url in urls {
        if !first_urls.iter().any(|first| has_same_address(first, url)) {
            first_urls.push(url.clone());
        }
    }
    first_urls
}

fn has_same_address(a: &Url, b: &Url) -> bool {
    a.is_unix() == b.is_unix() && a.address() == b.address()
}

/// Returns the ports of the `urls` that have port 0. `sockets` are those of `urls`, in order.
fn assigned_ports<'a>(
    urls: &[Url],
    sockets: impl Iterator<Item = &'a BoundSocket>,
) -> Vec<AssignedPort> {
    let mut ports = Vec::new();
    for (url, socket) in urls.iter().zip(sockets) {
        if has_port_zero(url)
            && let Ok(address) = socket.address().parse::<SocketAddr>()
        {
            ports.push(AssignedPort { url: url.clone(), port: address.port() });
        }
    }
    ports
}

/// Returns `--initial-cluster` with port 0 replaced in this member's URLs.
fn resolve_initial_cluster(config: &Config, ports: &[AssignedPort]) -> String {
    let mut entries = Vec::new();
    for entry in config.initial_cluster.split(',') {
        if let Some((name, url)) = entry.split_once('=')
            && name == config.name
            && let Ok(url) = Url::parse(url)
        {
            entries.push(format!("{name}={}", with_assigned_port(&url, ports)));
        } else {
            entries.push(entry.to_owned());
        }
    }
    entries.join(",")
}

fn resolve_urls(urls: &mut [Url], ports: &[AssignedPort]) {
    for url in urls {
        *url = with_assigned_port(url, ports);
    }
}

/// Replaces port 0 in `url` with the port that was assigned to its address, or else the first.
fn with_assigned_port(url: &Url, ports: &[AssignedPort]) -> Url {
    if !has_port_zero(url) {
        return url.clone();
    }
    let own = ports.iter().find(|assigned| has_same_address(&assigned.url, url));
    let Some(AssignedPort { port, .. }) = own.or(ports.first()) else { return url.clone() };

    let host = url.host();
    let is_ipv6 = host.contains(':');
    url.with_authority(if is_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

fn has_port_zero(url: &Url) -> bool {
    !url.is_unix() && url.port() == Some(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_zero_becomes_the_port_of_its_address_or_the_first() {
        let assigned = |url: &str, port| AssignedPort { url: Url::parse(url).unwrap(), port };
        let ports = [assigned("http://127.0.0.1:0", 1000), assigned("http://[::1]:0", 2000)];
        let resolve = |url: &str| with_assigned_port(&Url::parse(url).unwrap(), &ports).to_string();

        assert_eq!(resolve("http://127.0.0.1:0"), "http://127.0.0.1:1000");
        assert_eq!(resolve("https://[::1]:0"), "https://[::1]:2000");
        assert_eq!(resolve("http://localhost:0"), "http://localhost:1000");
        assert_eq!(resolve("http://localhost:2379"), "http://localhost:2379");
        assert_eq!(resolve("unix://localhost:0"), "unix://localhost:0");
    }
}
