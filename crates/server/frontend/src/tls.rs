//! Builds the client port's TLS settings from the configuration, and performs the handshake of new
//! connections.
//!
//! See `peers` for TLS between members, and `quoin-tls` for certificates and the handshake itself.

mod auto;
mod peers;

use std::path::Path;
use std::sync::Arc;

use quoin_config::{Config, Url};
use quoin_log as log;
use quoin_socket::{BoundSocket, Socket};
use quoin_tls::{
    Acceptor, AlpnProtocols, CertKeyPaths, CipherSuites, EnabledTlsVersions, MaybeTlsStream,
    SELF_SIGNED_FILE, TlsOptions, self_signed,
};

pub use auto::{effective_for_clients, effective_for_peers};
pub use peers::{PeerTls, peers};

/// The directory of the `--auto-tls` certificate, relative to the data directory, as in etcd.
const SELF_SIGNED: &str = "fixtures/client";

/// A bound socket that accepts client connections.
#[derive(Debug)]
pub struct ClientListener {
    /// The socket, bound but not yet accepting.
    pub socket: BoundSocket,
    /// The TLS acceptor, if this listener serves TLS.
    pub tls: Option<Arc<Acceptor>>,
    /// Whether a TLS listener also accepts plaintext connections.
    pub accepts_plaintext: bool,
    /// The kinds of requests to serve.
    pub traffic: ListenerTraffic,
}

/// The kinds of requests that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListenerTraffic {
    /// Both gRPC and plain HTTP.
    All,
    /// Only gRPC.
    Grpc,
    /// Only plain HTTP.
    Http,
}

impl ListenerTraffic {
    /// Returns the name used in etcd's log lines.
    pub fn name(self) -> &'static str {
        match self {
            Self::All => "grpc+http",
            Self::Grpc => "grpc",
            Self::Http => "http",
        }
    }
}

/// Returns the TLS settings for clients, or `None` if no certificate is configured.
///
/// # Errors
/// Returns etcd's error message if the settings are invalid.
pub fn settings(config: &Config) -> Result<Option<TlsOptions>, String> {
    let config = &effective_for_clients(config);
    let cipher_suites = CipherSuites::parse(&config.cipher_suites)?;
    let pair = pair(config)?;
    let has_pair = !(pair.cert_file.is_empty() && pair.key_file.is_empty());
    for url in config.listen_client_urls.iter().chain(&config.listen_client_http_urls) {
        check(url, has_pair, config.client_cert_auth)?;
    }
    if !has_pair {
        return Ok(None);
    }

    let settings = TlsOptions {
        cert_file: pair.cert_file,
        key_file: pair.key_file,
        trusted_ca_file: config.trusted_ca_file.clone(),
        client_cert_auth: config.client_cert_auth,
        checks_address: false,
        trusts_all: false,
        crl_file: config.client_crl_file.clone(),
        allowed_common_names: config.client_cert_allowed_cn.clone(),
        allowed_host_names: config.client_cert_allowed_hostname.clone(),
        protocols: AlpnProtocols::default(),
        versions: versions(config),
        cipher_suites,
    };

    let cert_file = config.client_cert_file.clone();
    let key_file = config.client_key_file.clone();
    let client = CertKeyPaths { cert_file, key_file };
    log::info!("starting with client TLS",
        "tls-info" => describe(&settings, &client),
        "cipher-suites" => config.cipher_suites.as_slice());
    Ok(Some(settings))
}

/// Builds a TLS acceptor if any of `urls` uses TLS.
///
/// # Errors
/// Returns etcd's error message if a certificate or key file cannot be loaded.
pub fn acceptor(
    settings: Option<&TlsOptions>,
    urls: &[Url],
    protocols: AlpnProtocols,
) -> Result<Option<Arc<Acceptor>>, String> {
    let Some(settings) = settings else { return Ok(None) };
    if !urls.iter().any(Url::is_tls) {
        return Ok(None);
    }

    let acceptor = Acceptor::new(TlsOptions { protocols, ..settings.clone() })?;
    Ok(Some(Arc::new(acceptor)))
}

