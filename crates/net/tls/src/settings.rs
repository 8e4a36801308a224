//! TLS settings, and the parsing of Go's cipher suite names.

use std::sync::Arc;

use quoin_gocompat::quote;
use quoin_log as log;
use rustls::crypto::CryptoProvider;
use rustls::{NamedGroup, SupportedCipherSuite, SupportedProtocolVersion, version};

use crate::provider;

/// TLS settings of a listener or a client. An empty path means that no file is configured.
#[derive(Clone, Debug, Default)]
pub struct TlsOptions {
    /// The local certificate, followed by any intermediates. Optional for clients.
    pub cert_file: String,
    /// The private key of the local certificate.
    pub key_file: String,
    /// The CAs trusted to sign the peer's certificate. On a listener, setting this makes client
    /// certificates mandatory. On a client, empty means the system's root CAs.
    pub trusted_ca_file: String,
    /// Whether clients must present a certificate.
    pub client_cert_auth: bool,
    /// Whether a client's source address must match its certificate.
    pub checks_address: bool,
    /// Whether a client accepts any server certificate, as needed for self-signed ones.
    pub trusts_all: bool,
    /// The CRL against which the peer's certificates are checked.
    pub crl_file: String,
    /// If not empty, the peer's certificate must have one of these common names.
    pub allowed_common_names: Vec<String>,
    /// If not empty, the peer's certificate must be valid for one of these host names.
    pub allowed_host_names: Vec<String>,
    /// The application protocols offered through ALPN.
    pub protocols: AlpnProtocols,
    /// The enabled TLS versions.
    pub versions: EnabledTlsVersions,
    /// The enabled TLS 1.2 cipher suites.
    pub cipher_suites: CipherSuites,
}

/// The application protocols offered through ALPN. A client that does not use ALPN gets HTTP/1.1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AlpnProtocols {
    /// HTTP/2, which gRPC needs, with HTTP/1.1 as the fallback.
    #[default]
    Http2AndHttp1,
    /// HTTP/1.1, with HTTP/2 for the clients that offer nothing else.
    Http1AndHttp2,
    /// HTTP/2 only.
    Http2,
    /// HTTP/1.1 only.
    Http1,
}

impl AlpnProtocols {
    /// Returns the ALPN identifiers, in order of preference.
    pub(crate) fn names(self) -> Vec<Vec<u8>> {
        match self {
            Self::Http2AndHttp1 => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
            Self::Http1AndHttp2 => vec![b"http/1.1".to_vec(), b"h2".to_vec()],
            Self::Http2 => vec![b"h2".to_vec()],
            Self::Http1 => vec![b"http/1.1".to_vec()],
        }
    }
}

/// The enabled TLS versions. Versions before 1.2 are insecure and not supported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EnabledTlsVersions {
    /// TLS 1.2 and 1.3.
    #[default]
    All,
    /// TLS 1.2 only.
    Tls12,
    /// TLS 1.3 only.
    Tls13,
}

impl EnabledTlsVersions {
    pub(crate) fn supported(self) -> Vec<&'static SupportedProtocolVersion> {
        match self {
            Self::All => vec![&version::TLS13, &version::TLS12],
            Self::Tls12 => vec![&version::TLS12],
            Self::Tls13 => vec![&version::TLS13],
        }
    }
}

/// The enabled TLS 1.2 cipher suites. As in Go, the TLS 1.3 suites are always enabled.
#[derive(Clone, Debug, Default)]
pub struct CipherSuites {
    /// `None` enables all suites of the provider.
    chosen: Option<Vec<SupportedCipherSuite>>,
}

/// Go's names of the TLS 1.3 suites. Listing them is allowed and has no effect.
const TLS13: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// Suites that Go supports and quoin does not, because they lack forward secrecy or authenticated
/// encryption.
const UNSAFE: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

impl CipherSuites {
    /// Parses Go's cipher suite names. An empty list enables all suites.
    ///
    /// # Errors
    /// Returns etcd's error message for an unknown name. Also fails if every listed suite is
    /// unsupported.
    pub fn parse(names: &[String]) -> Result<Self, String> {
        if names.is_empty() {
            return Ok(Self::default());
        }

        let mut tls12 = provider::selected()?.cipher_suites;
        tls12.retain(|suite| suite.tls13().is_none());

        let mut chosen = Vec::new();
        let mut unsupported = Vec::new();
        for name in names {
            // Go also accepts these legacy names without the hash suffix.
            let full = match name.as_str() {
                "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305" => {
                    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"
                }
                "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305" => {
                    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"
                }
                name => name,
            };
            match tls12.iter().find(|suite| suite.suite().as_str() == Some(full)) {
                Some(suite) => chosen.push(*suite),
                None if TLS13.contains(&full) => {}
                None if UNSAFE.contains(&full) => unsupported.push(name.clone()),
                None => return Err(format!("unexpected TLS cipher suite {}", quote(name))),
            }
        }
        if unsupported.len() == names.len() {
            return Err(format!(
                "TLS cipher suite {} is not supported: use suites with ECDHE, and with GCM or \
                 CHACHA20_POLY1305",
                quote(&names[0])
            ));
        }
        if !unsupported.is_empty() {
            log::warn!("ignoring unsupported TLS cipher suites", "cipher-suites" => unsupported);
        }
        Ok(Self { chosen: Some(chosen) })
    }

    /// Returns a crypto provider that is limited to these suites.
    pub(crate) fn provider(&self) -> Result<Arc<CryptoProvider>, String> {
        let mut provider = provider::selected()?;
        if let Some(chosen) = &self.chosen {
            provider.cipher_suites.retain(|suite| suite.tls13().is_some());
            provider.cipher_suites.extend(chosen);
        }

        // Omit P-384: if it is listed, rustls requests it from every client, which costs a round
        // trip.
        let groups = [NamedGroup::X25519MLKEM768, NamedGroup::X25519, NamedGroup::secp256r1];
        provider.kx_groups = provider::groups(&groups)?;
        Ok(Arc::new(provider))
    }
}
