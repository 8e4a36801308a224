//! Builds the TLS settings for accepting and dialing peer connections.
//!
//! Both sides present a certificate, and verify the other's against the same CAs and allowed names.

use std::path::Path;
use std::sync::Arc;

use quoin_config::{Config, Feature, Url, url_strings};
use quoin_log as log;
use quoin_peer::Dialer;
use quoin_tls::{
    Acceptor, AlpnProtocols, CertKeyPaths, CipherSuites, Connector, TlsOptions, self_signed,
};

use super::{describe, effective_for_peers, versions};

/// The directory of the `--peer-auto-tls` certificate, relative to the data directory, as in etcd.
pub(super) const SELF_SIGNED: &str = "fixtures/peer";

/// The dialer for outgoing peer connections and the TLS acceptor for incoming ones.
pub struct PeerTls {
    /// Connects to other members.
    pub dialer: Dialer,
    /// `None` if no peer URL uses TLS.
    pub acceptor: Option<Arc<Acceptor>>,
}

/// Loads the configured peer certificates and builds the dialer and acceptor.
///
/// # Errors
/// Returns etcd's error message if the settings are invalid.
pub fn peers(config: &Config) -> Result<PeerTls, String> {
    let config = &effective_for_peers(config);
    if config.peer_verify_sender && config.peer_trusted_ca_file.is_empty() {
        return Err("--peer-verify-sender needs --peer-trusted-ca-file, and does not work with \
                    --peer-auto-tls"
            .to_owned());
    }

    let cipher_suites = CipherSuites::parse(&config.cipher_suites)?;
    let (pair, is_self_signed) = pair(config)?;
    let has_pair = !(pair.cert_file.is_empty() && pair.key_file.is_empty());
    let client = client_pair(config, &pair)?;

    let settings = TlsOptions {
        cert_file: pair.cert_file,
        key_file: pair.key_file,
        trusted_ca_file: config.peer_trusted_ca_file.clone(),
        client_cert_auth: config.peer_client_cert_auth,
        checks_address: !config.peer_skip_client_san_verification,
        trusts_all: is_self_signed,
        crl_file: config.peer_crl_file.clone(),
        allowed_common_names: config.peer_cert_allowed_cn.clone(),
        allowed_host_names: config.peer_cert_allowed_hostname.clone(),
        protocols: AlpnProtocols::Http1,
        versions: versions(config),
        cipher_suites,
    };
    if has_pair {
        log::info!("starting with peer TLS", "tls-info" => describe(&settings, &client),
            "cipher-suites" => config.cipher_suites.as_slice());
    }

    for url in &config.listen_peer_urls {
        check(url, has_pair, config.peer_client_cert_auth)?;
    }

    let listens = config.listen_peer_urls.iter().any(Url::is_tls);
    let acceptor = if listens { Some(Arc::new(Acceptor::new(settings.clone())?)) } else { None };

    let uses_tls = has_pair || !settings.trusted_ca_file.is_empty();
    let CertKeyPaths { cert_file, key_file } = client;
    let settings = TlsOptions { cert_file, key_file, ..settings };
    let connector = if uses_tls { Some(Connector::new(settings)?) } else { None };
    Ok(PeerTls { dialer: Dialer::new(connector, local_address(config)), acceptor })
}

/// Returns the certificate and key presented to peers, and whether they are self-signed.
fn pair(config: &Config) -> Result<(CertKeyPaths, bool), String> {
    let cert_file = config.peer_cert_file.clone();
    let given = CertKeyPaths { cert_file, key_file: config.peer_key_file.clone() };
    if !config.peer_auto_tls {
        return Ok((given, false));
    }
    if !(given.cert_file.is_empty() && given.key_file.is_empty()) {
        log::warn!("ignoring peer auto TLS since certs given");
        return Ok((given, false));
    }

    let hosts: Vec<&str> = config.listen_peer_urls.iter().map(Url::host).collect();
    let dir = Path::new(&config.data_dir).join(SELF_SIGNED);
    let generated = self_signed(&dir, &hosts, config.self_signed_cert_validity);
    let generated =
        generated.map_err(|error| format!("failed to get peer self-signed certs: {error}"))?;
    Ok((generated, true))
}

/// Returns the client certificate and key that this member presents when it dials a peer.
fn client_pair(config: &Config, pair: &CertKeyPaths) -> Result<CertKeyPaths, String> {
    let cert = &config.peer_client_cert_file;
    let key = &config.peer_client_key_file;
    match (cert.is_empty(), key.is_empty()) {
        (true, true) => Ok(pair.clone()),
        (false, false) => Ok(CertKeyPaths { cert_file: cert.clone(), key_file: key.clone() }),
        _ => Err(format!(
            "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, \
             cert: {cert}]"
        )),
    }
}

/// Rejects a TLS URL that has no certificate, and warns about TLS settings that a plaintext URL
/// ignores.
fn check(url: &Url, has_pair: bool, client_cert_auth: bool) -> Result<(), String> {
    if url.is_tls() && !has_pair {
        return Err(format!(
            "cannot listen on TLS for {}: KeyFile and CertFile are not presented",
            url.host_port()
        ));
    }

    if !url.is_tls() && has_pair {
        log::warn!("scheme is HTTP while key and cert files are present; ignoring key and cert \
                    files", "peer-url" => url.to_string());
    }
    if !url.is_tls() && client_cert_auth {
        log::warn!("scheme is HTTP while --peer-client-cert-auth is enabled; ignoring client cert \
                    auth for this URL", "peer-url" => url.to_string());
    }
    Ok(())
}

/// Returns the local address to bind outgoing peer connections to, or `None` to let the system
/// choose.
fn local_address(config: &Config) -> Option<std::net::IpAddr> {
    if !config.feature_gates.enabled(Feature::SetMemberLocalAddr) {
        return None;
    }

    let urls = url_strings(&config.initial_advertise_peer_urls);
    log::info!("searching for a suitable member local address in AdvertisePeerURLs",
        "advertise-peer-urls" => urls.as_slice());

    let found = config.local_address();
    match found {
        Some(address) => {
            log::info!("setting member local address", "LocalAddr" => address.to_string());
        }
        None => log::warn!(
            "unable to set a member local address due to lack of suitable local addresses",
            "advertise-peer-urls" => urls),
    }
    found
}