/// Returns the certificate files in use, each with the flag that names or generates it.
pub(crate) fn certificate_files(config: &Config) -> Vec<(&'static str, String)> {
    let mut files = vec![
        ("cert-file", config.cert_file.clone()),
        ("trusted-ca-file", config.trusted_ca_file.clone()),
        ("peer-cert-file", config.peer_cert_file.clone()),
        ("peer-client-cert-file", config.peer_client_cert_file.clone()),
        ("peer-trusted-ca-file", config.peer_trusted_ca_file.clone()),
    ];
    files.retain(|(_, path)| !path.is_empty());

    let generated = |dir| format!("{}/{dir}/{SELF_SIGNED_FILE}", config.data_dir);
    if config.auto_tls && config.cert_file.is_empty() {
        files.push(("auto-tls", generated(SELF_SIGNED)));
    }
    if config.peer_auto_tls && config.peer_cert_file.is_empty() {
        files.push(("peer-auto-tls", generated(peers::SELF_SIGNED)));
    }
    files
}

/// Returns the certificate and key presented to clients, generating them if `--auto-tls` applies.
fn pair(config: &Config) -> Result<CertKeyPaths, String> {
    let given =
        CertKeyPaths { cert_file: config.cert_file.clone(), key_file: config.key_file.clone() };
    if !config.auto_tls {
        return Ok(given);
    }
    if !(given.cert_file.is_empty() && given.key_file.is_empty()) {
        log::warn!("ignoring client auto TLS since certs given");
        return Ok(given);
    }

    let urls = config.listen_client_urls.iter().chain(&config.listen_client_http_urls);
    let hosts: Vec<&str> = urls.map(Url::host).collect();
    let dir = Path::new(&config.data_dir).join(SELF_SIGNED);
    let generated = self_signed(&dir, &hosts, config.self_signed_cert_validity);
    generated.map_err(|error| format!("failed to get client self-signed certs: {error}"))
}

/// Rejects a TLS URL that has no certificate, and warns about TLS settings that a plaintext URL
/// ignores.
fn check(url: &Url, has_pair: bool, client_cert_auth: bool) -> Result<(), String> {
    if url.is_tls() && !has_pair {
        return Err(format!(
            "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with \
             HTTPS scheme"
        ));
    }

    if !url.is_tls() && has_pair {
        log::warn!("scheme is http or unix while key and cert files are present; ignoring key and \
                    cert files", "client-url" => url.to_string());
    }
    if !url.is_tls() && client_cert_auth {
        log::warn!("scheme is http or unix while --client-cert-auth is enabled; ignoring client \
                    cert auth for this URL", "client-url" => url.to_string());
    }
    Ok(())
}

/// Returns the allowed TLS versions. The configured range has already been validated as non-empty.
fn versions(config: &Config) -> EnabledTlsVersions {
    match (config.tls_min_version.as_str(), config.tls_max_version.as_str()) {
        ("TLS1.3", _) => EnabledTlsVersions::Tls13,
        (_, "TLS1.2") => EnabledTlsVersions::Tls12,
        _ => EnabledTlsVersions::All,
    }
}

/// Formats the settings for the `tls-info` log field, as etcd does.
fn describe(settings: &TlsOptions, client: &CertKeyPaths) -> String {
    format!(
        "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = \
         {}, crl-file = {}",
        settings.cert_file,
        settings.key_file,
        client.cert_file,
        client.key_file,
        settings.trusted_ca_file,
        settings.client_cert_auth,
        settings.crl_file
    )
}

/// Performs the TLS handshake if `tls` is set. Logs the error and returns `None` if it fails.
pub async fn open(socket: Socket, tls: Option<&Acceptor>) -> Option<MaybeTlsStream> {
    let Some(tls) = tls else { return Some(MaybeTlsStream::Plain(socket)) };
    let rejected = match tls.accept(socket).await {
        Ok(stream) => return Some(stream),
        Err(rejected) => rejected,
    };
    log::write(&rejected.describe(log::record!(Warn, "rejected connection on client endpoint")));
    None
}
