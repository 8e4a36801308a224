//! Builds the rustls server configuration of a listener.

use std::sync::Arc;

use rustls::NamedGroup;
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::certificate::Certificate;
use crate::certificate_rules::AllowedNames;
use crate::der::{SEQUENCE, take};
use crate::files::{InMemoryPem, PemSource, certificates, in_file, key, malformed};
use crate::lenient_sni;
use crate::provider;
use crate::reload::Reloadable;
use crate::settings::TlsOptions;
use crate::verifier;

/// The two rustls configurations of a listener: without and with P-384.
///
/// rustls chooses P-384 whenever both sides support it, and sends a HelloRetryRequest to a client
/// that offered another key share. P-384 is therefore enabled only for clients that prefer it.
#[derive(Debug)]
pub(crate) struct ServerConfigs {
    standard: Arc<ServerConfig>,
    with_p384: Arc<ServerConfig>,
}

impl ServerConfigs {
    /// Returns the configuration for a client that supports `groups`, given in order of preference.
    pub(crate) fn for_groups(&self, groups: &[NamedGroup]) -> Arc<ServerConfig> {
        let is_supported = |group: &&NamedGroup| {
            self.with_p384.crypto_provider().kx_groups.iter().any(|it| it.name() == **group)
        };
        let prefers_p384 = groups.iter().find(is_supported) == Some(&NamedGroup::secp384r1);
        Arc::clone(if prefers_p384 { &self.with_p384 } else { &self.standard })
    }
}

/// Validates a listener's settings and loads its files.
pub(crate) fn listener(settings: TlsOptions) -> Result<Reloadable<ServerConfigs>, String> {
    check(&settings)?;
    Reloadable::new(settings, InMemoryPem::default(), |settings, _| load(settings))
}

/// Returns the error for a certificate without a key, or a key without a certificate.
pub(crate) fn incomplete_pair(settings: &TlsOptions) -> String {
    let TlsOptions { cert_file, key_file, .. } = settings;
    format!("KeyFile and CertFile must both be present[key: {key_file}, cert: {cert_file}]")
}

/// Rejects inconsistent listener settings.
fn check(settings: &TlsOptions) -> Result<(), String> {
    if settings.cert_file.is_empty() || settings.key_file.is_empty() {
        return Err(incomplete_pair(settings));
    }

    // Without a trusted CA file, these restrictions would admit every client, or any client with a
    // certificate from a public CA.
    let restricts = settings.client_cert_auth
        || !settings.crl_file.is_empty()
        || !matches!(AllowedNames::parse(settings)?, AllowedNames::All);
    if restricts && settings.trusted_ca_file.is_empty() {
        return Err("client certificates cannot be checked without a trusted CA file".to_owned());
    }
    Ok(())
}

fn load(settings: &TlsOptions) -> Result<ServerConfigs, String> {
    let plain = settings.cipher_suites.provider()?;
    let provider = lenient_sni::provider(&plain)?;
    let cert_source = PemSource::File(&settings.cert_file);
    let local_cert = local_cert(cert_source, PemSource::File(&settings.key_file), &provider)?;
    let clients = verifier::for_clients(settings, &provider)?;

    let build = |provider| {
        let builder = ServerConfig::builder_with_provider(provider);
        let builder = builder.with_protocol_versions(&settings.versions.supported());
        let builder = builder.map_err(|error| format!("tls: {error}"))?;
        let builder = builder.with_client_cert_verifier(Arc::clone(&clients));
        let mut config = builder.with_cert_resolver(Arc::clone(&local_cert) as _);
        config.alpn_protocols = settings.protocols.names();

        // Disable session resumption: a resumed session presents no certificate, so a revoked
        // client would be accepted. etcd clients keep their connections open and do not resume.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok::<_, String>(Arc::new(config))
    };

    let mut with_p384 = CryptoProvider::clone(&provider);
    with_p384.kx_groups.extend(provider::groups(&[NamedGroup::secp384r1])?);
    Ok(ServerConfigs { standard: build(provider)?, with_p384: build(Arc::new(with_p384))? })
}

/// Loads the local certificate chain and private key, and checks that they match. Does not use
/// rustls's own check, which rejects v1 certificates.
pub(crate) fn local_cert(
    cert_source: PemSource<'_>,
    key_source: PemSource<'_>,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, String> {
    let chain = certificates(cert_source)?;
    let der = key(key_source)?;

    let certificate = chain.first().and_then(|local_cert| Certificate::read(local_cert));
    let certificate = certificate.ok_or_else(|| in_file(&malformed(), cert_source.name()))?;
    if let Some(reason) = certificate.unsupported_key() {
        return Err(in_file(&format!("tls: {reason}"), cert_source.name()));
    }

    let formats = [
        PrivateKeyDer::Pkcs8(der.clone().into()),
        PrivateKeyDer::Pkcs1(der.clone().into()),
        PrivateKeyDer::Sec1(der.into()),
    ];
    let key = formats.into_iter().find_map(|key| provider.key_provider.load_private_key(key).ok());
    let key = key.ok_or_else(|| in_file("tls: failed to parse private key", key_source.name()))?;

    let fits = key.public_key().is_none_or(|public| {
        take(SEQUENCE, &mut public.as_ref()).is_some_and(|value| value.content == certificate.key)
    });
    if !fits {
        let files = format!("{}, {}", key_source.name(), cert_source.name());
        return Err(in_file("tls: private key does not match public key", &files));
    }
    Ok(Arc::new(CertifiedKey::new(chain, key).into()))
}
