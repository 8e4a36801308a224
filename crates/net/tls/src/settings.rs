//! What the operator says about TLS of a listener, and which cipher suites Go's names mean.

use std::sync::Arc;

use quoin_gocompat::quote;
use quoin_log as log;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{self, kx_group};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion, version};

/// How one side of connections speaks TLS. An empty text names no file.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The certificate that the other side sees, and those between it and its authority. A side
    /// that connects may have none.
    pub cert_file: String,
    /// The key of that certificate.
    pub key_file: String,
    /// The authorities that may sign certificates of the other side. If a listener names it, every
    /// client needs one; to a side that connects, none means those that the system knows.
    pub trusted_ca_file: String,
    /// Whether every client needs a certificate.
    pub client_cert_auth: bool,
    /// Whether a client must connect from an address for which its certificate is valid.
    pub checks_address: bool,
    /// Whether a side that connects takes every certificate, because the others made theirs
    /// themselves.
    pub trusts_all: bool,
    /// The certificates of the other side that are revoked.
    pub crl_file: String,
    /// The other side's certificate must have one of these common names, if there are any.
    pub allowed_common_names: Vec<String>,
    /// The other side's certificate must be valid for one of these host names, if there are any.
    pub allowed_host_names: Vec<String>,
    /// What clients may speak over TLS.
    pub protocols: Protocols,
    /// The versions that are spoken.
    pub versions: Versions,
    /// The cipher suites of TLS 1.2 that are spoken.
    pub cipher_suites: CipherSuites,
}

/// Protocols over TLS. A client that names none gets HTTP/1.1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocols {
    /// HTTP/2 for those who know it, which gRPC needs, and HTTP/1.1.
    #[default]
    Http2AndHttp1,
    /// HTTP/2 alone.
    Http2,
    /// HTTP/1.1 alone.
    Http1,
}

impl Protocols {
    /// Returns their names in a handshake, best first.
    pub(crate) fn names(self) -> Vec<Vec<u8>> {
        match self {
            Self::Http2AndHttp1 => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
            Self::Http2 => vec![b"h2".to_vec()],
            Self::Http1 => vec![b"http/1.1".to_vec()],
        }
    }
}

/// Versions of TLS. Older ones are not safe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Versions {
    /// TLS 1.2 and 1.3.
    #[default]
    All,
    /// TLS 1.2 alone.
    Tls12,
    /// TLS 1.3 alone.
    Tls13,
}

impl Versions {
    pub(crate) fn supported(self) -> Vec<&'static SupportedProtocolVersion> {
        match self {
            Self::All => vec![&version::TLS13, &version::TLS12],
            Self::Tls12 => vec![&version::TLS12],
            Self::Tls13 => vec![&version::TLS13],
        }
    }
}

/// Cipher suites of TLS 1.2. Those of TLS 1.3 are always there, as in Go.
#[derive(Clone, Debug)]
pub struct CipherSuites(Vec<SupportedCipherSuite>);

/// The suites of TLS 1.3 in Go's names. They may be listed, which changes nothing.
const TLS13: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// Suites that Go has and this program has not: their keys can be found out later, or they
/// authenticate only after they decrypt.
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
    /// Reads Go's names. No name at all means every suite.
    ///
    /// # Errors
    /// Returns etcd's text for a name that is unknown, and another if all suites are unsupported.
    pub fn parse(names: &[String]) -> Result<Self, String> {
        if names.is_empty() {
            return Ok(Self::default());
        }
        let (mut chosen, mut unsupported) = (Vec::new(), Vec::new());
        for name in names {
            // Go had these names before the suites had their last part.
            let full = match name.as_str() {
                "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305" => {
                    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"
                }
                "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305" => {
                    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"
                }
                name => name,
            };
            match tls12().find(|suite| suite.suite().as_str() == Some(full)) {
                Some(suite) => chosen.push(suite),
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
        Ok(Self(chosen))
    }

    /// Returns the cryptography of a listener that speaks these suites.
    pub(crate) fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider = aws_lc_rs::default_provider();
        provider.cipher_suites.retain(|suite| suite.tls13().is_some());
        provider.cipher_suites.extend(&self.0);
        // With P-384 in the list, rustls asks every client for it, which costs a round trip.
        provider.kx_groups = vec![kx_group::X25519MLKEM768, kx_group::X25519, kx_group::SECP256R1];
        Arc::new(provider)
    }
}

impl Default for CipherSuites {
    fn default() -> Self {
        Self(tls12().collect())
    }
}

fn tls12() -> impl Iterator<Item = SupportedCipherSuite> {
    aws_lc_rs::ALL_CIPHER_SUITES.iter().copied().filter(|suite| suite.tls13().is_none())
}
