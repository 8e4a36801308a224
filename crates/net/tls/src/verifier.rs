//! Verifies the certificate of the other side of a connection, whether client or server.
//!
//! A trusted CA must have signed it (`trust`), and it must pass `certificate_rules`. A server's
//! must also cover the dialed host. With self-signed certificates, any server is accepted.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::certificate::{ALTERNATIVE_NAMES, Certificate};
use crate::certificate_rules::{CertificateRules, is_valid_for};
use crate::files::{PemSource, malformed, trusted_certificates};
use crate::lenient_sni;
use crate::names::SubjectAltNames;
use crate::reason::{bad_certificate, certificate_reason};
use crate::settings::TlsOptions;
use crate::subject::common_name;
use crate::trust::{Purpose, TrustStore};

/// The rustls verifier for client and server certificates.
#[derive(Debug)]
struct PeerVerifier {
    trusted: TrustStore,
    /// The trusted CAs' subjects, sent to a client so that it can select a certificate.
    subjects: Vec<DistinguishedName>,
    rules: CertificateRules,
}

/// A verifier that accepts any server certificate.
#[derive(Debug)]
struct AcceptAnyServer(Vec<SignatureScheme>);

/// Returns a listener's verifier. Without a trusted CA file, no client certificate is requested.
pub(crate) fn for_clients(
    settings: &TlsOptions,
    provider: &CryptoProvider,
) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let path = &settings.trusted_ca_file;
    if path.is_empty() {
        return Ok(WebPkiClientVerifier::no_client_auth());
    }

    let trusted = TrustStore::new(path, trusted_certificates(PemSource::File(path))?, provider);
    Ok(Arc::new(PeerVerifier::new(trusted, settings)?))
}

/// Returns the verifier of outgoing connections. Without `trusted_ca`, it trusts the system's CAs.
pub(crate) fn for_servers(
    settings: &TlsOptions,
    trusted_ca: Option<PemSource<'_>>,
    provider: &CryptoProvider,
) -> Result<Arc<dyn ServerCertVerifier>, String> {
    if settings.trusts_all {
        let schemes = provider.signature_verification_algorithms.supported_schemes();
        return Ok(Arc::new(AcceptAnyServer(schemes)));
    }

    let (source, trusted) = match trusted_ca {
        None => ("the system's store", rustls_native_certs::load_native_certs().certs),
        Some(source) => (source.name(), trusted_certificates(source)?),
    };
    let trusted = TrustStore::new(source, trusted, provider);
    Ok(Arc::new(PeerVerifier::new(trusted, settings)?))
}

impl PeerVerifier {
    fn new(trusted: TrustStore, settings: &TlsOptions) -> Result<Self, String> {
        let subjects = trusted.anchors().subjects();
        Ok(Self { trusted, subjects, rules: CertificateRules::new(settings)? })
    }

    fn check_server(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        self.trusted.check(end_entity, intermediates, now, Purpose::Server)?;
        let host = lenient_sni::host_of(server);
        if !is_valid_for(end_entity, &host) {
            let reason = mismatch(end_entity, &host);
            return Err(bad_certificate(format!("tls: failed to verify certificate: {reason}")));
        }
        self.rules.check(end_entity, intermediates)
    }
}

/// Returns Go's error message for a certificate that is not valid for `host`, listing the names
/// that it covers.
fn mismatch(presented: &CertificateDer<'_>, host: &str) -> String {
    let Some(certificate) = Certificate::read(presented) else { return malformed() };
    let common_name = common_name(certificate.subject).unwrap_or_default();
    // Old tools put the host in the common name, which is no longer matched.
    if certificate.extension(ALTERNATIVE_NAMES).is_none() && common_name.eq_ignore_ascii_case(host)
    {
        return "x509: certificate relies on legacy Common Name field, use SANs instead".to_owned();
    }
    SubjectAltNames::of(&certificate).mismatch(host)
}

impl ClientCertVerifier for PeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trusted.check(end_entity, intermediates, now, Purpose::Client)?;
        self.rules.check(end_entity, intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trusted.check_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trusted.check_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trusted.schemes()
    }
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let checked = self.check_server(end_entity, intermediates, server_name, now);
        // As with Go, the server gets a `bad certificate` alert regardless of the reason.
        checked.map_err(|error| bad_certificate(certificate_reason(&error)))?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trusted.check_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trusted.check_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trusted.schemes()
    }
}

/// Handshake signatures are not verified either, since an unverified certificate's key proves
/// nothing.
impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}
